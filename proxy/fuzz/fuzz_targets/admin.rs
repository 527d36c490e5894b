#![no_main]

// The crate of the admin port would take minutes to compile with counters.
#[path = "../../../crates/admin/src/language/lexer.rs"]
#[allow(dead_code)]
mod lexer;

use lexer::AdminToken;

// A statement and its parameters, separated by NUL.
libfuzzer_sys::fuzz_target!(|input: &str| {
    let mut parts = input.split('\0');
    let Ok(lexemes) = lexer::lex(parts.next().unwrap_or_default()) else { return };
    let values = Vec::from_iter(parts.map(|part| AdminToken::Text(part.to_owned())));
    let Ok(bound) = lexer::bind(lexemes.clone(), &values) else { return };
    let (parameters, others): (Vec<_>, Vec<_>) = bound.iter().partition(|lexeme| lexeme.is_bound);
    assert_eq!(2 * parameters.len() + others.len(), lexemes.len());
    assert!(parameters.iter().all(|lexeme| values.contains(&lexeme.token) && lexeme.raw.is_empty()));
    assert!(others.iter().all(|lexeme| lexemes.contains(lexeme)));
});
