//! A text's effects do not depend on how it is fragmented, and preceding text cannot hide a statement's
//! effects. The target also checks [`super::tokens`].

use super::Dice;
use crate::sql::{Catalog, Effects, StreamingAnalyser, analyse};
use std::sync::Arc;

const WORDS: [&str; 64] = [
    "select",
    "set",
    "local",
    "a.b",
    "=",
    "set_config",
    "('a.b', 'x', true)",
    "($1, $2, false)",
    "listen x",
    ";",
    "'",
    "\\",
    "''",
    "e'",
    "u&'",
    "u&\"",
    "\"",
    "x'",
    "$$",
    "$a$",
    "$",
    "$1",
    "--",
    "\n",
    "/*",
    "*/",
    "(",
    ")",
    ",",
    "||",
    "do",
    "begin",
    "end",
    "execute",
    "format(",
    "%I",
    "%s",
    "insert into",
    "update",
    "temp",
    "create table",
    "case",
    "then",
    "loop",
    "nextval",
    "é",
    "1e5",
    ":=",
    "::text",
    "language plpgsql",
    "prepare transaction",
    "declare",
    "<<",
    ">>",
    "#",
    "reset all",
    "explain analyze",
    "atomic",
    "from",
    "quote_ident(a)",
    "with hold",
    "discard all",
    ".",
    "\u{fe}",
];

pub fn check(input: &[u8]) {
    let half = input.len() / 2;
    let mut text = Vec::new();
    for byte in &input[..half] {
        text.extend_from_slice(WORDS[usize::from(byte & 63)].as_bytes());
        if byte & 64 != 0 {
            text.push(b' ');
        }
        if byte & 128 != 0 {
            text.push(*byte);
        }
    }
    let catalog = Arc::new(Catalog::default());
    let whole = analyse(&text, Some(&catalog));
    let mut dice = Dice(&input[half..]);
    let (mut reader, mut rest) = (StreamingAnalyser::new(Some(Arc::clone(&catalog))), &text[..]);
    while !rest.is_empty() {
        let (piece, more) = rest.split_at(dice.piece(rest.len()));
        reader.feed(piece);
        rest = more;
    }
    assert_eq!(reader.finish(), whole, "{:?}", String::from_utf8_lossy(&text));

    for text in [&text[..], input] {
        let mut dice = Dice(input);
        super::tokens::check(text, &mut |most| dice.piece(most));
    }

    let mut behind = b"select 'x' /* ; */; listen x; ".to_vec();
    behind.extend_from_slice(&text);
    assert!(analyse(&behind, Some(&catalog)).effects.has(Effects::LISTEN));
}
