//! Writes any name or value as one token: of SQL, of a configuration file, or of a connection string.

use crate::tokens::{SqlTokenKind, tokenize};

/// Quotes a name for SQL, for the admin language, or for `pg_ident.conf`.
pub fn identifier(name: &str) -> String {
    as_text(|out| push_identifier(out, name.as_bytes()))
}

/// Quotes a string for PostgreSQL. The result means the same under any `standard_conforming_strings`, and cannot end a
/// dollar quote around it.
pub fn literal(text: &str) -> String {
    as_text(|out| push_literal(out, text.as_bytes())).replace('$', r"\x24")
}

/// Quotes a string where a backslash never escapes: in the admin language, or with `standard_conforming_strings = on`.
pub fn standard_literal(text: &str) -> String {
    as_text(|out| push_standard_literal(out, text.as_bytes()))
}

/// Appends an [`identifier`] that need not be UTF-8.
pub fn push_identifier(out: &mut Vec<u8>, name: &[u8]) {
    push_quoted(out, name, b'"', false);
}

/// Appends a [`literal`] that need not be UTF-8. Dollar signs stay as they are.
pub fn push_literal(out: &mut Vec<u8>, text: &[u8]) {
    out.push(b'E');
    push_quoted(out, text, b'\'', true);
}

/// Appends a [`standard_literal`] that need not be UTF-8.
pub fn push_standard_literal(out: &mut Vec<u8>, text: &[u8]) {
    push_quoted(out, text, b'\'', false);
}

/// Quotes a value for `postgresql.conf`.
pub fn config_value(value: &str) -> String {
    as_text(|out| push_quoted(out, value.as_bytes(), b'\'', true)).replace('\n', r"\n")
}

/// Quotes a value for a connection string of libpq.
pub fn conninfo_value(value: &str) -> String {
    format!("'{}'", value.replace('\\', r"\\").replace('\'', r"\'"))
}

/// Escapes a value for the startup parameter `options`.
pub fn option_value(value: &str) -> String {
    let mut escaped = String::new();
    for letter in value.chars() {
        escaped.extend((!letter.is_alphanumeric()).then_some('\\'));
        escaped.push(letter);
    }
    escaped
}

/// Returns what `SET name TO` takes for a value from the catalog, where the items of some lists are quoted as names.
pub fn setting_value(name: &str, stored: &str) -> String {
    const LISTS: [&str; 4] =
        ["search_path", "temp_tablespaces", "local_preload_libraries", "session_preload_libraries"];
    if !LISTS.iter().any(|list| name.eq_ignore_ascii_case(list)) {
        return literal(stored);
    }
    // The list is not SQL: an item without quotes may contain any character but a comma.
    let mut is_quoted = false;
    let items = stored.split(|letter| {
        is_quoted ^= letter == '"';
        letter == ',' && !is_quoted
    });
    let unquoted = |item: &str| {
        let quoted = tokenize(item.as_bytes()).next().filter(|token| token.kind == SqlTokenKind::QuotedName);
        quoted.and_then(|token| token.text()).unwrap_or_else(|| item.to_ascii_lowercase())
    };
    Vec::from_iter(items.map(|item| literal(&unquoted(item.trim())))).join(", ")
}

fn push_quoted(out: &mut Vec<u8>, text: &[u8], quote: u8, doubles_backslashes: bool) {
    out.push(quote);
    for &byte in text {
        if byte == quote || doubles_backslashes && byte == b'\\' {
            out.push(byte);
        }
        out.push(byte);
    }
    out.push(quote);
}

/// Quoting adds only ASCII, so UTF-8 stays valid.
fn as_text(write: impl FnOnce(&mut Vec<u8>)) -> String {
    let mut out = Vec::new();
    write(&mut out);
    String::from_utf8_lossy(&out).into_owned()
}
