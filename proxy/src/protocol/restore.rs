//! Builds the messages that restore a session's state on another backend.

use super::prepared::{Prepared, StatementTexts};
use super::session_state::SessionState;
use super::settings::{ReadingStyle, SessionSettings, SettingsDiff};
use super::state_query::put_statement;
use super::statement_cache::PrepareSerial;
use crate::codec::reply::{message, put_c_string};
use quorate_sql::quote::{push_identifier, push_literal};

/// The name of the statements of [`prelude`].
const PRELUDE: &[u8] = b"\x01quorate_prelude";

/// One request to the new backend, answered by one ReadyForQuery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreStep {
    pub description: String,
    /// Set for a client's prepared statement. If preparing fails, the client finds out at its next use.
    pub statement: Option<Box<[u8]>>,
    /// The step is meant to fail.
    pub fails: bool,
    pub bytes: Vec<u8>,
}

impl RestoreStep {
    fn query(description: String, sql: &[u8]) -> RestoreStep {
        let mut bytes = Vec::with_capacity(sql.len() + 6);
        message(&mut bytes, b'Q', |body| put_c_string(body, sql));
        RestoreStep { description, statement: None, fails: false, bytes }
    }
}

/// All steps in order. `style`: how literals are read once the settings are restored.
pub fn steps(state: &SessionState, statements: &StatementTexts, style: &ReadingStyle) -> Vec<RestoreStep> {
    let mut all = Vec::new();
    let held = state.known();
    let missing = held.settings.missing_at(&SessionSettings::default()).unwrap_or_default();
    settings(&missing, &mut all);
    held_by_name(state, style, &mut all);
    for (name, statement) in statements {
        prepare(name, statement, style, &mut all);
    }
    all
}

/// Appends the steps for LISTEN and SQL PREPARE.
pub fn held_by_name(state: &SessionState, style: &ReadingStyle, all: &mut Vec<RestoreStep>) {
    let held = state.known();
    for channel in &held.channels {
        let mut sql = b"LISTEN ".to_vec();
        push_identifier(&mut sql, channel);
        all.push(RestoreStep::query(format!("LISTEN \"{}\"", String::from_utf8_lossy(channel)), &sql));
    }
    for name in held.prepares.keys() {
        let description = format!("the statement \"{}\" of PREPARE", String::from_utf8_lossy(name));
        // A session whose PREPARE cannot be extracted is not moved.
        let Some(own) = held.prepare_of(name) else { continue };
        in_style(&own, state.style_of(name), style, all, RestoreStep::query(description, &own));
    }
}

/// Appends the steps that apply `missing`.
pub fn settings(missing: &SettingsDiff, all: &mut Vec<RestoreStep>) {
    if missing.resets {
        all.push(RestoreStep::query(
            "a reset of its settings".to_owned(),
            b"RESET SESSION AUTHORIZATION; RESET ROLE; RESET ALL",
        ));
    }
    // The encoding comes first, because the rest is written in it; the role last, because it may lack
    // privileges.
    let rank = |name: &[u8]| match name {
        b"client_encoding" => 0,
        b"role" => 2,
        _ => 1,
    };
    let mut set: Vec<_> = missing.set.iter().map(|(name, value)| (&**name, &**value)).collect();
    set.sort_by_key(|(name, _)| rank(name));
    for group in set.chunk_by(|(a, _), (b, _)| rank(a) == rank(b)) {
        let names: Vec<_> = group.iter().map(|(name, _)| String::from_utf8_lossy(name)).collect();
        all.push(RestoreStep::query(format!("its settings ({})", names.join(", ")), &set_config(group)));
    }
}

fn set_config<'a>(settings: impl IntoIterator<Item = &'a (&'a [u8], &'a [u8])>) -> Vec<u8> {
    set_config_for(settings, b"false")
}

fn set_config_for<'a>(
    settings: impl IntoIterator<Item = &'a (&'a [u8], &'a [u8])>,
    is_local: &[u8],
) -> Vec<u8> {
    let mut sql = b"SELECT ".to_vec();
    for (at, (name, value)) in settings.into_iter().enumerate() {
        if at > 0 {
            sql.extend_from_slice(b", ");
        }
        sql.extend_from_slice(b"pg_catalog.set_config(");
        push_literal(&mut sql, name);
        sql.extend_from_slice(b", ");
        push_literal(&mut sql, value);
        sql.extend_from_slice(b", ");
        sql.extend_from_slice(is_local);
        sql.push(b')');
    }
    sql
}

/// Appends the steps that prepare a statement in its original style.
fn prepare(name: &[u8], statement: &Prepared, style: &ReadingStyle, all: &mut Vec<RestoreStep>) {
    let mut bytes = Vec::with_capacity(statement.body.len() + 16);
    message(&mut bytes, b'P', |out| out.extend_from_slice(&statement.body));
    message(&mut bytes, b'S', |_| {});
    let description = format!("the prepared statement \"{}\"", String::from_utf8_lossy(name));
    let step = RestoreStep { description, statement: Some(name.into()), fails: false, bytes };
    in_style(statement.text(), &statement.style, style, all, step);
}

/// Appends `step`, wrapped in a temporary change of style if that affects `text`.
fn in_style(
    text: &[u8],
    wanted: &ReadingStyle,
    now: &ReadingStyle,
    all: &mut Vec<RestoreStep>,
    step: RestoreStep,
) {
    if wanted == now || *wanted == ReadingStyle::unknown() || ReadingStyle::is_without_effect_on(text) {
        return all.push(step);
    }
    all.extend([read_as(wanted, now), step, read_as(now, wanted)]);
}

/// Changes the style from `now` to `style`.
pub fn read_as(style: &ReadingStyle, now: &ReadingStyle) -> RestoreStep {
    let settings: Vec<_> =
        style.iter().zip(now.iter()).filter(|(one, other)| one != other).map(|(one, _)| one).collect();
    RestoreStep::query("the style of its literals".to_owned(), &set_config(&settings))
}

/// Like [`read_as`] inside the client's transaction. [`roll_back_savepoint`] undoes settings and errors, but
/// keeps prepared statements.
pub fn begin_savepoint(style: &ReadingStyle, now: &ReadingStyle) -> Vec<u8> {
    let settings: Vec<_> =
        style.iter().zip(now.iter()).filter(|(one, other)| one != other).map(|(one, _)| one).collect();
    let mut sql = b"SAVEPOINT quorate_aside".to_vec();
    if !settings.is_empty() {
        sql.extend_from_slice(b"; ");
        sql.extend_from_slice(&set_config_for(&settings, b"true"));
    }
    RestoreStep::query(String::new(), &sql).bytes
}

/// See [`begin_savepoint`].
pub fn roll_back_savepoint() -> Vec<u8> {
    let sql = b"ROLLBACK TO SAVEPOINT quorate_aside; RELEASE SAVEPOINT quorate_aside";
    RestoreStep::query(String::new(), sql).bytes
}

/// Puts the backend into a failed transaction block, where the client has been since it lost its last
/// backend.
pub fn failing() -> RestoreStep {
    let sql = b"BEGIN; ROLLBACK TO SAVEPOINT quorate_lost";
    RestoreStep { fails: true, ..RestoreStep::query("a lost transaction".to_owned(), sql) }
}

/// Discards other clients' `currval` and `lastval`.
pub fn forgetting_sequences() -> RestoreStep {
    RestoreStep::query("the end of others' sequences".to_owned(), b"DISCARD SEQUENCES")
}

/// Messages sent in one write with the next client's first request: they set `application_name` and discard
/// sequence values. None if neither is needed.
pub fn prelude(name: Option<&[u8]>, forgets: bool) -> Option<Vec<u8>> {
    let forgets = forgets.then(|| b"DISCARD SEQUENCES".to_vec());
    let named = name.map(|name| set_config(&[(&b"application_name"[..], name)]));
    let mut out = Vec::new();
    // The name shows a gate that the statement is not the client's.
    for sql in forgets.into_iter().chain(named) {
        put_statement(&mut out, PRELUDE, &sql);
    }
    if !out.is_empty() {
        message(&mut out, b'S', |_| {});
    }
    (!out.is_empty()).then_some(out)
}

/// Messages that apply settings before the client's next request.
pub fn prelude_with(settings: Vec<(&[u8], &[u8])>) -> Vec<u8> {
    let mut out = Vec::new();
    put_statement(&mut out, PRELUDE, &set_config(&settings));
    message(&mut out, b'S', |_| {});
    out
}

/// The step that closes these statements, if there are any.
pub fn closing(statements: &[PrepareSerial]) -> Option<RestoreStep> {
    if statements.is_empty() {
        return None;
    }
    let mut bytes = Vec::new();
    for statement in statements {
        message(&mut bytes, b'C', |body| {
            body.push(b'S');
            put_c_string(body, &statement.name());
        });
    }
    message(&mut bytes, b'S', |_| {});
    Some(RestoreStep {
        description: "the end of statements".to_owned(),
        statement: None,
        fails: false,
        bytes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::params::Params;
    use crate::protocol::state_query::BackendState;

    fn texts(all: &[RestoreStep]) -> Vec<String> {
        all.iter().map(|step| String::from_utf8_lossy(&step.bytes[5..]).into_owned()).collect()
    }

    fn style(dates: &[u8]) -> ReadingStyle {
        let mut params = Params::default();
        params.set(b"DateStyle", dates);
        ReadingStyle::of(&params)
    }

    fn statement(text: &str, dates: &[u8]) -> Prepared {
        let body = format!("s1\0{text}\0\0\0").into_bytes().into();
        Prepared { body, rows: None, style: style(dates), effects: None }
    }

    #[test]
    fn backend_state_becomes_restore_steps() {
        let mut held = BackendState::default();
        for (name, value) in
            [("role", "reader"), ("app.user", "O'Hara \\ son"), ("client_encoding", "LATIN1")]
        {
            held.settings.set(name.as_bytes(), value.as_bytes());
        }
        held.channels.insert(b"a\"b"[..].into());
        held.prepares.insert(b"p1"[..].into(), b"PREPARE p1 AS SELECT 1"[..].into());
        let statements = StatementTexts::from([(b"s1"[..].into(), statement("SELECT 2", b"ISO, MDY"))]);
        assert_eq!(
            texts(&steps(
                &SessionState::holding(held, &style(b"ISO, MDY")),
                &statements,
                &style(b"ISO, MDY")
            )),
            [
                "SELECT pg_catalog.set_config(E'client_encoding', E'LATIN1', false)\0",
                "SELECT pg_catalog.set_config(E'app.user', E'O''Hara \\\\ son', false)\0",
                "SELECT pg_catalog.set_config(E'role', E'reader', false)\0",
                "LISTEN \"a\"\"b\"\0",
                "PREPARE p1 AS SELECT 1\0",
                "s1\0SELECT 2\0\0\0S\0\0\0\u{4}",
            ]
        );
        assert!(steps(&SessionState::default(), &StatementTexts::new(), &style(b"")).is_empty());
    }

    #[test]
    fn a_date_is_read_as_when_it_was_prepared() {
        let all = |text| {
            let statements = StatementTexts::from([(b"s1"[..].into(), statement(text, b"ISO, DMY"))]);
            texts(&steps(&SessionState::default(), &statements, &style(b"ISO, MDY")))
        };
        assert_eq!(all("SELECT 2").len(), 1, "there is no literal");
        let dated = all("SELECT '03/04/2024'::date");
        assert!(
            dated[0].contains("'ISO, DMY'") && dated[1].contains("03/04") && dated[2].contains("'ISO, MDY'"),
            "{dated:?}"
        );
    }
}
