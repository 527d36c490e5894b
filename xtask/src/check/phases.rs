//! Only the model and the replication protocol name `Phase`. Other crates ask the life cycle's questions, which a new
//! phase cannot pass silently.

use super::sources::{self, Sources};

/// The model, the protocol, and the programs that test the protocol.
const MAY_NAME_PHASE: [&str; 3] = ["crates/model/", "reconfig-agent/", "integration/"];

pub fn named_by_management(sources: &Sources) -> Vec<String> {
    let names_phase = |words: &[String]| {
        let has_own_type = words.windows(2).any(|pair| pair == ["enum", "Phase"]);
        !has_own_type && words.iter().any(|word| word == "Phase")
    };
    sources::code(sources)
        .filter(|(path, words)| {
            !MAY_NAME_PHASE.iter().any(|allowed| path.starts_with(allowed)) && names_phase(words)
        })
        .map(|(path, _)| {
            format!("{path} names Phase; ask a question of crates/model/src/lifecycle/questions.rs")
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_management_code_is_reported() {
        let files = [
            ("crates/backup/src/a.rs", "use quorate_model::{Database, Phase as P};"),
            ("crates/backup/src/b.rs", "#[cfg(test)] mod tests { use quorate_model::Phase; }"),
            ("proxy/src/c.rs", "enum Phase { Trying }"),
            ("reconfig-agent/src/d.rs", "use quorate_model::Phase;"),
        ];
        let found = named_by_management(&sources::of(&files));
        assert!(matches!(&found[..], [one] if one.starts_with("crates/backup/src/a.rs")), "{found:?}");
    }
}
