//! Decodes the escapes in strings and quoted names (PostgreSQL documentation, "Lexical Structure").

/// Appends the value of the text between two quotes.
pub(super) fn decode_part(
    mut rest: &[u8],
    quote: u8,
    backslash_escapes: bool,
    out: &mut Vec<u8>,
) -> Option<()> {
    while let Some(&byte) = rest.first() {
        if backslash_escapes && byte == b'\\' {
            decode_backslash(&mut rest, out)?;
        } else {
            out.push(byte);
            rest = rest.get(1 + usize::from(byte == quote)..)?;
        }
    }
    Some(())
}

fn decode_backslash(rest: &mut &[u8], out: &mut Vec<u8>) -> Option<()> {
    let text = *rest;
    let letter = *text.get(1)?;
    if matches!(letter, b'u' | b'U') {
        return push_character(out, || take_code(rest, br"\u", 4).or_else(|| take_code(rest, br"\U", 8)));
    }
    let octal = (1..=3).rev().find_map(|digits| take_number(rest, br"\", digits, 8));
    if let Some(number) = octal.or_else(|| (1..=2).rev().find_map(|digits| take_code(rest, br"\x", digits))) {
        // PostgreSQL drops the ninth bit of an octal escape too.
        out.push(number as u8);
        return Some(());
    }
    out.push(match letter {
        b'b' => 0x08,
        b'f' => 0x0c,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        // Before PostgreSQL 17 this escape is the letter v.
        b'v' => 0x0b,
        other => other,
    });
    *rest = &text[2..];
    Some(())
}

/// Decodes the escapes of `U&'…'` and `U&"…"`.
pub(super) fn decode_unicode(mut rest: &[u8], escape: u8) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(rest.len());
    while let Some(&byte) = rest.first() {
        if byte == escape && rest.get(1) != Some(&escape) {
            push_character(&mut out, || {
                take_code(&mut rest, &[escape], 4).or_else(|| take_code(&mut rest, &[escape, b'+'], 6))
            })?;
        } else {
            out.push(byte);
            rest = &rest[1 + usize::from(byte == escape)..];
        }
    }
    Some(out)
}

/// Appends one character, which takes two codes if they are a surrogate pair.
fn push_character(out: &mut Vec<u8>, mut next_code: impl FnMut() -> Option<u32>) -> Option<()> {
    let first = next_code().filter(|code| *code != 0)?;
    let character = char::from_u32(first).or_else(|| {
        let pair = [u16::try_from(first).ok()?, u16::try_from(next_code()?).ok()?];
        char::decode_utf16(pair).next()?.ok()
    })?;
    out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    Some(())
}

fn take_code(rest: &mut &[u8], prefix: &[u8], digits: usize) -> Option<u32> {
    take_number(rest, prefix, digits, 16)
}

/// Consumes the prefix and exactly that many digits, or nothing.
fn take_number(rest: &mut &[u8], prefix: &[u8], digits: usize, radix: u32) -> Option<u32> {
    let (written, after) = rest.strip_prefix(prefix)?.split_at_checked(digits)?;
    let number = written
        .iter()
        .try_fold(0_u32, |sum, digit| Some(sum * radix + char::from(*digit).to_digit(radix)?))?;
    *rest = after;
    Some(number)
}
