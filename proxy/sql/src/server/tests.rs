#![allow(clippy::unwrap_used)]

use super::*;
use crate::tokens::tokenize;
use proptest::prelude::*;

fn rewritten(text: &str, lends_roles: bool) -> Option<String> {
    let node_without = |name: &str| (name == "hstore").then(|| "n3".to_owned());
    let context = RewriteContext {
        database: "app",
        user: "demo",
        lends_roles,
        mark: 7,
        node_without: &node_without,
        helpers: None,
    };
    let text = rewrite(text.as_bytes(), &context).text?;
    Some(String::from_utf8(text).unwrap())
}

#[test]
fn what_the_instance_can_do_stays_as_it_is() {
    for text in [
        "select 'create database x'; select 1 -- ; drop database x",
        "ALTER DATABASE App SET work_mem = '1MB'",
        "alter database app owner to demo",
        "grant connect on database \"app\" to x",
        "grant select on database to x",
        "grant select on t to x",
        "alter role demo in database app set role = x",
        "alter role current_user password 'x'",
        "create user mapping for x server y",
        "create extension pg_trgm",
        "alter extension vector set schema x",
        "do $$ begin execute 'grant select on ' || x; end $$",
        // PostgreSQL must name the missing quote.
        "do $$ create role",
        "do $a$ begin create role x; end $b$",
        // A prepared statement of that name.
        "do $$ begin end $$; execute format('create role x')",
        // Without standard_conforming_strings, this is one literal.
        r"select 'a\'; drop database x; --'",
        r"select N'a\'; drop database x; --'",
        // The second line continues a string with escapes.
        "select E'a'\n'\\'; drop database x; --'",
        // In SJIS, this backslash is part of a letter.
        "select E'\u{95}\\', '; drop database x; --'",
    ] {
        assert_eq!(rewritten(text, true), None, "{text}");
    }
    assert_eq!(rewritten("create role x", false), None);
}

#[test]
fn each_statement_is_replaced_where_it_stands() {
    for (text, holds) in [
        ("/* x */ CREATE DATABASE x;", "DETAIL = 'CREATE DATABASE'"),
        ("grant all on database app, other to x", "DETAIL = 'GRANT'"),
        ("\x0bcreate\x0bdatabase x", "DETAIL = 'CREATE DATABASE'"),
        (r"create user x password $$a\$$", r"password E'a\\' "),
        ("alter database app owner to x", "COMMIT;"),
        (
            "select 1; create user x /* c */ password $$a'b$$; select 2",
            "$q0a$create user x password 'a''b' $q0a$",
        ),
        ("create role \"$q0a$\"", "$q1a$create role"),
        (
            "do $x$ begin if true then create role x; end if; end $x$",
            "then PERFORM information_schema.quorate_roles(",
        ),
        (
            "do $$ begin execute format('drop role %I', x); end $$",
            "quorate_roles((SELECT format('drop role %I', x)), current",
        ),
        (
            "do $$ begin execute 'create role x ' || case when y then 'login' else '' end; end $$",
            "else '' end), current_user); end",
        ),
        (
            "do $$ begin execute 'grant x '\n'to ' || r from t; end $$",
            "(SELECT 'grant x '\n'to ' || r from t)",
        ),
        ("do $$ begin create /* c */ role x; end $$", "quorate_roles("),
        ("create extension if not exists vector schema \"a'b\"", "'vector', E'a''b', NULL, false"),
        ("create extension hstore", "not available on node n3"),
    ] {
        assert!(may_concern_server(text.as_bytes(), false), "{text}");
        let other = rewritten(text, true).unwrap_or_default();
        assert!(other.contains(holds), "{text} became {other}");
    }
}

#[test]
fn orders_are_read_as_postgresql_reads_them() {
    let options =
        [("connection_limit", "-1"), ("encoding", "UTF8"), ("owner", "Max"), ("template", "template0")];
    assert_eq!(
        DatabaseStatement::parse(
            "create database Shop with owner = \"Max\" encoding 'UTF8' TEMPLATE template0 tablespace default connection limit -1"
        ),
        Ok(DatabaseStatement::Create {
            name: "shop".into(),
            options: options.map(|(n, v)| (n.into(), v.into())).into()
        })
    );
    assert_eq!(
        DatabaseStatement::parse("DROP DATABASE IF EXISTS \"a\"\"b\" WITH (FORCE)"),
        Ok(DatabaseStatement::Drop { name: "a\"b".into(), if_exists: true, force: true })
    );
    let within =
        ["a", "b"].map(|name| (name.to_owned(), format!("revoke temp on database \"{name}\" from x")));
    assert_eq!(
        DatabaseStatement::parse("revoke temp on database a, B from x"),
        Ok(DatabaseStatement::Within(within.into()))
    );
    for (text, at) in [
        ("create database a.b", Some(".")),
        ("create database", None),
        ("create policy p on database x", Some("create")),
        ("alter database a reset all; select 1", Some("alter")),
        ("drop database a, b", Some(",")),
        ("create database a owner x owner y", Some("owner")),
    ] {
        assert_eq!(
            DatabaseStatement::parse(text),
            Err(StatementSyntaxError(at.map(str::to_owned))),
            "{text}"
        );
    }
}

const WORDS: [&str; 26] = [
    "create",
    "alter",
    "drop",
    "grant",
    "do",
    "database",
    "role",
    "extension",
    "on",
    "to",
    "app",
    "vector",
    "begin",
    "execute",
    "schema",
    ";",
    ";",
    "'a;b'",
    "\"c;'d\"",
    "$$",
    "$q0a$",
    "'",
    "/*",
    "--\n",
    ",",
    "x$",
];

proptest! {
    /// A request that is sent again after a failover passes a second time.
    #[test]
    fn rewriting_keeps_the_statements_apart_and_is_done_once(
        words in prop::collection::vec(prop::sample::select(&WORDS[..]), 0..12),
    ) {
        let text = words.join(" ");
        let _ = DatabaseStatement::parse(&text);
        if let Some(other) = rewritten(&text, true) {
            let count = |text: &str| tokenize(text.as_bytes()).filter(|token| token.is(";")).count();
            prop_assert!(may_concern_server(text.as_bytes(), false));
            prop_assert_eq!(count(&text), count(&other), "{}", other);
            prop_assert_eq!(rewritten(&other, true), None);
        }
    }
}

#[test]
fn a_database_can_be_dropped_at_a_quota_but_no_other_block_passes_for_that() {
    use crate::access::{Access, DataAccess};
    let context = RewriteContext {
        database: "a",
        user: "u",
        lends_roles: true,
        mark: 7,
        node_without: &|_| None,
        helpers: Some(RewriteHelpers { is_admin: true, ..Default::default() }),
    };
    let rewritten = |text: &str| {
        String::from_utf8_lossy(&rewrite(text.as_bytes(), &context).text.unwrap_or_default()).into_owned()
    };
    let drop = rewritten("DROP DATABASE IF EXISTS b WITH (FORCE);");
    assert_eq!(Access::of(format!("{drop}\0").as_bytes()).data, DataAccess::Frees);
    for other in
        [rewritten("CREATE DATABASE b"), drop.replace("COMMIT;", "COMMIT; INSERT INTO t VALUES (1);")]
    {
        assert_eq!(Access::of(other.as_bytes()).data, DataAccess::Procedure, "{other}");
    }
}
