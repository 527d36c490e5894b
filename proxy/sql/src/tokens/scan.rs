//! Finds where the token or the gap at the start of a text ends.

/// White space includes the zero that ends a text in the protocol, and the vertical tab, which is a syntax error
/// before PostgreSQL 17.
#[inline]
pub fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r' | 0)
}

/// Whether the byte can continue a keyword or a name without quotes.
#[inline]
pub fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..)
}

/// Removes leading white space, but no comment.
#[inline]
pub fn trim_start(text: &[u8]) -> &[u8] {
    &text[run_length(text, is_space)..]
}

#[inline]
pub(super) fn run_length(text: &[u8], belongs: impl Fn(u8) -> bool) -> usize {
    text.iter().position(|byte| !belongs(*byte)).unwrap_or(text.len())
}

pub(super) fn alphanumeric_length(text: &[u8]) -> usize {
    run_length(text, |byte| is_word_byte(byte) && byte != b'$')
}

pub(super) fn line_length(text: &[u8]) -> usize {
    run_length(text, |byte| !matches!(byte, b'\n' | b'\r'))
}

/// Block comments nest. Returns `None` if the comment is not closed.
pub(super) fn block_comment_length(text: &[u8]) -> Option<usize> {
    let mut depth = 1_usize;
    let mut at = 2;
    while depth > 0 {
        match text.get(at..at + 2)? {
            b"/*" => depth += 1,
            b"*/" => depth -= 1,
            _ => {
                at += 1;
                continue;
            }
        }
        at += 2;
    }
    Some(at)
}

/// Counts the bytes before the closing quote, or all if there is none. `body` follows the opening quote.
pub(super) fn part_length(body: &[u8], quote: u8, backslash_escapes: bool) -> usize {
    let mut at = 0;
    while let Some(&byte) = body.get(at) {
        if byte == quote && body.get(at + 1) != Some(&quote) {
            return at;
        }
        at += if byte == quote || backslash_escapes && byte == b'\\' { 2 } else { 1 };
    }
    body.len()
}

/// A string continues after white space with a line break, which may have line comments. `text` begins with the
/// closing quote, and the length includes both quotes.
pub(super) fn continuation_length(text: &[u8]) -> Option<usize> {
    let mut has_line_break = false;
    let mut at = 1;
    loop {
        match text.get(at..)? {
            [b'\'', ..] if has_line_break => return Some(at + 1),
            comment @ [b'-', b'-', ..] => at += line_length(comment),
            [byte, ..] if is_space(*byte) => {
                has_line_break |= matches!(byte, b'\n' | b'\r');
                at += 1;
            }
            _ => return None,
        }
    }
}

/// Returns `$tag$`.
pub(super) fn dollar_tag(text: &[u8]) -> Option<&[u8]> {
    let last = 1 + alphanumeric_length(text.strip_prefix(b"$")?);
    text.get(..=last).filter(|tag| tag.ends_with(b"$"))
}

pub(super) fn first_char(text: &[u8]) -> Option<char> {
    text[..text.len().min(4)].utf8_chunks().next()?.valid().chars().next()
}

pub(super) fn unicode_space_length(text: &[u8]) -> usize {
    let mut at = 0;
    while let Some(space) = first_char(&text[at..]).filter(|letter| letter.is_whitespace()) {
        at += space.len_utf8();
    }
    at
}

/// Names of servers and databases may contain `-`, which is no operator in the admin language.
pub(super) fn admin_word_length(text: &[u8]) -> usize {
    let is_letter = |letter: char| letter.is_alphanumeric() || letter == '_';
    let mut at = 0;
    while let Some(letter) = first_char(&text[at..]) {
        let joins = letter == '-' && first_char(&text[at + 1..]).is_some_and(is_letter);
        if !(is_letter(letter) || letter == '$' || joins) {
            break;
        }
        at += letter.len_utf8();
    }
    at
}
