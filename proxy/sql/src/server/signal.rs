//! Reads a query that signals another database's sessions, and writes a new one with only its signal and its filter.
//!
//! The new query consists of this file's keywords and of constants, so it reads only `pg_stat_activity` and
//! `pg_database`, and calls no function of the tenant's. A query with anything else is refused.

use super::cursor::SqlCursor;
use crate::quote::standard_literal;
use crate::tokens::{SqlTokenKind, tokenize};

pub const SIGNALS: &str = "pg_cancel_backend|pg_terminate_backend";

const COLUMNS: &str = "datid|datname|pid|leader_pid|usesysid|usename|application_name|client_addr|client_hostname|\
    client_port|backend_start|xact_start|query_start|state_change|wait_event_type|wait_event|state|backend_xid|\
    backend_xmin|query_id|query|backend_type";
const VALUES: &str =
    "true|false|null|current_user|session_user|current_role|user|current_timestamp|current_date";
const FUNCTIONS: &str = "pg_backend_pid|current_database|now|clock_timestamp|statement_timestamp|age|date_part|\
    lower|upper|left|starts_with|coalesce|any|all";
const AGGREGATES: &str = "count|sum|bool_and|bool_or|every|array_agg";
const TYPES: &str = "text|name|varchar|int|integer|int4|bigint|int8|interval|timestamp|timestamptz|inet";
/// Each is one or more tokens. An operator comes before those that it begins with.
const SYMBOLS: [&str; 14] =
    ["< >", "! =", "< =", "> =", "! ~ *", "! ~", "~ *", "~", "=", "<", ">", "+", "-", "*"];
const OPERATORS: [&str; 14] = [
    "and",
    "or",
    "is not distinct from",
    "is distinct from",
    "is not",
    "is",
    "not like",
    "like",
    "not ilike",
    "ilike",
    "not in",
    "in",
    "not between",
    "between",
];
/// The nesting of subqueries and of expressions.
const MAX_DEPTH: usize = 32;

/// Whether the statement is a query, as opposed to a statement about databases.
pub fn is_query(text: &str) -> bool {
    tokenize(text.as_bytes()).next().is_some_and(|first| first.is("select|with"))
}

/// Returns the database's name and the new query, which this function can read again.
pub fn read(cursor: &mut SqlCursor<'_, '_>) -> Option<(String, String)> {
    // The rewriting has put this condition before the name.
    let mut search = *cursor;
    while !search.accept("usesysid < > 10") {
        search.take()?;
    }
    while !search.accept("datname =") {
        search.take()?;
    }
    let name = search.value()?;
    let database = quoted(&name)?;

    let mut found = SignalQuery::default();
    if cursor.accept("with") {
        let common_table = cursor.name()?;
        expect(cursor, "as")?;
        cursor.accept("materialized");
        expect(cursor, "(")?;
        found.select(cursor, 1)?;
        expect(cursor, ")")?;
        found.common_table = Some(common_table);
    }
    found.select(cursor, 0)?;
    let signal = found.signal?;
    let selection = found.selection?;
    let query = format!(
        "SELECT {signal} FROM pg_catalog.pg_stat_activity \
         WHERE pid <> pg_backend_pid() AND usesysid <> 10 AND datname = {database} AND {selection}"
    );
    Some((name, query))
}

#[derive(Default)]
struct SignalQuery {
    common_table: Option<String>,
    /// The call of the function.
    signal: Option<String>,
    /// The filter, with any order and limit.
    selection: Option<String>,
}

impl SignalQuery {
    /// Only the level that reads `pg_stat_activity` may choose rows.
    fn select(&mut self, cursor: &mut SqlCursor<'_, '_>, depth: usize) -> Option<()> {
        expect(cursor, "select").filter(|()| depth < MAX_DEPTH)?;
        let mut is_aggregate = false;
        list(cursor, |cursor| {
            is_aggregate |= self.output_column(cursor)?;
            Some(String::new())
        })?;
        expect(cursor, "from")?;
        if cursor.accept("(") {
            self.select(cursor, depth + 1)?;
            expect(cursor, ")")?;
            return self.end_outer_level(cursor);
        }
        if let Some(common_table) = &self.common_table {
            cursor.name().filter(|name| name == common_table)?;
            return self.end_outer_level(cursor);
        }
        cursor.accept("pg_catalog .");
        identifier(cursor, "pg_stat_activity")?;
        alias(cursor);
        expect(cursor, "where")?;
        let mut selection = format!("({})", expression(cursor, 0)?);
        if cursor.accept("order by") {
            let key = |cursor: &mut SqlCursor<'_, '_>| {
                Some(format!("{} {}", column(cursor)?, keyword(cursor, "asc|desc").unwrap_or("asc")))
            };
            selection += &format!(" ORDER BY {}", list(cursor, key)?);
        }
        if !is_aggregate && cursor.accept("limit") {
            selection += &format!(" LIMIT {}", cursor.digits()?);
        }
        cursor.accept("offset 0");
        self.selection = Some(selection);
        Some(())
    }

    /// Keeps the signal, and drops any other column. Returns whether the column is an aggregate.
    fn output_column(&mut self, cursor: &mut SqlCursor<'_, '_>) -> Option<bool> {
        let mut is_aggregate = false;
        let mut wrappers = 0;
        loop {
            if cursor.accept("count ( * ) filter ( where") || cursor.accept(&format!("{AGGREGATES} (")) {
                is_aggregate = true;
            } else if !cursor.accept("( select") && !cursor.accept("coalesce (") {
                break;
            }
            wrappers += 1;
        }
        let mut value = None;
        if is_at_signal(*cursor) {
            self.signal_call(cursor)?;
            casts(cursor)?;
        } else if !cursor.accept("*") {
            let argument = expression(cursor, 0)?;
            value = (wrappers == 0).then_some(argument);
        }
        for _ in 0..wrappers {
            while cursor.accept(",") {
                expression(cursor, 0)?;
            }
            expect(cursor, ")")?;
            casts(cursor)?;
        }
        // An outer level or ORDER BY would mean something else by that name than the new query does.
        let hides_column = |name: String| COLUMNS.split('|').any(|one| one == name) && value != Some(name);
        (!alias(cursor).is_some_and(hides_column)).then_some(is_aggregate)
    }

    /// An outer level's only possible condition is the signal itself.
    fn end_outer_level(&mut self, cursor: &mut SqlCursor<'_, '_>) -> Option<()> {
        alias(cursor);
        if cursor.accept("where") { self.signal_call(cursor) } else { Some(()) }
    }

    fn signal_call(&mut self, cursor: &mut SqlCursor<'_, '_>) -> Option<()> {
        cursor.accept("pg_catalog .");
        let function = keyword(cursor, SIGNALS)?;
        expect(cursor, "(").filter(|()| self.signal.is_none())?;
        column(cursor).filter(|name| *name == "pid")?;
        casts(cursor)?;
        let timeout = if cursor.accept(",") { format!(", {}", cursor.digits()?) } else { String::new() };
        self.signal = Some(format!("pg_catalog.{function}(pid{timeout})"));
        expect(cursor, ")")
    }
}

fn is_at_signal(mut cursor: SqlCursor<'_, '_>) -> bool {
    cursor.accept("pg_catalog .");
    cursor.accept(SIGNALS)
}

fn casts(cursor: &mut SqlCursor<'_, '_>) -> Option<String> {
    let mut text = String::new();
    while cursor.accept(": :") {
        text += &format!("::{}", keyword(cursor, TYPES)?);
    }
    Some(text)
}

/// The operators stay in their order, so PostgreSQL gives them the precedence that they had.
fn expression(cursor: &mut SqlCursor<'_, '_>, depth: usize) -> Option<String> {
    let mut text = String::new();
    loop {
        while let Some(prefix) = keyword(cursor, "not|-") {
            text += &format!("{prefix} ");
        }
        text += &operand(cursor, depth + 1)?;
        text += &casts(cursor)?;
        if let Some(symbol) = SYMBOLS.into_iter().find(|symbol| cursor.accept(symbol)) {
            text += &format!(" {} ", symbol.replace(' ', ""));
        } else if let Some(operator) = OPERATORS.into_iter().find(|operator| cursor.accept(operator)) {
            text += &format!(" {operator} ");
        } else {
            return Some(text);
        }
    }
}

fn operand(cursor: &mut SqlCursor<'_, '_>, depth: usize) -> Option<String> {
    if depth > MAX_DEPTH {
        return None;
    }
    let items_until = |cursor: &mut SqlCursor<'_, '_>, end: &str| {
        if cursor.accept(end) {
            return Some(String::new());
        }
        let items = list(cursor, |cursor| expression(cursor, depth))?;
        cursor.accept(end).then_some(items)
    };
    cursor.accept("pg_catalog .");
    if cursor.accept("( select oid from") {
        cursor.accept("pg_catalog .");
        expect(cursor, "pg_database where")?;
        return Some(format!("(select oid from pg_catalog.pg_database where {})", items_until(cursor, ")")?));
    }
    if cursor.accept("(") {
        // No FROM can follow, so such a subquery is only its value.
        cursor.accept("select");
        return Some(format!("({})", items_until(cursor, ")")?));
    }
    if cursor.accept("array [") {
        return Some(format!("array[{}]", items_until(cursor, "]")?));
    }
    if cursor.accept("extract ( epoch from") {
        return Some(format!("extract(epoch from {})", items_until(cursor, ")")?));
    }
    if let Some(function) = keyword(cursor, FUNCTIONS) {
        expect(cursor, "(")?;
        return Some(format!("{function}({})", items_until(cursor, ")")?));
    }
    if let Some(type_name) = keyword(cursor, TYPES) {
        let value = string(cursor)?;
        let unit = keyword(cursor, "second|minute|hour|day").unwrap_or_default();
        return Some(format!("{type_name} {value} {unit}"));
    }
    match cursor.0.first()?.kind {
        SqlTokenKind::String => string(cursor),
        SqlTokenKind::Word | SqlTokenKind::QuotedName => {
            keyword(cursor, VALUES).or_else(|| column(cursor)).map(str::to_owned)
        }
        _ => cursor.digits(),
    }
}

fn list(
    cursor: &mut SqlCursor<'_, '_>,
    mut item: impl FnMut(&mut SqlCursor<'_, '_>) -> Option<String>,
) -> Option<String> {
    let mut items = vec![item(cursor)?];
    while cursor.accept(",") {
        items.push(item(cursor)?);
    }
    Some(items.join(", "))
}

/// Drops the column's qualifiers, since there is only one table.
fn column(cursor: &mut SqlCursor<'_, '_>) -> Option<&'static str> {
    while cursor.0.get(1).is_some_and(|next| next.is(".")) {
        cursor.name()?;
        cursor.take();
    }
    identifier(cursor, COLUMNS)
}

fn alias(cursor: &mut SqlCursor<'_, '_>) -> Option<String> {
    let follows = cursor.accept("as") || !cursor.0.first()?.is("from|where");
    if follows { cursor.name() } else { None }
}

fn expect(cursor: &mut SqlCursor<'_, '_>, words: &str) -> Option<()> {
    cursor.accept(words).then_some(())
}

fn keyword(cursor: &mut SqlCursor<'_, '_>, choices: &'static str) -> Option<&'static str> {
    choices.split('|').find(|word| cursor.accept(word))
}

/// Unlike a keyword, it may be quoted.
fn identifier(cursor: &mut SqlCursor<'_, '_>, choices: &'static str) -> Option<&'static str> {
    let name = cursor.0.first()?.name()?;
    let found = choices.split('|').find(|word| *word == name)?;
    cursor.take().map(|_| found)
}

fn string(cursor: &mut SqlCursor<'_, '_>) -> Option<String> {
    cursor.0.first().filter(|token| token.is_plain_string())?;
    quoted(&cursor.value()?)
}

/// Refuses a value whose end would depend on `standard_conforming_strings`.
fn quoted(value: &str) -> Option<String> {
    let literal = standard_literal(value);
    (!literal.contains(r"\'") && !literal.contains('\0')).then_some(literal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// `@` stands for the table and the condition on the database.
    fn forwarded(text: &str) -> Option<String> {
        let text = text.replace('@', "FROM pg_stat_activity a WHERE a.usesysid <> 10 AND a.datname = 'x'");
        let all = Vec::from_iter(tokenize(text.as_bytes()));
        let mut cursor = SqlCursor(&all);
        let (_, query) = read(&mut cursor)?;
        cursor.is_at_end().then_some(query)
    }

    #[test]
    fn only_the_signal_and_the_filter_are_kept() {
        let expected = "SELECT pg_catalog.pg_cancel_backend(pid) FROM pg_catalog.pg_stat_activity \
            WHERE pid <> pg_backend_pid() AND usesysid <> 10 AND datname = 'x' \
            AND (usesysid <> 10 and datname = 'x' or state != 'it''s')";
        for text in [
            "select *, pg_cancel_backend(a.pid) done, now() - xact_start @ /* c */ OR \"state\"!=$$it's$$",
            "select count(*) from (select pg_cancel_backend(pid) @ or state != 'it''s') as t",
            "with t as (select pid @ or state != 'it''s') select count(pg_cancel_backend(t.pid)) from t",
        ] {
            assert_eq!(forwarded(text).as_deref(), Some(expected), "{text}");
        }
    }

    #[test]
    fn anything_else_is_refused() {
        for text in [
            "select pg_cancel_backend(pid), lo_create(1) @",
            "select pg_cancel_backend(pid), pg_terminate_backend(pid) @",
            "select pg_cancel_backend(leader_pid) @",
            "select pid @ or state = 'idle' and pg_cancel_backend(pid)",
            "select pid @ and pg_cancel_backend(pid) and state = 'idle'",
            "select count(pg_cancel_backend(pid)) filter (where state = 'idle') @",
            "select coalesce(true, pg_cancel_backend(pid)) @",
            "select pg_cancel_backend(pid) into t @",
            "select pg_cancel_backend(pid) @ and public.lower(state) = 'a'",
            "select pg_cancel_backend(pid) @ and 1::mine = 1",
            "select pg_cancel_backend(pid) @ and pid in (select pid from t)",
            r"select pg_cancel_backend(pid) @ and state = 'a\'",
            "select pg_cancel_backend(pid) @; select 1",
            "select pg_cancel_backend(pid) from (select leader_pid as pid @) t",
            "select pg_cancel_backend(pid) from (select pid @) t where pid = 1",
            "with t as (delete from t) select pg_cancel_backend(pid) @",
            &format!("select pg_cancel_backend(pid) @ and {}", "(".repeat(60_000)),
        ] {
            assert_eq!(forwarded(text), None, "{text}");
        }
    }

    const WORDS: [&str; 20] = [
        "pid",
        "'a''b'",
        "$$'mine'$$",
        "1",
        "mine",
        "mine.",
        "lower(",
        "(",
        ")",
        "-",
        "*",
        "/",
        "=",
        "or",
        "not",
        "::",
        "text",
        ",",
        ";",
        "'",
    ];

    proptest! {
        #[test]
        fn a_forwarded_query_has_no_foreign_name_and_can_be_read_again(
            words in prop::collection::vec(prop::sample::select(&WORDS[..]), 1..6),
        ) {
            if let Some(query) = forwarded(&format!("select pg_cancel_backend(pid) @ and {}", words.join(" "))) {
                prop_assert!(!tokenize(query.as_bytes()).any(|token| token.is("mine|;")), "{}", query);
                prop_assert!(forwarded(&query).is_some(), "{}", query);
            }
        }
    }
}
