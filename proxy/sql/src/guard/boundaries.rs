//! Finds where statements begin and transaction blocks end. It runs only on texts that passed the prefilter.

use crate::tokens::{SqlTokenKind, tokenize};

/// Whether a statement of the text begins with that word.
pub fn may_begin_statement(text: &[u8], wanted: &[u8]) -> bool {
    let mut at_start = true;
    tokenize(text).any(|token| {
        let is_first = std::mem::replace(&mut at_start, token.is(";"));
        is_first && token.is_name() && token.inner.eq_ignore_ascii_case(wanted)
    })
}

/// Whether something follows the first statement.
pub fn has_several_statements(text: &[u8]) -> bool {
    tokenize(text).skip_while(|token| !token.is(";")).any(|token| !token.is(";"))
}

/// Leading words needed to classify a transaction control statement.
const END_WORDS: usize = 5;

/// True if a statement with these first words leaves the block, false if it opens one, None if neither.
fn leaves(words: &[&[u8]]) -> Option<bool> {
    let is =
        |at: usize, wanted: &str| words.get(at).is_some_and(|w| w.eq_ignore_ascii_case(wanted.as_bytes()));
    let first = |wanted: &[&str]| wanted.iter().any(|word| is(0, word));
    if first(&["begin"]) || first(&["start"]) && is(1, "transaction") {
        return Some(false);
    }
    if first(&["prepare"]) {
        return is(1, "transaction").then_some(true);
    }
    if !first(&["commit", "end", "abort", "rollback"]) || is(1, "prepared") {
        return None;
    }
    let behind = 1 + usize::from(is(1, "work") || is(1, "transaction"));
    // With AND CHAIN another block follows; ROLLBACK TO stays in this one.
    (!is(behind, "to")).then(|| !(is(behind, "and") && is(behind + 1, "chain")))
}

/// Whether the client expects to be outside a transaction block after this text. False if unsure.
pub fn leaves_block(text: &[u8]) -> bool {
    let mut left = false;
    let mut words = Vec::with_capacity(END_WORDS);
    let mut reads = true;
    let mut before = &b""[..];
    for token in tokenize(text) {
        match token.kind {
            _ if token.is(";") => {
                left = leaves(&words).unwrap_or(left);
                words.clear();
                reads = true;
            }
            // The END of a function body does not end a block.
            _ if token.is("atomic") && before.eq_ignore_ascii_case(b"begin") => return false,
            SqlTokenKind::Word | SqlTokenKind::QuotedName => {
                before = token.inner;
                if reads && words.len() < END_WORDS {
                    words.push(token.inner);
                }
            }
            _ if token.has_ambiguous_end() => return false,
            _ => reads = false,
        }
    }
    leaves(&words).unwrap_or(left)
}
