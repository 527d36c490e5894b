//! Admin statements and their columns, from the statement table.

use super::page::ReferencePage;
use crate::admin::parser::parse;
use crate::admin::result::fields;
use crate::admin::statements::{STATEMENTS, StatementSpec};
use pgwire::api::portal::Format;
use quorate_model::DatabaseOptions;
use quorate_model::operation::MAX_KEY;

#[test]
fn page_is_current() {
    let mut page = ReferencePage::new("Admin statements", "node/src/admin/statements");
    page.paragraph(&format!(
        "Connect to the database `quorate` on any node's admin port, with psql or a PostgreSQL driver. Statements take\n\
         effect immediately and have no parameters. `s.d` stands for database `d` of logical server `s`.\n\n\
         Long-running changes return an operation id and continue in the background. `KEY 'k'` (1 to {MAX_KEY} bytes) makes\n\
         them safe to repeat: the same key returns the first operation for as long as `SHOW OPERATIONS` lists it.\n\n\
         For drivers, the port also answers `SELECT 1` and `SHOW` of common settings, and ignores `SET`, `RESET`,\n\
         `DISCARD` and transaction control: `ROLLBACK` undoes nothing. See also the [error codes](errors.md)."
    ));
    for spec in STATEMENTS.iter().filter(|spec| !spec.help.is_empty()) {
        describe(&mut page, spec);
    }
    page.heading("Defaults of database options");
    let DatabaseOptions { reads, commits, outcomes, pool_mode, pool_size } = DatabaseOptions::default();
    page.table(&["Option", "Default"]);
    page.row("reads", &[reads.name()]);
    page.row("commits", &[commits.name()]);
    page.row("outcomes", &[outcomes.name()]);
    page.row("pool_mode", &[pool_mode.name()]);
    page.row("pool_size", &[&pool_size.to_string()]);
    page.check("statements.md");
}

fn describe(page: &mut ReferencePage, spec: &StatementSpec) {
    let name = spec.words.join(" ");
    assert!(spec.example.starts_with(&name), "{name} needs an example");
    page.heading(&name);
    let help = spec.help[..1].to_uppercase() + &spec.help[1..] + ".";
    match help.split_once("; ") {
        Some((summary, options)) if options.split("; ").all(|option| option.contains(": ")) => {
            page.paragraph(&format!("{summary}.\n\n- {}", options.replace("; ", ".\n- ")));
        }
        _ => page.paragraph(&help),
    }
    if spec.syntax != name {
        page.code("text", &spec.syntax.replace(", or ", "\n    or ").replace("; ", "\n"));
        page.paragraph(&format!("Example: `{}`", spec.example));
    }
    let columns = parse(spec.example).expect(spec.example)[0].columns();
    if !columns.is_empty() {
        page.table(&["Column", "Type", "Meaning"]);
    }
    for (column, field) in columns.iter().zip(fields(columns, &Format::UnifiedText)) {
        page.row(column.name, &[field.datatype().name(), column.meaning]);
    }
}
