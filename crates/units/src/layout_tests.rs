//! The folders of other migration tools either run as their tool would run them, or are refused.

#![allow(clippy::unwrap_used)]

use crate::layout::select;
use crate::{DeploymentUnit, ScriptFile};
use proptest::prelude::*;

const MARKERS: [(&str, &str); 16] = [
    ("-- +goose Up", "-- +goose Down"),
    ("--+goose up", "  --  +GOOSE\tDOWN "),
    ("-- +migrate Up notransaction", "-- +migrate Down notransaction"),
    ("-- migrate:up", "-- migrate:down transaction:false"),
    ("", "---- create above / drop below ----"),
    ("-- // First table", "-- //@UNDO"),
    ("-- !Ups", "-- !Downs"),
    ("-- Up Migration", "-- Down Migration"),
    ("-- ==== UP ====", "-- ==== DOWN ===="),
    ("/* up */", "/* down */"),
    ("", "-- Rollback"),
    ("", "-- Rollback script"),
    ("-- Up: add the table", "-- Down: drop the table"),
    ("-- rambler up", "-- rambler down"),
    ("-- UP script", "-- DOWN script"),
    ("-- UP", "-- DOWN (rollback)"),
];

fn refused_line(text: &str) -> Option<usize> {
    let fault = ScriptFile::parse("1.sql", text, &[]).err()?;
    assert!(fault.cause.contains("\nhint: "), "{fault}");
    Some(fault.line)
}

/// Loads a unit whose folder of migrations has the files in `names`, and returns the names of those that run.
fn load(names: &str, more_keys: &str) -> Result<String, String> {
    let folder = tempfile::tempdir().unwrap();
    for name in names.split(' ') {
        let path = folder.path().join("m").join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, "SELECT 1").unwrap();
    }
    let path = folder.path().join("unit.toml");
    let keys = "unit = 'u'\nversion = 1\n[server]\nname = 's'\nadmin = 'a'\n[database.app]\nmigrations = 'm'";
    std::fs::write(&path, format!("{keys}\n{more_keys}")).unwrap();
    let unit = DeploymentUnit::load(&path).map_err(|error| error.0)?;
    Ok(Vec::from_iter(unit.scripts["app"].migrations.iter().map(|file| file.name.as_str())).join(" "))
}

#[test]
fn a_directive_that_changes_what_runs_is_refused() {
    for text in [
        "CREATE TABLE t ()\n-- migrate:down\nDROP TABLE t",
        "\n-- +goose Down\nDROP TABLE t;\n-- +goose Up\nCREATE TABLE t ();",
        "\n-- +goose Down\nSELECT \"drop_all\"();",
        "CREATE TABLE t ();\n# --- !Downs\nDROP TABLE t;",
        "-- +goose Up\n-- +goose ENVSUB ON\nSELECT '${A}';",
        "-- +goose Up\n-- +goose Dwon\nDROP TABLE t;",
        "-- no-transaction\nCREATE UNIQUE INDEX CONCURRENTLY i ON t (a);",
        "--liquibase formatted sql\n--changeset me:1 context:test\nDELETE FROM t;",
        "--liquibase formatted sql\n--preconditions onFail:MARK_RAN\nDELETE FROM t;",
        "\n-- atlas:checkpoint\nCREATE TABLE t ();",
        "\n--!include functions/f.sql",
    ] {
        assert_eq!(refused_line(text), Some(2), "{text}");
    }
}

#[test]
fn remarks_and_directives_without_effect_are_accepted() {
    for text in [
        "-- +goose Up\n-- +goose StatementBegin\nCREATE TABLE t ();\n-- +goose StatementEnd",
        "-- migrate:up\nCREATE TABLE t ()\n-- migrate:down\n",
        "-- migrate:down\n-- migrate:up\nCREATE TABLE t ();",
        "-- +goose NO TRANSACTION\n-- quorate: no transaction\nCREATE INDEX CONCURRENTLY i ON t (a);",
        "--liquibase formatted sql\n--changeset me:1 dbms:postgresql\nTABLE t;\n--rollback DROP TABLE t;\nTABLE u;",
        "CREATE TABLE votes (\n-- up\na int,\n-- down\nb int); -- down\nTABLE votes;",
        "-- Rollback:\n-- drop the table\nCREATE TABLE t ();\n-- Rollback:\n-- DROP TABLE u;\nCREATE TABLE u ();",
        "TABLE t;--> statement-breakpoint\n-- + scale down\n-- migrate down payments\nTABLE u;",
    ] {
        assert_eq!(refused_line(text), None, "{text}");
    }
}

#[test]
fn a_folder_that_would_be_misread_is_refused() {
    // The message names the first file of each folder.
    for names in [
        "2026_init/migration.sql migration_lock.toml",
        "2026/01/V2__b.sql V1__a.sql",
        "deploy/a.sql revert/a.sql sqitch.plan",
        "U1__a.sql V1__a.sql",
        "R__views.sql V1__a.sql",
        "afterMigrate.sql V1__a.sql",
        "B1__all.sql V1__a.sql",
        "V1_1__b.sql V1__a.sql",
        "V1__a.sql.conf V1__a.sql",
        "down.sql up.sql",
        "1-a-down.sql 1-a-up.sql",
        "1_a_rollback.sql 1_a.sql",
        "2_rollback.sql 2_add_orders.sql",
        "2_down_drop_orders.sql 2_up_create_orders.sql",
        "1.undo.a.sql 1.do.a.sql",
        "1_a.mysql.up.sql 1_a.postgres.up.sql",
        "2_b.go 1_a.sql",
        "views.pgsql 1_a.sql",
        "2_b.sql.txt 1_a.sql",
        "changelog.xml",
    ] {
        let message = load(names, "").unwrap_err();
        let culprit = format!("/m/{}: ", names.split(' ').next().unwrap());
        assert!(message.contains(&culprit) && message.contains("\nhint: "), "{message}");
    }
}

#[test]
fn a_folder_that_is_read_rightly_is_accepted() {
    for (running, others) in [
        ("1_a.up.sql 2_b.up.sql", "1_a.down.sql embed.go README.md 2_b.up.sql~ 3_c.sql.disabled atlas.sum"),
        ("0000_a.sql", "meta/0000_snapshot.json meta/_journal.json"),
        ("1_scale_up.sql 2_scale_down.sql 3_undo_log.sql", "down/1.sql archive/0.sql .old/0.sql"),
        ("B1__all.sql V2__a.sql V2.1__b.sql V3_1__c.sql V3_2__d.sql", "flyway.conf U2__a.down.sql"),
    ] {
        assert_eq!(load(&format!("{others} {running}"), ""), Ok(running.to_owned()));
    }
    assert_eq!(load(".gitkeep README.md", ""), Ok(String::new()));
    let named = "data = './m/seeds'\ncheck = 'm/tests/check.sql'";
    assert_eq!(load("1.sql seeds/1.sql tests/check.sql", named), Ok("1.sql".to_owned()));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_down_section_is_refused_if_it_does_something(tool in 0..MARKERS.len(), filler in "(\n|-- ü\n|SELECT 'a\nb';\n){0,4}") {
        let (up, down) = MARKERS[tool];
        let start = format!("{up}\nCREATE TABLE t ();\n{filler}");
        let empty = format!("{start}{down}\n{filler}");
        let full = format!("{empty}DROP TABLE t;");
        prop_assert_eq!(refused_line(&empty), None);
        prop_assert_eq!(refused_line(&full), Some(start.lines().count() + 1));
        for (open, close) in [("SELECT '", "';"), ("SELECT $$", "$$;"), ("COPY t FROM stdin;", "\\.")] {
            let quoted = format!("{start}{open}\n{down}\n{close}\nDROP TABLE t;");
            prop_assert_eq!(refused_line(&quoted), None);
        }
    }

    #[test]
    fn the_order_of_a_listing_makes_no_difference(names in prop::collection::vec("(down|up|[VUBRü12._]){0,6}\\.(sql|go|md)", 0..5)) {
        let mut names = Vec::from_iter(names.iter().map(String::as_str));
        let first = select(&names);
        names.reverse();
        prop_assert_eq!(first, select(&names));
    }
}

#[test]
fn a_remark_does_not_hide_a_down_section() {
    for down in [
        "-- +goose Down\n-- up migration created this table",
        "-- migrate:down\n-- Up: added t",
        "-- Down\n-- Up: added t",
        "-- Down\n-- DROP INDEX i;",
    ] {
        assert_eq!(refused_line(&format!("CREATE TABLE t ();\n{down}\nDROP TABLE t;")), Some(2), "{down}");
    }
}
