//! A streamed text gets at least the flags of the whole text, so a large statement cannot hide anything.

use super::Dice;
use crate::sql::guard::{self, StreamedText, TextFlags};

/// The guard's keywords and their delimiters.
const WORDS: [&str; 34] = [
    "synchronous_commit",
    "set_config",
    "commit",
    "rollback",
    "abort",
    "prepare",
    "end",
    "temp",
    "temporary",
    "pg_advisory_lock",
    "pg_advisory_unlock",
    "with hold",
    "client_min_messages",
    "u&\"a\\005fb\"",
    "transaction",
    "set",
    "set local",
    "begin",
    "select",
    "create",
    "table",
    "error",
    "warning",
    "'",
    "\"",
    ";",
    "=",
    "(",
    ")",
    ",",
    "--",
    "/*",
    "*/",
    "$$",
];

const ALL: [TextFlags; 2] = [TextFlags::SYNCHRONOUS_COMMIT, TextFlags::MAY_COMMIT];

pub fn check(input: &[u8]) {
    let half = input.len() / 2;
    let mut text = Vec::new();
    for byte in &input[..half] {
        let word = WORDS[usize::from(*byte) % WORDS.len()];
        let upper = byte & 0x80 != 0;
        text.extend(word.bytes().map(|b| if upper { b.to_ascii_uppercase() } else { b }));
        text.push(if byte & 0x40 != 0 { b'\n' } else { b' ' });
    }
    let whole = guard::read(&text);
    // The full check must not panic, or find anything that the prefilter missed.
    if guard::refuses(&text) {
        assert!(whole.has(TextFlags::SYNCHRONOUS_COMMIT));
    }
    let mut dice = Dice(&input[half..]);
    let (mut streamed, mut rest, mut marks) = (StreamedText::default(), &text[..], Vec::new());
    while !rest.is_empty() {
        let (part, more) = rest.split_at(dice.piece(rest.len()));
        marks.push(streamed.read(part));
        rest = more;
    }
    for (i, mark) in ALL.into_iter().enumerate() {
        let found = marks.iter().any(|part| part.has(mark));
        assert!(found || !whole.has(mark), "mark {i} of {:?}", String::from_utf8_lossy(&text));
    }
}
