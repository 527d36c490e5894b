//! Finds what a statement's text may do to its transaction, and whether it explicitly disables the quorum
//! wait.
//!
//! The scan takes one pass and is conservative: a request that might commit counts as one that does. The rest
//! of this crate derives other effects with the help of the catalog.

mod boundaries;
mod prefilter;
mod quorum;
pub use boundaries::may_begin_statement;
pub(crate) use quorum::keeping_quorum;

use crate::tokens::all_words;
use aho_corasick::{AhoCorasick, AhoCorasickKind};
use std::sync::LazyLock;

/// A pattern's index is its bit in [`TextFlags`].
const PATTERNS: [&str; 11] = [
    "synchronous_commit",
    "commit",
    "rollback",
    "abort",
    "prepare",
    "end",
    "set_config",
    "pg_database",
    "_backend",
    "^pg_",
    "authorization",
];
/// Overlap between the parts of a streamed text: the longest pattern minus one.
const OVERLAP_BYTES: usize = 17;

/// Longer texts are not tokenized; any `end` in them counts as a commit.
const MAX_EXAMINED_BYTES: usize = 16 * 1024;

static SCANNER: LazyLock<Option<AhoCorasick>> = LazyLock::new(|| {
    AhoCorasick::builder()
        .ascii_case_insensitive(true)
        .kind(Some(AhoCorasickKind::DFA))
        .match_kind(aho_corasick::MatchKind::LeftmostLongest)
        .build(PATTERNS)
        .ok()
});

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TextFlags(u32);

impl TextFlags {
    pub const SYNCHRONOUS_COMMIT: TextFlags = TextFlags(1);
    const COMMIT: TextFlags = TextFlags(1 << 1);
    const ROLLBACK: TextFlags = TextFlags(1 << 2);
    const ABORT: TextFlags = TextFlags(1 << 3);
    const PREPARE: TextFlags = TextFlags(1 << 4);
    const END: TextFlags = TextFlags(1 << 5);
    pub const SET_CONFIG: TextFlags = TextFlags(1 << 6);
    /// Any of the patterns for which a text may be [rewritten](crate::server::rewrite()), however it begins.
    pub const CONCERNS_SERVER: TextFlags = TextFlags(1 | 0b1111 << 7);
    /// Derived: the text may commit a transaction.
    pub const MAY_COMMIT: TextFlags = TextFlags(1 << 16);
    /// Derived: text follows a semicolon. Harmless by itself.
    pub const SEVERAL: TextFlags = TextFlags(1 << 17);
    /// Derived: see [`TextFlags::leaves_block`].
    const LEAVES_BLOCK: TextFlags = TextFlags(1 << 18);

    pub fn has(self, mark: TextFlags) -> bool {
        self.0 & mark.0 != 0
    }

    /// Whether the text needs a closer look.
    pub fn any(self) -> bool {
        self.0 & !TextFlags::SEVERAL.0 != 0
    }

    /// The text may end a transaction block, one way or the other.
    pub fn may_end_block(self) -> bool {
        [TextFlags::MAY_COMMIT, TextFlags::ROLLBACK, TextFlags::ABORT].iter().any(|mark| self.has(*mark))
    }

    /// The text is certainly meant to end the block. Unlike [`TextFlags::may_end_block`] this errs towards
    /// false: a client that wrongly believes its block ended would autocommit the remaining statements.
    pub fn leaves_block(self) -> bool {
        self.has(TextFlags::LEAVES_BLOCK)
    }

    fn add(&mut self, mark: TextFlags) {
        self.0 |= mark.0;
    }
}

/// The pattern flags and `SEVERAL`.
#[inline]
fn mentions(text: &[u8]) -> TextFlags {
    let left = prefilter::prefilter(text);
    let mut marks = if left.patterns { scan(text) } else { TextFlags::default() };
    if left.several {
        marks.add(TextFlags::SEVERAL);
    }
    marks
}

#[cold]
fn scan(text: &[u8]) -> TextFlags {
    let Some(scanner) = SCANNER.as_ref() else { return TextFlags(u32::MAX) };
    let mut marks = TextFlags::default();
    for found in scanner.find_iter(text) {
        marks.0 |= 1 << found.pattern().as_u32();
    }
    marks
}

/// Reads the text of a Query or Parse message.
#[inline]
pub fn read(text: &[u8]) -> TextFlags {
    let mut marks = mentions(text);
    if marks.any() {
        conclude(text, &mut marks);
    }
    marks
}

#[cold]
fn conclude(text: &[u8], marks: &mut TextFlags) {
    if may_commit(text, *marks) {
        marks.add(TextFlags::MAY_COMMIT);
    }
    if marks.may_end_block() && text.len() <= MAX_EXAMINED_BYTES && boundaries::leaves_block(text) {
        marks.add(TextFlags::LEAVES_BLOCK);
    }
}

/// Whether the text, sent inside a transaction block, may commit it, or end it and commit something after it.
fn may_commit(text: &[u8], marks: TextFlags) -> bool {
    marks.has(TextFlags::COMMIT)
        || (marks.has(TextFlags::ROLLBACK) || marks.has(TextFlags::ABORT))
            && boundaries::has_several_statements(text)
        || marks.has(TextFlags::PREPARE)
            && all_words(text).any(|word| word.eq_ignore_ascii_case(b"transaction"))
        || marks.has(TextFlags::END)
            && (text.len() > MAX_EXAMINED_BYTES || boundaries::may_begin_statement(text, b"end"))
}

/// Whether a statement is refused because it could set `synchronous_commit`.
pub fn refuses(text: &[u8]) -> bool {
    refuses_marked(text, read(text))
}

/// As [`refuses`], for a text already read.
pub fn refuses_marked(text: &[u8], marks: TextFlags) -> bool {
    marks.has(TextFlags::SYNCHRONOUS_COMMIT) && quorum::turns_off(text)
}

/// Whether a Bind weakens `synchronous_commit`. `names`: values used as setting names; `others`: the
/// remaining values.
pub fn refuses_values<'a>(names: &[&[u8]], others: impl IntoIterator<Item = &'a [u8]>) -> bool {
    let mut others = others.into_iter().peekable();
    names.iter().any(|name| name.eq_ignore_ascii_case(b"synchronous_commit"))
        && (others.peek().is_none() || !others.all(quorum::is_safe))
}

/// Whether a startup parameter weakens `synchronous_commit`, directly or in `options`.
pub fn weakens_by_parameter(name: &str, value: &str) -> bool {
    const NAME: &str = "synchronous_commit";
    if name.eq_ignore_ascii_case(NAME) {
        return !quorum::is_safe(value.as_bytes());
    }
    let options = value.replace('\\', "").replace('-', "_").to_ascii_lowercase();
    let weak = |behind: &str| {
        let value = behind.trim_start_matches('=').split_ascii_whitespace().next().unwrap_or_default();
        !quorum::is_safe(value.as_bytes())
    };
    name.eq_ignore_ascii_case("options") && options.split(NAME).skip(1).any(weak)
}

// Its name in release 0.8.
pub use weakens_by_parameter as refuses_parameter;

/// Whether startup parameters hide warnings from the client, and with them that of a cancelled commit.
pub fn hides_warnings(parameters: &[(String, String)]) -> bool {
    const NAME: &str = "client_min_messages";
    let names_it = |text: &str| text.replace('-', "_").to_ascii_lowercase().contains(NAME);
    parameters.iter().any(|(name, value)| {
        name.eq_ignore_ascii_case(NAME) && level_hides_warnings(value.as_bytes())
            || name.eq_ignore_ascii_case("options") && names_it(&value.replace('\\', ""))
    })
}

/// Whether this `client_min_messages` hides warnings. Unknown values count as hiding.
fn level_hides_warnings(value: &[u8]) -> bool {
    let harmless: [&[u8]; 10] = [
        b"debug", b"debug1", b"debug2", b"debug3", b"debug4", b"debug5", b"log", b"info", b"notice",
        b"warning",
    ];
    !harmless.iter().any(|h| value.eq_ignore_ascii_case(h)) && !value.eq_ignore_ascii_case(b"default")
}

/// Scans, part by part, a text that is too large to buffer.
#[derive(Debug, Default)]
pub struct StreamedText {
    tail: Vec<u8>,
}

impl StreamedText {
    pub fn read(&mut self, part: &[u8]) -> TextFlags {
        let mut marks = mentions(part);
        self.tail.extend_from_slice(&part[..part.len().min(OVERLAP_BYTES)]);
        marks.add(mentions(&self.tail));
        if part.len() >= OVERLAP_BYTES {
            self.tail.clear();
            self.tail.extend_from_slice(&part[part.len() - OVERLAP_BYTES..]);
        } else {
            let excess = self.tail.len().saturating_sub(OVERLAP_BYTES);
            self.tail.drain(..excess);
        }
        // Without the whole text, assume the worst.
        if marks.has(TextFlags::COMMIT)
            || marks.has(TextFlags::END)
            || marks.has(TextFlags::ROLLBACK)
            || marks.has(TextFlags::ABORT)
            || marks.has(TextFlags::PREPARE)
        {
            marks.add(TextFlags::MAY_COMMIT);
        }
        marks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_guarded() {
        assert!(refuses_parameter("synchronous_commit", "off"));
        assert!(refuses_parameter("options", "-c synchronous_commit=off"));
        assert!(refuses_parameter("options", "--synchronous-commit=off"));
        assert!(refuses_parameter("options", "-c synchronous\\_commit=off"));
        assert!(refuses_parameter("options", "-c synchronous_commit=on -c synchronous_commit=off"));
        assert!(!refuses_parameter("synchronous_commit", "on"));
        assert!(!refuses_parameter("options", "-c synchronous_commit=remote_apply"));
        assert!(!refuses_parameter("application_name", "synchronous_commit"));
        assert!(!refuses_parameter("options", "-c work_mem=1MB"));
    }

    #[test]
    fn statements_that_leave_a_block_are_recognised() {
        for text in [
            "commit",
            " /* x */ END;",
            "ROLLBACK work",
            "abort transaction and no chain",
            "prepare transaction 'x'",
            "update t set a = 1; commit; select 1",
        ] {
            assert!(read(text.as_bytes()).leaves_block(), "{text}");
        }
        for text in [
            "update jobs set aborted = true, committed_at = now()",
            "select 1 as commit",
            "rollback to savepoint s",
            "rollback work to s",
            "commit and chain",
            "commit; begin; insert into t values (1)",
            "rollback prepared 'x'",
            "prepare p as select 'commit'",
            "create function f() returns int begin atomic select 1 as aborted; end",
            r"select 'C:\'; commit --'",
        ] {
            assert!(!read(text.as_bytes()).leaves_block(), "{text}");
        }
    }

    #[test]
    fn commits_are_suspected() {
        for text in [
            "commit",
            "COMMIT;",
            "end",
            " END work",
            "select 1; end",
            "/* x */ end",
            "rollback; insert into t values (1)",
            "prepare  transaction 'x'",
            "commit and chain",
        ] {
            assert!(read(text.as_bytes()).has(TextFlags::MAY_COMMIT), "{text}");
        }
        for text in [
            "select 1",
            "rollback",
            "ROLLBACK;",
            "rollback to s",
            "abort",
            "select pending from calendar",
            "select case when a then b end",
            "prepare p as select 1",
        ] {
            assert!(!read(text.as_bytes()).has(TextFlags::MAY_COMMIT), "{text}");
        }
    }

    #[test]
    fn parameters_that_hide_warnings_are_found() {
        let startup = |name: &str, value: &str| hides_warnings(&[(name.to_owned(), value.to_owned())]);
        assert!(startup("client_min_messages", "error"));
        assert!(startup("options", "-c client_min_messages=error"));
        assert!(startup("options", "--client-min-messages=error"));
        assert!(!startup("client_min_messages", "warning"));
        assert!(!startup("application_name", "client_min_messages"));
    }

    #[test]
    fn a_streamed_text_is_read_across_its_cuts() {
        let text = b"select 1; set synchronous_commit = off";
        for cut in 0..text.len() {
            let mut streamed = StreamedText::default();
            let first = streamed.read(&text[..cut]);
            let second = streamed.read(&text[cut..]);
            assert!(
                first.has(TextFlags::SYNCHRONOUS_COMMIT) || second.has(TextFlags::SYNCHRONOUS_COMMIT),
                "{cut}"
            );
        }
        // A text of which only the parts are seen may be a PREPARE TRANSACTION.
        assert!(StreamedText::default().read(b"prepare\ntransaction 'x'").has(TextFlags::MAY_COMMIT));
        let mut streamed = StreamedText::default();
        assert!(text.iter().any(|b| streamed.read(&[*b]).has(TextFlags::SYNCHRONOUS_COMMIT)));
    }

    #[test]
    fn white_space_and_continued_strings_hide_nothing() {
        for text in ["\x0bend", "-- note\rend", "select E'a'\n'\\''; end"] {
            let flags = read(text.as_bytes());
            assert!(flags.has(TextFlags::MAY_COMMIT) && flags.leaves_block(), "{text:?}");
        }
        assert!(!read(b"select E'a'\n'\\'; end --'").has(TextFlags::MAY_COMMIT));
        assert!(refuses(b"set\x0bsynchronous_commit = off"));
        assert!(refuses(b"set U&\"synchronous_commit\" = off"));
    }
}
