//! Tells from a statement's text what a throttled database may do with it. What a text cannot show, a read-only
//! transaction enforces.

use super::lexer::{Lexer, TokenSink};

/// What a text does to data, in the order of how soon it is refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataAccess {
    /// It concerns only the session or the transaction.
    #[default]
    None,
    /// A plain DELETE, TRUNCATE, DROP or VACUUM.
    Frees,
    /// Anything that is not known to write.
    Reads,
    /// CALL or DO. Outside a block it may commit, and go on in a transaction that is not read-only.
    Procedure,
    Writes,
}

/// What it does to the transaction block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BlockEffect {
    #[default]
    None,
    Begins,
    BeginsReadOnly,
    /// SET TRANSACTION READ ONLY, or a statement after which the block must stay so: a cursor WITH HOLD runs at the commit,
    /// and no snapshot can be exported from a savepoint.
    ReadOnly,
    Ends,
    RollsBackTo,
    /// Savepoints, or several statements of which one has an effect.
    Other,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Access {
    pub data: DataAccess,
    pub block: BlockEffect,
}

/// Words before a parenthesis that call nothing of the tenant's.
const NO_CALLS: &str = "abs all and any array as between by cast coalesce count date date_trunc distinct else exists extract \
    from generate_series greatest in interval is join lateral least length like limit lower make_interval max min mod not now \
    nullif numeric on only or over random returning row select some then timestamp to_timestamp unnest upper using values \
    varchar when where";
/// PostgreSQL 15 lets these write in a read-only transaction.
const LARGE_OBJECT_WRITERS: &str =
    "lo_creat lo_create lo_from_bytea lo_put lo_truncate lo_truncate64 lo_unlink lowrite";
/// All words of a query that only changes settings, as the proxy's own do.
const SETTING_WORDS: &str = "select pg_catalog set_config true false";

fn is_in(list: &str, word: &[u8]) -> bool {
    list.split(' ').any(|known| known.as_bytes() == word)
}

impl Access {
    /// For a text that cannot be read.
    pub const ANYTHING: Access = Access { data: DataAccess::Writes, block: BlockEffect::Other };

    pub fn of(text: &[u8]) -> Access {
        let read = |escapes| {
            let (mut lexer, mut reader) = (Lexer::new(escapes), Reader::default());
            lexer.finish(text, &mut reader);
            reader.end_statement();
            (reader.all, lexer.ambiguous)
        };
        match read(false) {
            // The session's `standard_conforming_strings` decides where its statements end.
            (access, true) if read(true).0 != access => Access::ANYTHING,
            (access, _) if access.data == DataAccess::Procedure && crate::server::is_rewritten_drop(text) => {
                Access { data: DataAccess::Frees, ..access }
            }
            (access, _) => access,
        }
    }
}

#[derive(Default)]
struct Reader {
    all: Access,
    statements: u32,
    /// An earlier statement may have ended the read-only state.
    has_escaped: bool,
    now: Statement,
}

#[derive(Default)]
struct Statement {
    /// The first two words.
    head: Vec<Vec<u8>>,
    /// The last token, if it was a name, and whether that was qualified or quoted.
    name: Option<(Vec<u8>, bool)>,
    after_dot: bool,
    depth: u32,
    calls: bool,
    writes: bool,
    is_more_than_settings: bool,
    has_to: bool,
    has_from: bool,
    has_only: bool,
    has_hold: bool,
    creates: bool,
    exports: bool,
    may_allow_writes: bool,
}

impl Statement {
    fn access(&self) -> Access {
        let word = |at: usize| self.head.get(at).map_or(&b""[..], Vec::as_slice);
        let block = match (word(0), word(1)) {
            (b"begin" | b"start", _) if self.has_only => BlockEffect::BeginsReadOnly,
            (b"set", b"transaction") if self.has_only => BlockEffect::ReadOnly,
            (b"begin" | b"start", _) => BlockEffect::Begins,
            (b"rollback", _) if self.has_to => BlockEffect::RollsBackTo,
            (b"commit" | b"end" | b"rollback" | b"abort", _) => BlockEffect::Ends,
            (b"prepare", b"transaction") if self.head.len() == 2 => BlockEffect::Ends,
            (b"savepoint" | b"release", _) => BlockEffect::Other,
            _ => BlockEffect::None,
        };
        let data = match word(0) {
            _ if block != BlockEffect::None => DataAccess::None,
            b"set" | b"reset" | b"show" | b"discard" | b"prepare" | b"deallocate" | b"listen"
            | b"unlisten" | b"close" => DataAccess::None,
            _ if self.writes => DataAccess::Writes,
            // The server does not check what EXPLAIN ANALYZE creates.
            b"explain" if self.creates => DataAccess::Writes,
            b"select" if self.calls && !self.is_more_than_settings => DataAccess::None,
            b"delete" if !self.calls => DataAccess::Frees,
            b"truncate" | b"drop" | b"vacuum" => DataAccess::Frees,
            b"call" | b"do" => DataAccess::Procedure,
            b"copy" if self.has_from => DataAccess::Writes,
            b"insert" | b"update" | b"merge" | b"create" | b"alter" | b"refresh" | b"cluster"
            | b"reindex" => DataAccess::Writes,
            _ => DataAccess::Reads,
        };
        let is_lasting =
            data == DataAccess::Reads && (self.exports || word(0) == b"declare" && self.has_hold);
        Access { data, block: if is_lasting { BlockEffect::ReadOnly } else { block } }
    }

    fn other_token(&mut self) {
        (self.name, self.after_dot) = (None, false);
    }
}

impl Reader {
    fn end_statement(&mut self) {
        let statement = std::mem::take(&mut self.now);
        if statement.head.is_empty() {
            return;
        }
        let access = statement.access();
        self.statements += 1;
        if self.statements == 1 {
            self.all = access;
        } else {
            let is_plain = self.all.block == BlockEffect::None && access.block == BlockEffect::None;
            self.all.block = if is_plain { BlockEffect::None } else { BlockEffect::Other };
            // Several statements run in a block, where a procedure cannot commit.
            self.all.data = Some(self.all.data.max(access.data))
                .filter(|data| *data != DataAccess::Procedure)
                .unwrap_or(DataAccess::Reads);
        }
        if self.has_escaped && access.data >= DataAccess::Reads {
            self.all = Access::ANYTHING;
        }
        self.has_escaped |= matches!(access.block, BlockEffect::Ends | BlockEffect::RollsBackTo)
            || statement.head[0] == b"release"
            || access.data == DataAccess::None && statement.may_allow_writes;
    }
}

impl TokenSink for Reader {
    fn word(&mut self, word: &[u8]) {
        let (now, word) = (&mut self.now, word.to_ascii_lowercase());
        // A third word tells PREPARE TRANSACTION from a statement that is called so.
        if now.head.len() < 3 {
            now.head.push(word.clone());
        }
        now.is_more_than_settings |= !is_in(SETTING_WORDS, &word);
        now.has_to |= word == b"to";
        now.has_from |= now.depth == 0 && word == b"from";
        now.has_only |= word == b"only";
        now.has_hold |= word == b"hold";
        now.creates |= is_in("create into refresh", &word);
        now.exports |= word == b"pg_export_snapshot";
        now.may_allow_writes |= is_in("write transaction_read_only", &word);
        now.name = Some((word, std::mem::take(&mut now.after_dot)));
    }

    fn quoted(&mut self, name: &[u8]) {
        let now = &mut self.now;
        (now.is_more_than_settings, now.after_dot) = (true, false);
        now.may_allow_writes |= name.eq_ignore_ascii_case(b"transaction_read_only");
        now.name = Some((name.to_vec(), true));
    }

    fn punctuation(&mut self, byte: u8) {
        let now = &mut self.now;
        match byte {
            b';' => return self.end_statement(),
            b'(' => {
                now.depth += 1;
                if let Some((name, is_qualified)) = &now.name {
                    now.calls |= *is_qualified || !is_in(NO_CALLS, name);
                    now.writes |= is_in(LARGE_OBJECT_WRITERS, name);
                }
            }
            b')' => now.depth = now.depth.saturating_sub(1),
            b'.' | b',' => {}
            _ => now.is_more_than_settings = true,
        }
        now.other_token();
        now.after_dot = byte == b'.';
    }

    fn parameter(&mut self, _: Option<u16>) {
        self.now.other_token();
    }

    fn number(&mut self) {
        self.now.other_token();
    }

    fn begin_literal(&mut self, _: bool) -> bool {
        self.now.other_token();
        false
    }

    fn content(&mut self, _: &[u8]) {}

    fn unclear(&mut self) {
        (self.now.calls, self.now.is_more_than_settings, self.now.may_allow_writes) = (true, true, true);
    }
}

#[cfg(test)]
mod tests {
    use super::DataAccess::{Frees, None, Procedure, Reads, Writes};
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn texts_are_classified() {
        for (text, expected) in [
            ("", None),
            ("SET x = 1; show y", None),
            ("SELECT pg_catalog.set_config(E'a', E'b', false)", None),
            ("SAVEPOINT a; SELECT pg_catalog.set_config(E'a', E'b', true)", None),
            ("select set_config('a', f(), false)", Reads),
            ("select 1", Reads),
            ("/* insert */ Delete from \"t\" where a in (1, 2) and b < now() - interval '1 day';", Frees),
            ("delete from t where f(a)", Reads),
            ("delete from t where public.now() > a", Reads),
            ("delete from t where \"now\"() > a", Reads),
            ("begin; truncate t; drop table u; commit", Frees),
            ("vacuum (full) t", Frees),
            ("with x as (insert into t values (1)) select 1", Reads),
            ("copy (select a from t) to stdout", Reads),
            ("copy t (a) from stdin", Writes),
            ("select lo_from_bytea(0, 'x')", Writes),
            ("do $$ begin commit; insert into t values (1); end $$", Procedure),
            ("select 1; call p()", Reads),
            ("delete from t; insert into t values (1)", Writes),
            ("begin; select f(); commit", Reads),
            ("commit; select f()", Writes),
            ("set search_path to \"app\"; select 1", Reads),
            ("explain analyze create table u as select 1", Writes),
            ("begin read write; select f()", Writes),
            ("set transaction_read_only = off; select f()", Writes),
            ("release a; select f()", Writes),
            ("select '\\'; commit; select f(); --'", Writes),
        ] {
            assert_eq!(Access::of(text.as_bytes()).data, expected, "{text}");
        }
        let block = |text: &str| Access::of(text.as_bytes()).block;
        assert_eq!(
            block("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY"),
            BlockEffect::ReadOnly
        );
        assert_eq!(
            ["prepare transaction 'x'", "prepare transaction as select 1"].map(block),
            [BlockEffect::Ends, BlockEffect::None]
        );
        assert_eq!(block("rollback to a"), BlockEffect::RollsBackTo);
    }

    proptest! {
        #[test]
        fn a_write_is_found_behind_any_statements(
            before in prop::collection::vec(prop::sample::select(vec![
                "select ';'", "begin", "commit", "delete from t", "-- x\n", "/* ; */", "do $a$ ; $a$", "set a = \";\"", "",
            ]), 0..5),
            noise in prop::collection::vec(any::<u8>(), 0..60),
        ) {
            let text = format!("{}; INSERT into t values (1);", before.join(";"));
            prop_assert_eq!(Access::of(&[text.as_bytes(), &noise].concat()).data, Writes);
        }
    }
}
