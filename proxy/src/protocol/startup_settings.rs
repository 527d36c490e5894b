//! Makes RESET return to a pooled client's startup settings.
//!
//! A pooled backend receives them by SET, so RESET yields its own defaults. The proxy sets them again after
//! any request that may reset. It cannot do so between the statements of one query string.

use super::settings::{SessionSettings, is_custom};
use super::state_query::put_statement;
use crate::codec::header::c_string;
use crate::codec::reply::message;
use crate::sql::guard::may_begin_statement;
use quorate_sql::quote::push_literal;

const NAME: &[u8] = b"\x01quorate_start";

#[derive(Debug, Default)]
pub struct StartupSettings {
    /// A prepared statement may reset settings.
    is_prepared: bool,
    /// A request may have reset settings since they were last restored.
    may_be_reset: bool,
}

impl StartupSettings {
    /// Called only for clients with startup settings.
    pub fn on_client_message(&mut self, tag: u8, body: &[u8]) {
        match tag {
            b'Q' => self.may_be_reset |= may_reset(body),
            b'P' if c_string(body).is_some_and(|(_, rest)| may_reset(rest)) => {
                (self.is_prepared, self.may_be_reset) = (true, true);
            }
            b'B' => self.may_be_reset |= self.is_prepared,
            _ => {}
        }
    }

    pub fn may_be_reset(&self) -> bool {
        self.may_be_reset
    }

    /// The settings were restored, or the backend changed.
    pub fn are_restored(&mut self) {
        self.may_be_reset = false;
    }
}

/// Looks for RESET, DISCARD, or DEFAULT with a SET statement. DEFAULT alone is common in DML.
fn may_reset(text: &[u8]) -> bool {
    let mut has_default = false;
    for word in text.split(|byte| !byte.is_ascii_alphabetic()).filter(|word| matches!(word.len(), 5 | 7)) {
        if word.eq_ignore_ascii_case(b"reset") || word.eq_ignore_ascii_case(b"discard") {
            return true;
        }
        has_default |= word.eq_ignore_ascii_case(b"default");
    }
    has_default && may_begin_statement(text, b"set")
}

/// Sets those of `start` that no SET of the session has given another value.
pub fn restoring(start: &SessionSettings) -> Vec<u8> {
    let mut out = Vec::new();
    for (own, is_reset) in [
        (
            false,
            "EXISTS (SELECT FROM pg_catalog.pg_settings s WHERE pg_catalog.lower(s.name COLLATE pg_catalog.\"C\") OPERATOR(pg_catalog.=) v.name AND s.source OPERATOR(pg_catalog.<>) 'session')",
        ),
        (true, "coalesce(pg_catalog.current_setting(v.name, true), '') OPERATOR(pg_catalog.=) ''"),
    ] {
        let mut sql = b"SELECT pg_catalog.set_config(v.name, v.value, false) FROM (VALUES ".to_vec();
        let mut is_first = true;
        for (name, value) in start.iter().filter(|(name, _)| is_custom(name) == own) {
            sql.extend_from_slice(if std::mem::take(&mut is_first) { b"(" } else { b", (" });
            push_literal(&mut sql, name);
            sql.extend_from_slice(b", ");
            push_literal(&mut sql, value);
            sql.push(b')');
        }
        if !is_first {
            sql.extend_from_slice(b") v (name, value) WHERE ");
            sql.extend_from_slice(is_reset.as_bytes());
            put_statement(&mut out, NAME, &sql);
        }
    }
    message(&mut out, b'S', |_| {});
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_reset_is_seen() {
        for text in
            ["reset all", "begin; RESET search_path", "set timezone to default", "/* x */ Discard All"]
        {
            assert!(may_reset(text.as_bytes()), "{text}");
        }
        for text in [
            "select 1",
            "select resets from presets",
            "discarded",
            "insert into t values (default)",
            "update t set a = default",
        ] {
            assert!(!may_reset(text.as_bytes()), "{text}");
        }
        let mut settings = StartupSettings::default();
        settings.on_client_message(b'B', b"\0s\0");
        assert!(!settings.may_be_reset());
        settings.on_client_message(b'P', b"s\0reset all\0\0\0");
        settings.are_restored();
        settings.on_client_message(b'B', b"\0s\0");
        assert!(settings.may_be_reset());
    }
}
