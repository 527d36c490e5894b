//! SQLSTATEs, from a table that must list exactly the codes that occur in the source.

use super::page::ReferencePage;
use super::source::daemon_sources;
use std::collections::BTreeSet;

const TABLE: &str = "crates/cli/src/generated_docs/sqlstates.txt";

#[test]
fn page_is_current() {
    let lines = include_str!("sqlstates.txt").lines().skip(1);
    let rows: Vec<[&str; 4]> =
        lines.map(|line| Vec::from_iter(line.split(" | ")).try_into().unwrap()).collect();
    assert!(rows.iter().all(|row| ["client", "admin", "both"].contains(&row[1])), "unknown port in {TABLE}");
    let sources = daemon_sources();
    let used: BTreeSet<_> = sources.iter().flat_map(|source| sqlstates(source)).collect();
    let listed: BTreeSet<_> = rows.iter().map(|row| row[0]).collect();
    assert!(used == listed, "in {TABLE}, add {:?} and remove {:?}", &used - &listed, &listed - &used);

    let mut page = ReferencePage::new("Error codes", TABLE);
    page.paragraph(
        "These are the SQLSTATEs that Quorate raises or adapts. PostgreSQL's own errors are passed on and may use the same\n\
         codes. Match on the code, not on the message. After severity FATAL the connection is closed.",
    );
    for (heading, port) in [("Client port", "client"), ("Admin port", "admin")] {
        page.heading(heading);
        page.table(&["SQLSTATE", "Meaning", "What to do"]);
        for row in rows.iter().filter(|row| [port, "both"].contains(&row[1])) {
            page.row(row[0], &row[2..]);
        }
    }
    page.check("errors.md");
}

/// String literals of five digits or capitals, at least two of them digits.
fn sqlstates(source: &str) -> impl Iterator<Item = &str> {
    source.split('"').filter(|text| {
        text.len() == 5
            && text.bytes().all(|c| c.is_ascii_digit() || c.is_ascii_uppercase())
            && text.bytes().filter(u8::is_ascii_digit).count() >= 2
    })
}
