//! Fields of the client's Parse and Bind messages.

use super::header::c_string;

/// The statement's name in the body of a Parse message.
pub fn statement_name(body: &[u8]) -> &[u8] {
    c_string(body).map_or(body, |(name, _)| name)
}

/// The statement that a Bind or Describe with this body uses.
pub fn used_statement(tag: u8, body: &[u8]) -> Option<&[u8]> {
    let rest = match tag {
        b'B' => c_string(body)?.1,
        b'D' => body.strip_prefix(b"S")?,
        _ => return None,
    };
    c_string(rest).map(|(name, _)| name)
}

/// Whether a Bind with this body has neither a binary parameter nor a binary result.
pub fn is_all_text(body: &[u8]) -> bool {
    /// What follows a list of formats, if all are text.
    fn after_text_formats(rest: &[u8]) -> Option<&[u8]> {
        let (count, rest) = rest.split_first_chunk::<2>()?;
        let (formats, rest) = rest.split_at_checked(2 * usize::from(u16::from_be_bytes(*count)))?;
        formats.iter().all(|byte| *byte == 0).then_some(rest)
    }
    let end = || {
        let (_, rest) = c_string(c_string(body)?.1)?;
        let (count, mut rest) = after_text_formats(rest)?.split_first_chunk::<2>()?;
        for _ in 0..u16::from_be_bytes(*count) {
            let (length, tail) = rest.split_first_chunk::<4>()?;
            rest = tail.get(usize::try_from(i32::from_be_bytes(*length)).unwrap_or(0)..)?;
        }
        after_text_formats(rest)
    };
    end().is_some()
}

/// How many parameters a Bind message has.
pub fn bound_count(values: &[u8]) -> u16 {
    let formats = values.first_chunk::<2>().map_or(0, |bytes| usize::from(u16::from_be_bytes(*bytes)));
    let count = values.get(2 + 2 * formats..).and_then(|rest| rest.first_chunk::<2>());
    count.map_or(0, |count| u16::from_be_bytes(*count))
}

/// A parameter's value; `rest` is the Bind body after the statement name. None: NULL or truncated.
pub fn bound_value(mut rest: &[u8], wanted: u16) -> Option<&[u8]> {
    let mut number = || {
        let (bytes, tail) = rest.split_first_chunk::<2>()?;
        rest = tail;
        Some(usize::from(u16::from_be_bytes(*bytes)))
    };
    let formats = number()?;
    rest = rest.get(2 * formats..)?;
    let (count, mut rest) = rest.split_first_chunk::<2>()?;
    if wanted >= u16::from_be_bytes(*count) {
        return None;
    }
    for at in 0..=wanted {
        let (length, tail) = rest.split_first_chunk::<4>()?;
        let length = usize::try_from(i32::from_be_bytes(*length));
        if at == wanted {
            return tail.get(..length.ok()?);
        }
        rest = tail.get(length.unwrap_or(0)..)?;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_found_among_the_others() {
        // Two formats; three values, the first NULL.
        let body =
            [&[0, 2, 0, 0, 0, 1, 0, 3][..], &[255; 4], &[0, 0, 0, 2], b"ab", &[0, 0, 0, 1], b"c"].concat();
        assert_eq!(bound_value(&body, 0), None);
        assert_eq!(bound_value(&body, 1), Some(&b"ab"[..]));
        assert_eq!(bound_value(&body, 2), Some(&b"c"[..]));
        assert_eq!(bound_value(&body, 3), None);
        assert_eq!(bound_value(&body[..12], 1), None);
    }

    #[test]
    fn binary_parameters_and_results_are_noticed() {
        let bind = |parameters: &[u8], results: &[u8]| {
            [b"p\0s\0", parameters, &[0, 2], &[255; 4], &[0, 0, 0, 1, 1], results].concat()
        };
        assert_eq!(used_statement(b'B', &bind(&[0, 0], &[0, 0])), Some(&b"s"[..]));
        assert!(is_all_text(&bind(&[0, 0], &[0, 1, 0, 0])));
        assert!(!is_all_text(&bind(&[0, 2, 0, 0, 0, 1], &[0, 0])));
        assert!(!is_all_text(&bind(&[0, 0], &[0, 1, 0, 1])));
    }
}
