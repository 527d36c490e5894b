//! "Did you mean" suggestions for mistyped words.

/// The candidate nearest to `word`, if the difference could be a typo.
pub fn closest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let word = word.to_lowercase();
    let allowed = (word.chars().count() / 3).max(1);
    candidates
        .into_iter()
        .map(|c| (strsim::osa_distance(&word, &c.to_lowercase()), c))
        .filter(|(d, _)| *d <= allowed)
        .min_by_key(|(d, _)| *d)
        .map(|(_, c)| c)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_what_was_meant() {
        let words = ["NODES", "DATABASES", "REPLICAS", "RING"];
        assert_eq!(closest("databses", words), Some("DATABASES"));
        assert_eq!(closest("ndoes", words), Some("NODES"));
        assert_eq!(closest("nodess", words), Some("NODES"));
        assert_eq!(closest("tables", words), None);
        assert_eq!(closest("", words), None);
    }
}
