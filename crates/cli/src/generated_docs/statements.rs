//! Admin statements and their columns, from the statement table.

use super::page::ReferencePage;
use pgwire::api::portal::Format;
use quorate_admin::parser::parse_in;
use quorate_admin::port::encoding::fields;
use quorate_admin::statements::{PGBOUNCER_STATEMENTS, STATEMENTS, StatementSpec};
use quorate_model::operation::MAX_KEY;

#[test]
fn page_is_current() {
    let mut page = ReferencePage::new("Admin statements", "crates/admin/src/statements");
    page.paragraph(&format!(
        "Connect to the database `quorate` on any node's admin port, with psql or a PostgreSQL driver. Statements take\n\
         effect immediately, and have parameters only in the [HTTP API](../api.md). `s.d` stands for database `d` of logical server `s`.\n\n\
         Long-running changes return an operation id and continue in the background. `KEY 'k'` (1 to {MAX_KEY} bytes) makes\n\
         them safe to repeat: the same key returns the first operation for as long as `SHOW OPERATIONS` lists it.\n\n\
         For drivers, the port also answers `SELECT 1` and `SHOW` of common settings, and ignores `SET`, `RESET`,\n\
         `DISCARD` and transaction control: `ROLLBACK` undoes nothing. See also the [settings](settings.md) and the [error codes](errors.md)."
    ));
    for spec in STATEMENTS.iter().filter(|spec| !spec.help.is_empty()) {
        describe(&mut page, STATEMENTS, spec);
    }
    page.check("statements.md");
}

#[test]
fn page_of_pgbouncer_is_current() {
    let mut page = ReferencePage::new("The database pgbouncer", "crates/admin/src/statements/pgbouncer");
    page.paragraph(
        "The admin port's second database speaks PgBouncer's words, for the clients of the node that is asked. See\n\
         [Monitoring](../monitoring.md#pgbouncers-tools).",
    );
    for spec in PGBOUNCER_STATEMENTS.iter().filter(|spec| !spec.help.is_empty()) {
        describe(&mut page, PGBOUNCER_STATEMENTS, spec);
    }
    page.check("pgbouncer.md");
}

fn describe(page: &mut ReferencePage, table: &[StatementSpec], spec: &StatementSpec) {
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
    let parsed = parse_in(table, spec.example).expect(spec.example).remove(0);
    let shortest =
        parse_in(table, &name).map_or(parsed.permission("").role, |plain| plain[0].permission("").role);
    page.paragraph(&format!("Role: {}.", shortest.name()));
    let columns = parsed.columns();
    if !columns.is_empty() {
        page.table(&["Column", "Type", "Meaning"]);
    }
    for (column, field) in columns.iter().zip(fields(columns, &Format::UnifiedText)) {
        page.row(column.name, &[field.datatype().name(), column.meaning]);
    }
}
