//! Finds the custom settings (`app.tenant`) that a definition mentions, so that they are known before the
//! catalog is read again.
//!
//! This is a search for words, not tokens: the text may be a part of a large message, and begin inside a string.

use super::Effects;
use super::catalog::Catalog;
use super::effects::add_name;
use super::settings::is_name;
use super::tokens::{all_words, is_word_byte, trim_start};
use super::words::hash;

/// Stands for a name computed at run time. It is not a valid setting name.
pub const ANY_VARIABLE: &[u8] = b"?";

fn is_word(byte: u8) -> bool {
    is_word_byte(byte) || byte == b'.'
}

/// Lowercase names after SET and in `set_config` calls, at any depth of quoting; [`ANY_VARIABLE`] for a
/// computed name. False positives are harmless: the backend is only queried for them.
pub fn mentioned(text: &[u8]) -> Vec<Box<[u8]>> {
    let mut names = Vec::new();
    let mut rest = text;
    while let Some(start) = rest.iter().position(|byte| is_word(*byte)) {
        rest = &rest[start..];
        let (word, behind) =
            rest.split_at(rest.iter().position(|byte| !is_word(*byte)).unwrap_or(rest.len()));
        rest = behind;
        let word = word.rsplit(|byte| *byte == b'.').next().unwrap_or_default();
        let is = |other: &[u8]| word.eq_ignore_ascii_case(other);
        let calls = is(b"set_config");
        let name = if calls {
            argument(rest)
        } else if is(b"set") || is(b"local") || is(b"session") {
            rest
        } else {
            continue;
        };
        if if calls { !is_literal(name) } else { is_composed(name) } {
            let _ = add_name(&mut names, ANY_VARIABLE);
        }
        let name = trim_start(name).iter().skip_while(|byte| is_quote(**byte));
        let name = name.take_while(|byte| is_word(**byte) || **byte == b'"').filter(|byte| **byte != b'"');
        let name: Box<[u8]> = name.map(u8::to_ascii_lowercase).collect();
        if name.contains(&b'.') && is_name(&name) && !add_name(&mut names, &name) {
            break;
        }
    }
    names
}

/// Whether the text uses a function or relation that, according to the catalog, may change any setting.
pub fn uses_any_variable(text: &[u8], catalog: &Catalog) -> bool {
    all_words(text).any(|word| {
        let uses = catalog.find(word, hash(word));
        uses.is_some_and(|uses| uses.any.with(uses.insert).with(uses.update).has(Effects::ANY_SETTING))
    })
}

fn is_quote(byte: u8) -> bool {
    matches!(byte, b'\'' | b'"' | b'\\')
}

/// Whether the first argument is a single literal.
fn is_literal(argument: &[u8]) -> bool {
    let Some(inner) = argument.strip_prefix(b"'").or_else(|| argument.strip_prefix(b"\\'")) else {
        return false;
    };
    let inner = trim_start(inner);
    // Quotes in nested texts are doubled.
    let inner = &inner[inner.iter().take_while(|byte| is_quote(**byte)).count()..];
    let end = inner.iter().position(|byte| is_quote(*byte)).unwrap_or(inner.len());
    let behind = &inner[end..];
    let behind = trim_start(&behind[behind.iter().take_while(|byte| is_quote(**byte)).count()..]);
    behind.first().is_none_or(|byte| *byte == b',')
}

/// Whether the name after SET is computed: `'SET ' || name`, `format('SET %I = …')`.
fn is_composed(behind: &[u8]) -> bool {
    let behind = trim_start(behind);
    let quotes = behind.iter().take_while(|byte| is_quote(**byte)).count();
    let rest = trim_start(&behind[quotes..]);
    rest.starts_with(b"%") || quotes > 0 && rest.starts_with(b"||")
}

/// The text of a call from its first argument on, without an `E` prefix.
fn argument(call: &[u8]) -> &[u8] {
    let inner = trim_start(call);
    let inner = trim_start(inner.strip_prefix(b"(").unwrap_or(inner));
    match inner {
        [b'e' | b'E', b'\'' | b'\\', ..] => &inner[1..],
        _ => inner,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_found_at_any_depth() {
        for (text, expected) in [
            (
                "create function f() … $$ begin perform set_config('App.Tenant', x, false); end $$",
                "app.tenant",
            ),
            ("… 'select pg_catalog.set_config ( ''a.b'', $1, true)'", "a.b"),
            ("… $$ execute E'SET LOCAL \\'a.b\\' = 1' $$", "a.b"),
            ("… select set_config(E'a.b', '', false)", "a.b"),
            ("create function f() returns int set \"a\".b = 1 as '…'", "a.b"),
            ("update t set a = 1; set work_mem = '1MB'", ""),
            ("select set_config(name, value, false)", "?"),
            ("… $$ select set_config('my.' || $1, $2, false) $$", "? my."),
            ("… $$ begin execute 'set ' || quote_ident(n) || ' = 1'; end $$", "?"),
            ("… $$ begin execute format('SET %I = %L', n, v); end $$", "?"),
            ("insert into t values (1) on conflict (a) do update set (a, b) = (1, 2)", ""),
            ("select 'set", ""),
        ] {
            let names = mentioned(text.as_bytes());
            let names: Vec<_> = names.iter().map(|name| String::from_utf8_lossy(name)).collect();
            assert_eq!(names.join(" "), expected, "{text}");
        }
    }

    #[test]
    fn a_definition_may_lead_to_any_variable_by_another() {
        let any = super::super::catalog::NameEffects::always(Effects::ANY_SETTING);
        let catalog = Catalog::new([(b"tune"[..].into(), any)].into());
        assert!(uses_any_variable(b"create function f() ... $$ select public.Tune('a.b') $$", &catalog));
        assert!(!uses_any_variable(b"create function f() ... $$ select tuned('a.b') $$", &catalog));
    }
}
