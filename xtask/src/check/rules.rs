//! Every safety rule that is cited is defined once in the safety page, and every rule there is cited by code.

use super::sources::Sources;
use std::collections::BTreeSet;

const PAGE: &str = "docs/internals/safety.md";
const CITATION: &str = "safety:";

pub fn problems(sources: &Sources) -> Vec<String> {
    let page = sources.get(PAGE).map_or("", String::as_str);
    let headings =
        page.lines().filter_map(|line| line.strip_prefix("### ")).filter(|title| name_at(title) == *title);
    let mut defined = BTreeSet::new();
    let mut problems: Vec<String> = headings
        .filter(|name| !defined.insert(*name))
        .map(|name| format!("{PAGE}: {name} is defined twice"))
        .collect();
    let mut uncited = defined.clone();
    for (path, text) in sources.iter().filter(|(path, _)| *path != file!()) {
        for name in text.split(CITATION).skip(1).map(name_at).filter(|name| !name.is_empty()) {
            if !defined.contains(name) {
                problems.push(format!("{path}: {CITATION}{name} is not defined in {PAGE}"));
            } else if path.ends_with(".rs") {
                uncited.remove(name);
            }
        }
    }
    problems.extend(uncited.into_iter().map(|name| format!("{PAGE}: no code cites {CITATION}{name}")));
    problems
}

fn name_at(text: &str) -> &str {
    text.split(|c: char| !c.is_ascii_lowercase() && c != '-').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::sources;

    #[test]
    fn citations_and_definitions_must_match() {
        let count = |page, code| problems(&sources::of(&[(PAGE, page), ("a.rs", code)])).len();
        assert_eq!(count("### one-rule\n### Other heading", "// (safety:one-rule)"), 0);
        assert_eq!(count("### one-rule", ""), 1);
        assert_eq!(count("", "// safety:one-rule"), 1);
        assert_eq!(count("### one-rule\n### one-rule", "// safety:one-rule"), 1);
    }
}
