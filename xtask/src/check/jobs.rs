//! The table of test jobs agrees with the cluster tests and the files that exist.

use super::sources::Sources;
use crate::job_table::{JobTable, PATH, PROMISES, cluster_module};
use std::collections::BTreeSet;

pub fn problems(table: &JobTable, sources: &Sources, exists: impl Fn(&str) -> bool) -> Vec<String> {
    let mut problems = BTreeSet::new();
    for (path, text) in sources {
        let Some(module) = cluster_module(path) else { continue };
        let Some(row) = table.row(&format!("cluster {module}")) else {
            problems.insert(format!("{PATH} needs a row for \"cluster {module}\""));
            continue;
        };
        // Without the page in its row, the module's result would be kept when the page changes.
        for page in pages_named(text).filter(|page| sources.contains_key(page) && !row.covers(page)) {
            problems.insert(format!("{PATH}: \"{}\" must list {page}, which {path} reads", row.job));
        }
    }
    for row in &table.rows {
        let own_file = row.job.strip_prefix("cluster ").map(|module| format!("{PROMISES}{module}.rs"));
        for prefix in row.path_prefixes.iter().chain(&own_file) {
            if !exists(prefix) && !sources.keys().any(|path| path.starts_with(prefix)) {
                problems.insert(format!("{PATH}: \"{}\" refers to {prefix}, which does not exist", row.job));
            }
        }
    }
    problems.into_iter().collect()
}

/// The pages of the manual whose file names end a string literal.
fn pages_named(text: &str) -> impl Iterator<Item = String> {
    let literals = text.split('"').filter(|part| part.ends_with(".md"));
    literals.map(|literal| format!("docs/{}", literal.trim_start_matches("../docs/")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_row_an_unlisted_page_and_a_stale_path_are_caught() {
        let files = [("integration/tests/promises/a.rs", r#"read("api.md")"#), ("docs/api.md", "")];
        let sources = files.map(|(path, text)| (path.to_owned(), text.to_owned())).into();
        let count = |table| problems(&JobTable::parse(table).unwrap(), &sources, |_| false).len();
        assert_eq!(count("cluster a | 1 | 1 | | docs/api.md"), 0);
        assert_eq!(count(""), 1);
        assert_eq!(count("cluster a | 1 | 1 | |"), 1);
        assert_eq!(count("cluster a | 1 | 1 | | docs/ gone/"), 1);
        assert_eq!(count("cluster a | 1 | 1 | | docs/\ncluster gone | 1 | 1 | |"), 1);
    }
}
