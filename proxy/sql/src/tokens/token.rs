//! One token, with its place and its value.

use super::{escapes, scan};

/// PostgreSQL truncates names to this length.
const MAX_NAME_BYTES: usize = 63;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SqlTokenKind {
    /// A keyword, or a name without quotes.
    Word,
    QuotedName,
    /// A string constant in any quotes, with its prefix, its continuations and its `UESCAPE` clause.
    String,
    /// A digit with the digits and letters after it, as in `0xff`. A point or a sign is a symbol.
    Number,
    /// A parameter such as `$1`.
    Parameter,
    /// One character of an operator or of punctuation.
    Symbol,
    Comment,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Escaping {
    /// The token has dollar quotes, or none.
    Verbatim,
    /// Only quotes are escaped, by doubling.
    Plain,
    Backslash,
    /// The token begins with `U&`, and this character escapes.
    Unicode(u8),
    /// The token is `B'…'` or `X'…'`.
    Bits,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SqlToken<'a> {
    pub kind: SqlTokenKind,
    /// The whole token as it is written.
    pub raw: &'a [u8],
    /// The token without its prefix and its outer quotes. Nothing in it is decoded.
    pub inner: &'a [u8],
    /// The token's offset in the text, in bytes.
    pub at: usize,
    /// False if the text ends inside quotes or a block comment.
    pub is_closed: bool,
    pub(super) escaping: Escaping,
}

impl<'a> SqlToken<'a> {
    pub fn end(&self) -> usize {
        self.at + self.raw.len()
    }

    /// Whether the token is one of these keywords or symbols, which `|` separates.
    pub fn is(&self, words: &str) -> bool {
        words.as_bytes().split(|byte| *byte == b'|').any(|word| self.raw.eq_ignore_ascii_case(word))
    }

    /// Whether the token is a word or a quoted name.
    pub fn is_name(&self) -> bool {
        matches!(self.kind, SqlTokenKind::Word | SqlTokenKind::QuotedName)
    }

    pub fn is_string(&self) -> bool {
        self.kind == SqlTokenKind::String
    }

    /// Whether the token is a character string without escapes, apart from doubled quotes.
    pub fn is_plain_string(&self) -> bool {
        self.is_string()
            && match self.escaping {
                Escaping::Verbatim | Escaping::Plain => true,
                Escaping::Backslash => !self.inner.contains(&b'\\'),
                Escaping::Unicode(escape) => !self.inner.contains(&escape),
                Escaping::Bits => false,
            }
    }

    /// Whether a quote in this string follows a backslash that was not read as an escape. With
    /// `standard_conforming_strings = off` the string may end elsewhere.
    pub fn has_ambiguous_end(&self) -> bool {
        self.is_string()
            && !matches!(self.escaping, Escaping::Verbatim | Escaping::Backslash)
            && self.raw.windows(2).any(|two| two == br"\'")
    }

    /// Returns the `$tag$` of a string in dollar quotes.
    pub fn dollar_tag(&self) -> Option<&'a [u8]> {
        scan::dollar_tag(self.raw)
    }

    /// Returns the text between each pair of quotes, as it is written. Only a continued string has several.
    pub fn parts(self) -> impl Iterator<Item = &'a [u8]> {
        let mut rest = Some(self.inner);
        std::iter::from_fn(move || {
            let body = rest?;
            let length = match self.escaping {
                Escaping::Verbatim => body.len(),
                other => scan::part_length(body, self.quote(), other == Escaping::Backslash),
            };
            rest = scan::continuation_length(&body[length..]).map(|gap| &body[length + gap..]);
            Some(&body[..length])
        })
    }

    /// Decodes a string or a quoted name, and folds a word to lower case. Unicode escapes become UTF-8. Returns `None`
    /// if such an escape is invalid.
    pub fn value(&self) -> Option<Vec<u8>> {
        if self.kind == SqlTokenKind::Word {
            return Some(self.raw.to_ascii_lowercase());
        }
        if self.escaping == Escaping::Verbatim {
            return Some(self.inner.to_vec());
        }
        let mut value = Vec::with_capacity(self.inner.len());
        for part in self.parts() {
            escapes::decode_part(part, self.quote(), self.escaping == Escaping::Backslash, &mut value)?;
        }
        match self.escaping {
            Escaping::Unicode(escape) => escapes::decode_unicode(&value, escape),
            _ => Some(value),
        }
    }

    /// Returns the [value](Self::value) as text, with invalid UTF-8 replaced.
    pub fn text(&self) -> Option<String> {
        Some(String::from_utf8_lossy(&self.value()?).into_owned())
    }

    /// Returns a name as PostgreSQL stores it.
    pub fn name(&self) -> Option<String> {
        let name = self.is_name().then(|| self.text())??;
        (0..=MAX_NAME_BYTES).rev().find_map(|end| name.get(..end)).map(str::to_owned)
    }

    fn quote(&self) -> u8 {
        if self.is_string() { b'\'' } else { b'"' }
    }
}
