//! No name of a type that is visible outside its module is defined twice in the repository.

use super::sources::{self, Sources};
use std::collections::{BTreeMap, BTreeSet};

pub fn duplicates(sources: &Sources) -> Vec<String> {
    let mut definitions: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for (path, mut words) in sources::code(sources) {
        // `pub(crate)` and `pub(super)` count as `pub`.
        words.retain(|word| word != "crate" && word != "super");
        for item in words.windows(3) {
            if item[0] == "pub"
                && ["struct", "enum", "trait", "type"].contains(&item[1].as_str())
                && item[2] != "$"
            {
                definitions.entry(item[2].clone()).or_default().insert(path);
            }
        }
    }
    let twice = definitions.into_iter().filter(|(_, paths)| paths.len() > 1);
    twice
        .map(|(name, paths)| format!("type {name} is defined in {}", Vec::from_iter(paths).join(" and ")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_two_meanings_is_found() {
        let files = [
            ("a/src/lib.rs", "pub struct Slot; pub struct Key;"),
            ("b/src/lib.rs", "pub(crate) enum Slot {} struct Key;"),
        ];
        assert_eq!(
            duplicates(&sources::of(&files)),
            ["type Slot is defined in a/src/lib.rs and b/src/lib.rs"]
        );
    }
}
