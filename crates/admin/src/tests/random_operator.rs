//! The random operator draws every statement, or says why it does not.

use crate::parser;
use crate::statements::STATEMENTS;
use quorate_operator::{EXEMPTIONS, admin_statements};

fn begins_with(text: &str, keywords: &str) -> bool {
    format!("{text} ").starts_with(&format!("{keywords} "))
}

#[test]
fn every_statement_is_either_drawn_or_exempt() {
    let drawn = admin_statements();
    for statement in &drawn {
        assert_eq!(parser::parse(statement).err(), None, "{statement}");
    }
    let known = Vec::from_iter(STATEMENTS.iter().map(|spec| spec.words.join(" ")));
    let exempt = Vec::from_iter(EXEMPTIONS.iter().flat_map(|(_, statements)| *statements));
    for keywords in &known {
        let is_drawn = drawn.iter().any(|statement| begins_with(statement, keywords));
        let is_exempt = exempt.iter().any(|first| begins_with(keywords, first));
        assert!(
            is_drawn != is_exempt,
            "{keywords} needs either a step or an exemption in integration/operator"
        );
    }
    for first in exempt {
        assert!(
            known.iter().any(|keywords| begins_with(keywords, first)),
            "{first} is exempt, and no statement"
        );
    }
}
