//! The tokenizer and the quoting agree with the streaming lexer, and with PostgreSQL. `QUORATE_SEED` repeats a run.
#![allow(clippy::unwrap_used)]

#[path = "../../../fuzz/src/properties/tokens.rs"]
mod fuzzed;
mod server;
mod texts;

use fuzzed::{DIALECTS, streaming_agrees};
use quorate_sql::quote;
use quorate_sql::tokens::{SqlDialect, SqlToken, SqlTokens};
use server::{Row, Server, majors};
use texts::Texts;

/// Each planted error is a tokenizer that takes the first text for the second.
const PLANTED: [(&str, &str); 5] =
    [("\r", " "), ("/* /*", "/*   "), ("E'", "N'"), ("$b$", "$a$"), ("\x0b", "#")];
const NO_CONTINUATION: (&str, &str) = ("'\n'", "' '");

fn tokens(text: &str, dialect: SqlDialect) -> Vec<SqlToken<'_>> {
    SqlTokens::new(text.as_bytes(), dialect).collect()
}

/// Whether `agrees` notices the planted error. The tokens have the bytes of the true text, so only their kinds and
/// boundaries can be wrong.
fn notices(
    text: &str,
    dialect: SqlDialect,
    planted: (&str, &str),
    agrees: impl FnOnce(&[SqlToken<'_>]) -> bool,
) -> bool {
    let misread = text.replace(planted.0, planted.1);
    let original =
        |part: &[u8]| &text.as_bytes()[part.as_ptr().addr() - misread.as_ptr().addr()..][..part.len()];
    let mut found = tokens(&misread, dialect);
    for token in &mut found {
        token.raw = original(token.raw);
        token.inner = original(token.inner);
    }
    !agrees(&found)
}

fn statements<'t, 'a>(tokens: &'t [SqlToken<'a>]) -> Vec<&'t [SqlToken<'a>]> {
    tokens.split(|token| token.is(";")).filter(|statement| !statement.is_empty()).collect()
}

/// Predicts the results of statements `SELECT string AS name`.
fn predict(tokens: &[SqlToken<'_>]) -> Option<Vec<Row>> {
    let row = |statement: &[SqlToken<'_>]| match statement {
        [_, string, _, name] => Some(Row { name: name.name()?, value: string.text()? }),
        _ => None,
    };
    statements(tokens).into_iter().map(row).collect()
}

#[test]
fn the_streaming_lexer_agrees_under_any_chunking() {
    let mut texts = Texts::new(true);
    for _ in 0..3000 {
        for text in [texts.jumble(), texts.selects(SqlDialect::Standard)] {
            fuzzed::check(text.as_bytes(), &mut |most| texts.chunk(most));
        }
    }
    fuzzed::check(b"B'1'\n'\\'; listen x", &mut |_| 1);
}

#[test]
fn the_streaming_lexer_exposes_planted_errors() {
    let mut texts = Texts::new(true);
    let dialect = SqlDialect::Standard;
    for planted in PLANTED {
        let is_noticed = (0..3000).any(|_| {
            let text = texts.selects(dialect);
            notices(&text, dialect, planted, |found| {
                streaming_agrees(text.as_bytes(), found, dialect, &mut |_| 1)
            })
        });
        assert!(is_noticed, "{planted:?}");
    }
}

#[test]
fn postgresql_agrees_and_exposes_planted_errors() {
    let mut texts = Texts::new(true);
    let values = Vec::from_iter((0..200).map(|_| texts.jumble()));
    let config = values
        .iter()
        .enumerate()
        .map(|(at, value)| format!("config.v{at} = {}\n", quote::config_value(value)));
    let config = String::from_iter(config);
    for programs in majors() {
        let mut server = Server::start(&programs, &config);
        let version: u32 = server.run("SHOW server_version_num").unwrap()[0].value.parse().unwrap();
        println!("PostgreSQL {version}");
        let mut texts = Texts::new(version >= 170_000);
        for dialect in DIALECTS {
            server
                .run(&format!("SET standard_conforming_strings = {}", dialect == SqlDialect::Standard))
                .unwrap();
            check_values(&mut server, &mut texts, dialect);
            check_boundaries(&mut server, &mut texts, dialect);
            check_quoting(&mut server, &values, dialect);
        }
        check_settings(&mut server, &values);
    }
}

fn check_values(server: &mut Server, texts: &mut Texts, dialect: SqlDialect) {
    let mut unnoticed = Vec::from_iter(PLANTED.into_iter().chain([NO_CONTINUATION]));
    // Without standard_conforming_strings, the prefix E makes no difference.
    unnoticed.retain(|(read, _)| *read != "E'" || dialect == SqlDialect::Standard);
    unnoticed.retain(|(read, _)| *read != "\x0b" || texts.has_vertical_tabs);
    for _ in 0..500 {
        let text = texts.selects(dialect);
        let rows = Some(server.run(&text).unwrap_or_else(|error| panic!("{error}: {text:?}")));
        assert_eq!(predict(&tokens(&text, dialect)), rows, "{dialect:?}: {text:?}");
        unnoticed.retain(|planted| !notices(&text, dialect, *planted, |found| predict(found) == rows));
    }
    assert!(unnoticed.is_empty(), "{unnoticed:?}");
}

/// Many of these texts have a syntax error, which says nothing about their tokens.
fn check_boundaries(server: &mut Server, texts: &mut Texts, dialect: SqlDialect) {
    let mut accepted = 0;
    let mut unterminated = 0;
    for _ in 0..1500 {
        let text = texts.enclosed_jumble();
        let is_closed = SqlTokens::new(text.as_bytes(), dialect).with_comments().all(|token| token.is_closed);
        match server.run(&text) {
            Ok(rows) => {
                assert!(is_closed, "{dialect:?}: {text:?}");
                assert_eq!(statements(&tokens(&text, dialect)).len(), rows.len(), "{dialect:?}: {text:?}");
                accepted += 1;
            }
            Err(error) if error.starts_with("unterminated") => {
                assert!(!is_closed, "{dialect:?}: {text:?}");
                unterminated += 1;
            }
            Err(_) => {}
        }
    }
    assert!(accepted > 300 && unterminated > 30, "{accepted} accepted, {unterminated} unterminated");
}

fn check_quoting(server: &mut Server, values: &[String], dialect: SqlDialect) {
    for value in values {
        let name = String::from_iter(value.chars().take(15));
        let mut forms = vec![quote::literal(value)];
        forms.extend((dialect == SqlDialect::Standard).then(|| quote::standard_literal(value)));
        for form in forms {
            let rows = server.run(&format!("SELECT {form} AS {}", quote::identifier(&name)));
            assert_eq!(rows, Ok(vec![Row { name: name.clone(), value: value.clone() }]));
        }
        let block = format!("DO $$BEGIN RAISE USING MESSAGE = {}; END$$", quote::literal(value));
        assert_eq!(server.run(&block), Err(value.clone()));
    }
}

fn check_settings(server: &mut Server, values: &[String]) {
    for (at, value) in values.iter().enumerate() {
        assert_eq!(&server.run(&format!("SHOW config.v{at}")).unwrap()[0].value, value);
    }
    // A startup packet holds 10,000 bytes.
    let value = String::from_iter(values.concat().chars().take(1500));
    let options = quote::conninfo_value(&format!("-c startup.v={}", quote::option_value(&value)));
    assert_eq!(server.psql(&format!("options={options}"), "SHOW startup.v"), value + "\n");
}
