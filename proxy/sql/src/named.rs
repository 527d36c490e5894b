//! Finds the names of prepared statements in PREPARE, EXECUTE and DEALLOCATE.

use super::tokens::{SqlToken, SqlTokenKind, tokenize, trim_start};
use std::ops::Range;

/// Keywords that are names only when quoted (categories `R` and `T` of `pg_get_keywords()`).
#[rustfmt::skip]
const RESERVED: [&str; 100] = [
    "all", "analyse", "analyze", "and", "any", "array", "as", "asc", "asymmetric", "authorization", "binary",
    "both", "case", "cast", "check", "collate", "collation", "column", "concurrently", "constraint", "create",
    "cross", "current_catalog", "current_date", "current_role", "current_schema", "current_time",
    "current_timestamp", "current_user", "default", "deferrable", "desc", "distinct", "do", "else", "end", "except",
    "false", "fetch", "for", "foreign", "freeze", "from", "full", "grant", "group", "having", "ilike", "in",
    "initially", "inner", "intersect", "into", "is", "isnull", "join", "lateral", "leading", "left", "like",
    "limit", "localtime", "localtimestamp", "natural", "not", "notnull", "null", "offset", "on", "only", "or",
    "order", "outer", "overlaps", "placing", "primary", "references", "returning", "right", "select",
    "session_user", "similar", "some", "symmetric", "table", "tablesample", "then", "to", "trailing", "true",
    "union", "unique", "user", "using", "variadic", "verbose", "when", "where", "window", "with",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Prepare,
    Execute,
    Deallocate,
}

/// A reference to a prepared statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreparedReference {
    pub verb: Verb,
    /// Unquoted, or folded to lowercase.
    pub name: Box<[u8]>,
    /// The name's position in the text.
    pub at: Range<usize>,
}

/// One statement of a text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatementSpan {
    pub range: Range<usize>,
    pub named: Option<PreparedReference>,
    /// The text after `PREPARE … AS`.
    pub body: Option<Range<usize>>,
}

/// A cheap test of whether a text may name prepared statements. `several`: it has more than one statement.
#[inline]
pub fn may_name(text: &[u8], several: bool) -> bool {
    let text = trim_start(text);
    match text.first().map(u8::to_ascii_lowercase) {
        Some(b'/' | b'-' | b'(') => true,
        // EXECUTE, EXPLAIN EXECUTE, DEALLOCATE, CREATE TABLE AS EXECUTE, PREPARE.
        Some(b'e' | b'd' | b'c' | b'p') => {
            let is =
                |word: &[u8]| text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
            is(b"execute")
                || is(b"explain")
                || is(b"deallocate")
                || is(b"create")
                || is(b"prepare")
                || several
        }
        _ => several,
    }
}

/// Splits a text into statements.
pub fn statements(text: &[u8]) -> Vec<StatementSpan> {
    let mut all = Vec::new();
    let mut reader = NameScanner::default();
    let mut start = 0;
    for token in tokenize(text) {
        if token.is(";") {
            all.extend(reader.end(start..token.at));
            reader = NameScanner::default();
            start = token.end();
        } else {
            reader.token(&token);
        }
    }
    all.extend(reader.end(start..text.len()));
    all
}

/// Reads the tokens of one statement.
#[derive(Default)]
struct NameScanner {
    tokens: usize,
    place: ScanState,
    named: Option<PreparedReference>,
    body: Option<usize>,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum ScanState {
    /// Before the verb; EXPLAIN and CREATE TABLE AS may precede EXECUTE.
    #[default]
    Before,
    /// Expecting the name.
    Name(Verb),
    /// Expecting `AS`; holds the parenthesis depth.
    Types(usize),
    After,
}

impl NameScanner {
    fn token(&mut self, token: &SqlToken<'_>) {
        let first = self.tokens == 0;
        self.tokens += 1;
        if let ScanState::Types(depth) = &mut self.place {
            match token.raw {
                b"(" => *depth += 1,
                b")" => *depth = depth.saturating_sub(1),
                _ => {}
            }
        }
        if !token.is_name() {
            return;
        }
        let at = token.at..token.end();
        let is_quoted = token.kind == SqlTokenKind::QuotedName;
        let is = |wanted: &[u8]| token.raw.eq_ignore_ascii_case(wanted);
        match self.place {
            ScanState::Before if is(b"execute") => self.place = ScanState::Name(Verb::Execute),
            ScanState::Before if first && is(b"deallocate") => self.place = ScanState::Name(Verb::Deallocate),
            ScanState::Before if first && is(b"prepare") => self.place = ScanState::Name(Verb::Prepare),
            ScanState::Before if first && !is(b"explain") && !is(b"create") => self.place = ScanState::After,
            ScanState::Name(Verb::Deallocate) if is(b"prepare") => {}
            ScanState::Name(Verb::Deallocate) if is(b"all") => self.place = ScanState::After,
            ScanState::Name(Verb::Prepare) if is(b"transaction") => self.place = ScanState::After,
            ScanState::Name(verb) => {
                let name = token.value().unwrap_or_else(|| token.raw.to_vec());
                if !is_quoted && RESERVED.binary_search_by(|reserved| reserved.as_bytes().cmp(&name)).is_ok()
                {
                    // A syntax error, which PostgreSQL reports.
                    self.place = ScanState::After;
                    return;
                }
                self.named = Some(PreparedReference { verb, name: name.into(), at });
                self.place = if verb == Verb::Prepare { ScanState::Types(0) } else { ScanState::After };
            }
            ScanState::Types(0) if is(b"as") => {
                self.body = Some(at.end);
                self.place = ScanState::After;
            }
            ScanState::Before | ScanState::Types(_) | ScanState::After => {}
        }
    }

    /// Returns `None` for an empty statement.
    fn end(self, range: Range<usize>) -> Option<StatementSpan> {
        let body = self.body.map(|start| start..range.end);
        (self.tokens > 0).then_some(StatementSpan { range, named: self.named, body })
    }
}

/// Extracts the PREPARE of `name`, so that it can be repeated without the text's other statements.
pub fn find_prepare<'a>(text: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let makes = |statement: &&StatementSpan| {
        statement.named.as_ref().is_some_and(|named| named.verb == Verb::Prepare && *named.name == *name)
    };
    let all = statements(text);
    // An earlier statement of that name must have been deallocated.
    all.iter().rfind(makes).map(|statement| text[statement.range.clone()].trim_ascii())
}

/// Rewrites a single PREPARE so that it declares these parameter types.
pub fn with_parameter_types(prepare: &[u8], types: &[u8]) -> Option<Vec<u8>> {
    let StatementSpan { named, body, .. } = statements(prepare).pop()?;
    Some([&prepare[..named?.at.end], b" (", types, b") AS", &prepare[body?]].concat())
}

/// Whether a statement is a FETCH, whose columns are those of whichever cursor has that name when it runs.
pub fn is_fetch(text: &[u8]) -> bool {
    tokenize(text).next().is_some_and(|first| first.is("fetch"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(text: &str) -> Vec<(Verb, String, String)> {
        let all = statements(text.as_bytes()).into_iter().filter_map(|statement| statement.named);
        all.map(|n| (n.verb, String::from_utf8_lossy(&n.name).into_owned(), text[n.at].to_owned())).collect()
    }

    #[test]
    fn names_are_found_with_their_positions() {
        let one = |verb, name: &str, at: &str| vec![(verb, name.to_owned(), at.to_owned())];
        assert_eq!(named("/* x */ DEALLOCATE Five"), one(Verb::Deallocate, "five", "Five"));
        assert_eq!(named("deallocate prepare \"A\"\"b\";"), one(Verb::Deallocate, "A\"b", "\"A\"\"b\""));
        assert_eq!(named("explain (analyze) execute p(1)"), one(Verb::Execute, "p", "p"));
        assert_eq!(named("create table t as execute p"), one(Verb::Execute, "p", "p"));
        assert_eq!(named("prepare p (int) as select $1"), one(Verb::Prepare, "p", "p"));
        for text in [
            "deallocate all",
            "prepare transaction 'x'",
            "select 'execute p'",
            "select execute from p",
            "deallocate Order",
            "insert into deallocate values (1)",
            "",
        ] {
            assert!(named(text).is_empty(), "{text}");
        }
        assert_eq!(named("deallocate \"order\""), one(Verb::Deallocate, "order", "\"order\""));
        assert_eq!(named(r#"execute U&"\0061""#), one(Verb::Execute, "a", r#"U&"\0061""#));
        assert_eq!(named("select 1; execute a; deallocate b").len(), 2);
    }

    #[test]
    fn a_prepared_statement_is_found_in_its_text() {
        let text = b"PREPARE pay AS UPDATE t SET a = 1; EXECUTE pay; prepare \"Two\" as select ';'";
        assert_eq!(find_prepare(text, b"pay"), Some(&b"PREPARE pay AS UPDATE t SET a = 1"[..]));
        assert_eq!(find_prepare(text, b"Two"), Some(&b"prepare \"Two\" as select ';'"[..]));
        assert_eq!(find_prepare(text, b"two"), None);
        assert_eq!(find_prepare(b"select make()", b"pay"), None, "a function made it");
        let body = statements(text)[0].body.clone().map(|body| &text[body]);
        assert_eq!(body, Some(&b" UPDATE t SET a = 1"[..]));
    }

    #[test]
    fn parameter_types_replace_those_that_were_declared() {
        for text in [&b"PREPARE \"a b\" AS SELECT $1, $2"[..], b"PREPARE \"a b\"(numeric(3))as SELECT $1, $2"]
        {
            let declared = with_parameter_types(text, b"x, y");
            assert_eq!(declared.as_deref(), Some(&b"PREPARE \"a b\" (x, y) AS SELECT $1, $2"[..]));
        }
    }

    #[test]
    fn ordinary_statements_are_not_looked_at() {
        for text in [&b"SELECT 1"[..], b" update t set a = 1", b"commit", b"delete from t"] {
            assert!(!may_name(text, false));
        }
        for text in
            [&b"EXECUTE p"[..], b" /* */ execute p", b"Deallocate p", b"\x0bexecute p", b"explain execute p"]
        {
            assert!(may_name(text, false));
        }
        assert!(may_name(b"select 1; execute p", true));
    }
}
