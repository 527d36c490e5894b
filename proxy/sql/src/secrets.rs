//! Hides what may be a secret in SQL and in PostgreSQL's log, before either is stored or shown.
//!
//! Any string may be a secret, so outside plain queries all are hidden, and so are comments. The text may be mistyped or
//! cut short: where the end of a string is uncertain, all that follows is hidden.

use crate::tokens::{SqlTokenKind, tokenize};

pub const HIDDEN: &str = "…";
pub const HIDDEN_STRING: &str = "'…'";
/// Code in strings is followed to this depth.
const MAX_DEPTH: usize = 4;

/// The words that stay readable where a secret without its quotes could stand.
const KEYWORDS: &str = "admin all and as bypassrls connection createdb createrole default encrypted for from in inherit \
    is limit login nobypassrls nocreatedb nocreaterole noinherit nologin noreplication nosuperuser null options \
    password rename replication reset role server set superuser text to until user valid where with";

/// The extensions whose parameters hold no secrets.
const PUBLIC_PREFIXES: &str =
    "auto_explain cron hnsw ivfflat pg_prewarm pg_stat_statements pg_trgm pgaudit plpgsql";

fn is_among(words: &str, word: &str) -> bool {
    words.split(' ').any(|known| known.eq_ignore_ascii_case(word))
}

/// Whether the name suggests that a secret follows it.
pub fn names_secret(name: &str) -> bool {
    let name = name.trim_matches('"').to_ascii_lowercase();
    ["password", "passwd", "passphrase", "secret", "token", "api_key"].iter().any(|end| name.ends_with(end))
}

/// Whether an application has made this parameter up. Such parameters often hold keys.
pub fn is_custom_parameter(name: &str) -> bool {
    name.split_once('.').is_some_and(|(prefix, _)| !is_among(PUBLIC_PREFIXES, prefix))
}

/// Finds where credentials begin in a URL or a connection string.
pub fn find_credentials(text: &str) -> Option<usize> {
    let in_url = text.find("://").map(|at| at + "://".len()).filter(|at| text[*at..].contains('@'));
    let lower = text.to_ascii_lowercase();
    let mut ends = lower.match_indices("password").map(|(at, word)| at + word.len());
    in_url.into_iter().chain(ends.find(|end| text[*end..].trim_start().starts_with('='))).min()
}

/// Returns the statements with their keywords, names and numbers.
pub fn hide_in_sql(text: &str) -> String {
    let mut out = String::new();
    write_sql(text, 0, &mut out);
    out
}

/// Like [`hide_in_sql`], but keeps the values of a plain query, which an operator needs to reproduce its plan.
pub fn hide_unless_plain(text: &str) -> String {
    if is_plain_query(text) { text.to_owned() } else { hide_in_sql(text) }
}

/// Whether the text is one statement about rows that mentions no secret and passes no string to a function.
fn is_plain_query(text: &str) -> bool {
    const HINTS: [&str; 8] = ["pass", "pwd", "secret", "token", "key", "pg_settings", "://", ";"];
    let lower = text.trim_end().trim_end_matches(';').to_ascii_lowercase();
    let first = tokenize(lower.as_bytes()).with_comments().next();
    if !first.is_some_and(|command| command.is("select|insert|update|delete|merge|with"))
        || HINTS.iter().any(|hint| lower.contains(hint))
    {
        return false;
    }
    let mut follows_name = false;
    let mut call_depth = 0_usize;
    for token in tokenize(lower.as_bytes()) {
        match token.raw {
            _ if token.is_string() && call_depth > 0 => return false,
            b"(" if follows_name || call_depth > 0 => call_depth += 1,
            b")" => call_depth = call_depth.saturating_sub(1),
            _ => {}
        }
        follows_name =
            token.is_name() && !token.is("and|any|as|exists|from|in|join|not|on|or|select|values|where");
    }
    true
}

/// Returns false if what follows the text may belong to a secret.
fn write_sql(text: &str, depth: usize, out: &mut String) -> bool {
    let mut tokens = tokenize(text.as_bytes());
    let mut gap_start = 0;
    let mut place = Place::default();
    loop {
        let next = tokens.next();
        let gap = &text[gap_start..next.map_or(text.len(), |token| token.at)];
        out.push_str(if gap.trim_ascii().is_empty() { gap } else { " " });
        let Some(token) = next else { return !place.is_sensitive };
        let (raw, rest) = text[token.at..].split_at(token.raw.len());
        gap_start = token.end();
        let may_be_secret = place.may_be_secret(raw, gap.is_empty());
        let is_certain = match token.kind {
            SqlTokenKind::String => {
                match token.dollar_tag() {
                    Some(tag) if place.takes_code() && depth < MAX_DEPTH => {
                        let quote = &raw[..tag.len()];
                        out.push_str(quote);
                        write_sql(&String::from_utf8_lossy(token.inner), depth + 1, out);
                        out.push_str(quote);
                    }
                    _ => out.push_str(HIDDEN_STRING),
                }
                // A backslash may escape the quote, and a letter after it suggests a quote that was not doubled.
                let may_go_on = token.has_ambiguous_end() || rest.starts_with(char::is_alphanumeric);
                token.is_closed && !may_go_on
            }
            _ if rest.starts_with("://") => false,
            _ if may_be_secret => {
                out.push_str(if out.ends_with(HIDDEN) { "" } else { HIDDEN });
                true
            }
            // Logs put whole statements in double quotes.
            SqlTokenKind::QuotedName if raw.contains(['\'', '$', ' ', '=', '@']) => {
                out.push('"');
                // Decoding a Unicode escape could begin a new line of the log.
                let inner =
                    token.text().filter(|_| raw.starts_with('"')).unwrap_or_else(|| HIDDEN.to_owned());
                let is_certain = depth < MAX_DEPTH && write_sql(&inner, depth + 1, out);
                out.push('"');
                is_certain
            }
            _ => {
                out.push_str(raw);
                true
            }
        };
        if !is_certain {
            out.push_str(if rest.is_empty() { "" } else { " …" });
            return false;
        }
        place.pass(raw);
    }
}

/// Where a token stands in its statement. A secret may lack its quotes by mistake, and `SET` needs none.
#[derive(Default)]
struct Place<'a> {
    /// The preceding tokens, the nearest first.
    before: [&'a str; 3],
    /// The rest of the statement holds a role's options or a custom parameter's value.
    is_sensitive: bool,
    is_in_secret: bool,
}

impl<'a> Place<'a> {
    fn may_be_secret(&mut self, token: &str, is_attached: bool) -> bool {
        let [last, second, _] = self.before;
        let follows_name = names_secret(last) || is_among("= to", last) && names_secret(second);
        let is_syntax = || match follows_name {
            true => is_among("; , ( ) = . and as from in is null set text to where", token),
            false => is_among("; , ( ) =", token) || is_among(KEYWORDS, token),
        };
        let goes_on = self.is_in_secret && is_attached && !is_among("; )", token);
        self.is_in_secret = goes_on || (follows_name || self.is_sensitive) && !is_syntax();
        self.is_in_secret
    }

    fn takes_code(&self) -> bool {
        // The proxy wraps a tenant's statements about roles in a call of this function.
        let is_wrapped = self.before[..2] == ["(", "quorate_roles"];
        !self.is_in_secret && (is_wrapped || is_among("do as plpgsql", self.before[0]))
    }

    fn pass(&mut self, token: &'a str) {
        let [last, second, third] = self.before;
        let is_role = is_among("role user group", last) && is_among("create alter", second);
        let is_custom = last == "." && is_among("set local session", third);
        self.is_sensitive = token != ";" && (self.is_sensitive || is_role || is_custom);
        self.is_in_secret &= !token.ends_with('\'');
        self.before = [token, last, second];
    }
}

/// The beginnings of log messages and details that quote statements or their parameters.
const SQL_MESSAGES: [&str; 10] = [
    "statement: ",
    "execute ",
    "duration: ",
    "AUDIT: ",
    "cron job ",
    "parameters: ",
    "Parameters: ",
    "prepare: ",
    "Process ",
    "Failed process was running: ",
];

/// In other messages, a piece of the input follows these words.
const BEFORE_INPUT: [&str; 7] = [
    " '",
    " at or near \"",
    ": \"",
    "missing \"=\" after \"",
    "invalid connection option \"",
    "unrecognized role option \"",
    "invalid integer value \"",
];

/// Takes one part of a log message, such as `LOG:  …` or `DETAIL:  …`, with its further lines and any prefix.
pub fn hide_in_log(part: &str) -> String {
    let Some((label, text)) = part.split_once(":  ") else { return part.to_owned() };
    let statement = match text.split_once(' ') {
        _ if label.ends_with("STATEMENT") => Some(text),
        Some(("statement:", rest)) => Some(rest),
        Some(("duration:" | "execute", rest)) => rest.split_once(": ").map(|(_, statement)| statement),
        _ => None,
    };
    if statement.is_some_and(is_plain_query) {
        return part.to_owned();
    }
    let is_sql = ["STATEMENT", "QUERY", "CONTEXT"].iter().any(|name| label.ends_with(name))
        || SQL_MESSAGES.iter().any(|start| text.starts_with(start));
    if is_sql {
        return format!("{label}:  {}", hide_in_sql(text));
    }
    let end_of = |words: &str| text.find(words).map(|at| at + words.len());
    let new_value =
        end_of("\" changed to \"").filter(|_| text.split('"').nth(1).is_some_and(is_custom_parameter));
    let inputs = BEFORE_INPUT.into_iter().filter_map(end_of);
    match inputs.chain(new_value).chain(find_credentials(text)).min() {
        Some(end) => {
            let quote =
                ["\"", "'"].into_iter().find(|quote| text[..end].ends_with(quote)).unwrap_or_default();
            format!("{label}:  {}{HIDDEN}{quote}", &text[..end])
        }
        None => part.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn no_beginning_of_a_statement_shows_its_secret() {
        for statement in [
            "ALTER ROLE a PASSWORD 'ZZ'",
            "ALTER ROLE a PASWORD ZZ",
            "ALTR ROLE a PASSWORD \"ZZ\"",
            "ALTR ROLE a PASSWORD 1-ZZ,ZZ",
            "SELECT f('it's ZZ')",
            "SELECT f('a\\' ZZ'), 'ZZ'",
            "SELECT f(E'a\\' ZZ', U&'ZZ', $x$ZZ$x$) /* ZZ */ -- ZZ",
            "DO $$ BEGIN EXECUTE $a$ALTER ROLE a PASSWORD 'ZZ'$a$; CREATE ROLE b PASSWORD $b$ZZ$b$; END $$",
            "CREATE SUBSCRIPTION s CONNECTION \"host=h password=ZZ\"",
            "CREATE SUBSCRIPTION s CONNECTION postgres://u:ZZ@h",
            "SET app.signing TO ZZ",
            "SELECT f(E'a' -- ZZ\n'\\' ZZ', N'a\\' ZZ')",
            "SELECT f\x0b('ZZ')",
            "SELECT 1; SET app.signing TO 'ZZ'",
            "SELECT set_config((name), ('ZZ'), false)",
            "UPDATE users SET password = 'ZZ'",
        ] {
            for end in 0..=statement.len() {
                let shown = hide_unless_plain(&statement[..end]);
                assert!(!shown.contains('Z'), "{shown}");
            }
        }
    }

    #[test]
    fn the_rest_stays_readable() {
        for text in [
            "SELECT password, \"a b\" FROM t WHERE id = 17 AND name = '…'::text AND x = $1",
            "CREATE ROLE ann LOGIN PASSWORD '…' VALID UNTIL '…'; DROP TABLE t",
            "DO $x$ BEGIN\n\tDELETE FROM t WHERE a = '…'; END $x$",
        ] {
            assert_eq!(hide_in_sql(&text.replace(HIDDEN, "value")), text);
        }
        for part in [
            "LOG:  duration: 1 ms  execute s1: SELECT count(*) FROM t WHERE a IN ('b');",
            "PANIC:  could not fsync file \"a\": it's gone",
            "LOG:  parameter \"work_mem\" changed to \"1\"",
        ] {
            assert_eq!(hide_in_log(part), part);
        }
    }

    #[test]
    fn no_log_message_repeats_a_secret() {
        for part in [
            "ERROR:  syntax error at or near \"ZZ\" at character 9",
            "LOG:  parameter \"app.jwt\" changed to \"ZZ\"",
            "LOG:  AUDIT: SESSION,1,1,READ,SELECT,,,\"SELECT \"\"f\"\"('a\"\"ZZ', 1)\",<none>",
            "CONTEXT:  SQL statement \"SELECT \"f\"('a\" ZZ')\"",
            "DETAIL:  parameters: $1 = 'ZZ'",
            "HINT:  ALTER DATABASE d SET app.jwt = 'ZZ'",
            "ERROR:  could not reach postgres://u:ZZ@h",
        ] {
            assert!(!hide_in_log(part).contains('Z'), "{}", hide_in_log(part));
        }
    }

    proptest! {
        #[test]
        fn no_password_shows(password in "[Z'\"\\\\$; é*/-]{1,12}") {
            let shown = hide_in_sql(&format!("SELECT f('{}', 'Z')", password.replace('\'', "''")));
            prop_assert!(!shown.contains('Z'), "{}", shown);
        }

        /// A line without its tab would pass for a message of the server.
        #[test]
        fn no_text_panics_or_begins_a_line(text in "([ae'\"\\\\$; é*/=-]|\n\t|do |password ){0,24}") {
            let shown = hide_in_log(&format!("STATEMENT:  {text}"));
            prop_assert!(!shown.replace("\n\t", "").contains('\n'), "{}", shown);
        }
    }
}
