//! Finds the relation's file that an error in PostgreSQL's log names. A tenant can write any such error.

use crate::relation::{self, SEGMENT_PAGES};
use quorate_model::relation::RelationFile;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SuspectFile {
    pub file: RelationFile,
    /// The page within this file.
    pub page: u32,
}

impl SuspectFile {
    /// Reads messages such as `could not read block 7 in file "base/5/16400": Input/output error`.
    pub fn named_in(message: &str) -> Option<SuspectFile> {
        let (_, failure) = message.split_once(":  could not ")?;
        let (action, quoted) = failure.split_once("file \"")?;
        // The daemon's own read of a suspect file fails with these words, and must not cause another check.
        let (path, _) = quoted.split_once('"').filter(|(_, rest)| !rest.starts_with(" for reading"))?;
        let (database, name) = match path.strip_prefix("global/") {
            Some(name) => ("0", name),
            None => path.strip_prefix("base/")?.split_once('/')?,
        };
        let file = relation::parse(database.parse().ok()?, name)?;
        let block = action.split([' ', '.']).find_map(|word| word.parse::<u32>().ok());
        Some(SuspectFile { file, page: block.unwrap_or(0) % SEGMENT_PAGES })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    fn found(text: &str) -> Option<(String, u32)> {
        SuspectFile::named_in(&format!("ERROR:  could not {text}"))
            .map(|suspect| (suspect.file.to_string(), suspect.page))
    }

    #[test]
    fn the_file_and_the_page_are_read_from_each_majors_message() {
        for (text, path, page) in [
            (r#"open file "base/5/16400": Permission denied"#, "base/5/16400", 0),
            (r#"open file "global/1260_vm": Permission denied"#, "global/1260_vm", 0),
            (r#"read block 7 in file "base/5/16400": Input/output error"#, "base/5/16400", 7),
            (
                r#"read blocks 131075..131080 in file "base/5/16400.1": Input/output error"#,
                "base/5/16400.1",
                3,
            ),
        ] {
            assert_eq!(found(text), Some((path.to_owned(), page)));
        }
        assert_eq!(found(r#"open file "base/5/t3_16400": Permission denied"#), None);
        assert_eq!(found(r#"open file "base/5/16400" for reading: Permission denied"#), None);
        assert_eq!(found(r#"open file "pg_xact/0000": Permission denied"#), None);
    }

    #[test]
    fn no_message_names_a_file_elsewhere_or_ends_a_literal() {
        let parts =
            ["base/", "global/", "5", "16400", "/", "..", ".", "_fsm", "'", "\\", "\"", "é", "+", " "];
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        let mut accepted = 0;
        for _ in 0..20_000 {
            let length = random.random_range(0..5);
            let rest = String::from_iter((0..length).map(|_| *parts.choose(&mut random).unwrap()));
            let Some((path, _)) = found(&format!("open file \"base/5{rest}\"")) else { continue };
            accepted += 1;
            assert!(
                path.split('/').count() == 3 && !path.contains("/.") && !path.contains(['\'', '\\']),
                "{path}"
            );
        }
        assert!(accepted > 0);
    }
}
