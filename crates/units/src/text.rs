//! Decodes text files as editors and spreadsheets save them.

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {cause}")]
pub struct LineFault {
    pub line: usize,
    pub cause: String,
}

impl LineFault {
    /// At the end of `before`.
    pub fn after(before: &str, cause: impl Into<String>) -> LineFault {
        LineFault { line: before.matches('\n').count() + 1, cause: cause.into() }
    }
}

/// Returns the runs of letters and digits in the text.
pub(crate) fn lower_case_words(text: &str) -> Vec<String> {
    text.split(|c: char| !c.is_alphanumeric())
        .filter(|word| !word.is_empty())
        .map(str::to_lowercase)
        .collect()
}

fn with_plain_lines(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

fn of_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, LineFault> {
    let ((pairs, rest), mut text) = (bytes.as_chunks::<2>(), String::new());
    let broken = |text: &str| {
        LineFault::after(&with_plain_lines(text), "its UTF-16 is broken\nhint: save it again as UTF-8")
    };
    for character in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
        text.push(character.map_err(|_| broken(&text))?);
    }
    if rest.is_empty() { Ok(text) } else { Err(broken(&text)) }
}

/// UTF-8 or UTF-16, with or without a byte order mark. Every line of the result ends in a line feed alone.
pub fn decode(bytes: &[u8]) -> Result<String, LineFault> {
    let fault = |cause: &str| Err(LineFault::after("", cause));
    let text = match bytes {
        [b'P', b'K', 3, 4, ..] | [0xd0, 0xcf, 0x11, 0xe0, ..] => {
            return fault("this is a workbook\nhint: save it as CSV UTF-8");
        }
        [0xff, 0xfe, ..] | [1..=255, 0, ..] => of_utf16(bytes, u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, 1..=255, ..] => of_utf16(bytes, u16::from_be_bytes)?,
        _ => String::from_utf8(bytes.to_vec()).map_err(|error| {
            let before = String::from_utf8_lossy(&bytes[..error.utf8_error().valid_up_to()]);
            LineFault::after(
                &with_plain_lines(&before),
                "it is not UTF-8, but perhaps Windows-1252\nhint: save it as UTF-8",
            )
        })?,
    };
    // DOS ends a file with Ctrl-Z.
    let text = with_plain_lines(text.trim_start_matches('\u{feff}').trim_end_matches('\u{1a}'));
    match text.find('\0') {
        Some(at) => {
            Err(LineFault::after(&text[..at], "it has a zero byte, so it is no text\nhint: save it as UTF-8"))
        }
        None => Ok(text),
    }
}
