//! The random operator draws every statement, or says why it does not.

use crate::parser;
use crate::statements::STATEMENTS;
use quorate_operator::{EXEMPTIONS, TENANT_EXEMPTIONS, admin_statements, tenant_statements};
use quorate_sql::server::{DatabaseStatement, ROLE_STATEMENTS};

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

/// Declares the kinds of [`DatabaseStatement`], so that a new one does not compile until it is listed.
macro_rules! database_kinds {
    ($($variant:ident),*) => {
        const DATABASE_KINDS: &[&str] = &[$(stringify!($variant)),*];

        fn kind_of(statement: &DatabaseStatement) -> &'static str {
            match statement {
                $(DatabaseStatement::$variant { .. } => stringify!($variant),)*
            }
        }
    };
}

database_kinds!(Create, Drop, Rename, Owner, AllowConnections, Signal, Within);

#[test]
fn every_tenant_statement_is_either_drawn_or_exempt() {
    let drawn = tenant_statements();
    let exempt = Vec::from_iter(TENANT_EXEMPTIONS.iter().flat_map(|(_, kinds)| *kinds));
    let known = Vec::from_iter(DATABASE_KINDS.iter().copied().chain(ROLE_STATEMENTS.map(|(_, tag)| tag)));
    for kind in &known {
        let is_drawn = drawn.iter().any(|text| {
            begins_with(text, kind)
                || DatabaseStatement::parse(text).is_ok_and(|read| kind_of(&read) == *kind)
        });
        assert!(is_drawn != exempt.contains(&kind), "{kind} needs either a step or an exemption");
    }
    assert!(exempt.iter().all(|kind| known.contains(kind)), "one of {exempt:?} is no statement");
}
