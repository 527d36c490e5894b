//! A minimal lexer that separates words from literals and comments. It runs only on texts that passed the
//! prefilter.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuardToken<'a> {
    /// A bare or quoted identifier, or a keyword.
    Word(&'a [u8]),
    /// A string or dollar-quoted literal, without its quotes.
    Literal(&'a [u8]),
    /// A string literal with escapes, which is not decoded.
    Escaped,
    Semicolon,
    Other(u8),
}

/// Skips comments and whitespace. An unterminated token extends to the end.
pub struct GuardTokens<'a>(&'a [u8]);

fn is_word_start(b: u8) -> bool {
    b.is_ascii_alphabetic() || b == b'_' || b >= 0x80
}

fn is_word(b: u8) -> bool {
    is_word_start(b) || b.is_ascii_digit() || b == b'$'
}

fn find(haystack: &[u8], needle: &[u8]) -> Option<usize> {
    haystack.windows(needle.len()).position(|w| w == needle)
}

impl<'a> GuardTokens<'a> {
    pub fn of(text: &'a [u8]) -> GuardTokens<'a> {
        GuardTokens(text)
    }

    pub fn rest(&self) -> &'a [u8] {
        self.0
    }

    /// How many bytes are left.
    pub fn left(&self) -> usize {
        self.0.len()
    }

    /// Skips whitespace and comments.
    pub fn skip_space(&mut self) {
        loop {
            match self.0 {
                [b, ..] if b.is_ascii_whitespace() => drop(self.take(1)),
                [b'-', b'-', ..] => self.skip_line_comment(),
                [b'/', b'*', ..] => self.skip_block_comment(),
                _ => return,
            }
        }
    }

    fn skip_line_comment(&mut self) {
        let length = self.0.iter().position(|b| matches!(b, b'\n' | b'\r')).unwrap_or(self.0.len());
        self.take(length);
    }

    fn take(&mut self, bytes: usize) -> &'a [u8] {
        let (head, tail) = self.0.split_at(bytes.min(self.0.len()));
        self.0 = tail;
        head
    }

    fn skip_block_comment(&mut self) {
        let mut depth = 0usize;
        while !self.0.is_empty() {
            if self.0.starts_with(b"/*") {
                depth += 1;
                self.take(2);
            } else if self.0.starts_with(b"*/") {
                depth -= 1;
                self.take(2);
                if depth == 0 {
                    return;
                }
            } else {
                self.take(1);
            }
        }
    }

    /// The text between quotes. A doubled quote, or with `escapes` a backslashed one, does not end it.
    fn quoted(&mut self, quote: u8, escapes: bool) -> &'a [u8] {
        let mut at = 1;
        while at < self.0.len() {
            match self.0[at] {
                b'\\' if escapes => at += 2,
                b if b == quote && self.0.get(at + 1) == Some(&quote) => at += 2,
                b if b == quote => break,
                _ => at += 1,
            }
        }
        let whole = self.take(at + 1);
        &whole[1..at.min(whole.len())]
    }

    fn dollar_quoted(&mut self) -> Option<&'a [u8]> {
        let end = self.0[1..].iter().position(|b| *b == b'$')? + 2;
        let tag = &self.0[..end];
        let inner = &tag[1..tag.len() - 1];
        if inner.iter().any(|b| !is_word(*b)) || inner.first().is_some_and(u8::is_ascii_digit) {
            return None;
        }
        self.take(end);
        let length = find(self.0, tag).unwrap_or(self.0.len());
        let body = self.take(length);
        self.take(end);
        Some(body)
    }
}

impl<'a> Iterator for GuardTokens<'a> {
    type Item = GuardToken<'a>;

    fn next(&mut self) -> Option<GuardToken<'a>> {
        self.skip_space();
        let first = *self.0.first()?;
        let second = self.0.get(1).copied().unwrap_or(0);
        match first {
            b';' => {
                self.take(1);
                Some(GuardToken::Semicolon)
            }
            b'\'' => Some(GuardToken::Literal(self.quoted(b'\'', false))),
            b'e' | b'E' if second == b'\'' => {
                self.take(1);
                let text = self.quoted(b'\'', true);
                Some(if text.contains(&b'\\') { GuardToken::Escaped } else { GuardToken::Literal(text) })
            }
            b'"' => Some(GuardToken::Word(self.quoted(b'"', false))),
            b'$' => {
                if let Some(body) = self.dollar_quoted() {
                    return Some(GuardToken::Literal(body));
                }
                self.take(1);
                Some(GuardToken::Other(b'$'))
            }
            b if is_word_start(b) => {
                let length = self.0.iter().position(|b| !is_word(*b)).unwrap_or(self.0.len());
                Some(GuardToken::Word(self.take(length)))
            }
            other => {
                self.take(1);
                Some(GuardToken::Other(other))
            }
        }
    }
}

/// Whether this `client_min_messages` hides warnings. Unknown values count as hiding.
pub fn hides_warnings(value: &[u8]) -> bool {
    let harmless: [&[u8]; 10] = [
        b"debug", b"debug1", b"debug2", b"debug3", b"debug4", b"debug5", b"log", b"info", b"notice",
        b"warning",
    ];
    !harmless.iter().any(|h| value.eq_ignore_ascii_case(h)) && !value.eq_ignore_ascii_case(b"default")
}

/// Whether the text contains `wanted` as a whole word.
pub fn mentions_word(text: &[u8], wanted: &[u8]) -> bool {
    text.split(|b| !is_word(*b)).any(|w| w.eq_ignore_ascii_case(wanted))
}

/// Whether a statement of the text begins with that word.
pub fn may_begin_statement(text: &[u8], wanted: &[u8]) -> bool {
    let mut at_start = true;
    for token in GuardTokens(text) {
        match token {
            GuardToken::Semicolon => at_start = true,
            GuardToken::Word(word) if at_start && word.eq_ignore_ascii_case(wanted) => return true,
            _ => at_start = false,
        }
    }
    false
}

/// Whether something follows the first statement.
pub fn has_several_statements(text: &[u8]) -> bool {
    let mut ended = false;
    for token in GuardTokens(text) {
        match token {
            GuardToken::Semicolon => ended = true,
            _ if ended => return true,
            _ => {}
        }
    }
    false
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
    for token in GuardTokens(text).chain([GuardToken::Semicolon]) {
        match token {
            GuardToken::Semicolon => {
                left = leaves(&words).unwrap_or(left);
                words.clear();
                reads = true;
            }
            // The END of a function body does not end a block.
            GuardToken::Word(word)
                if word.eq_ignore_ascii_case(b"atomic") && before.eq_ignore_ascii_case(b"begin") =>
            {
                return false;
            }
            GuardToken::Word(word) => {
                before = word;
                if reads && words.len() < END_WORDS {
                    words.push(word);
                }
            }
            // Without standard_conforming_strings the literal would continue.
            GuardToken::Literal(text) if text.ends_with(b"\\") => return false,
            _ => reads = false,
        }
    }
    left
}
