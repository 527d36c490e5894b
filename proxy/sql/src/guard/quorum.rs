//! Finds statements that explicitly disable the quorum wait. Evidence checks cover the hidden ways, so data
//! that only resembles such a statement is allowed.

use crate::tokens::{SqlTokenKind, SqlTokens, tokenize};

const NAME: &[u8] = b"synchronous_commit";

/// Nesting limit for function bodies and dynamic SQL.
const MAX_DEPTH: u8 = 4;

/// Whether a commit with that value of `synchronous_commit` waits until a quorum has it.
pub fn is_safe(value: &[u8]) -> bool {
    const SAFE: [&[u8]; 6] = [b"on", b"remote_apply", b"true", b"yes", b"1", b"default"];
    SAFE.iter().any(|safe| value.eq_ignore_ascii_case(safe))
}

/// For each place that weakens commits, its value, if that is plainly written and surely no data.
type Weakenings<'a> = Vec<Option<&'a [u8]>>;

/// Whether a statement in the text weakens `synchronous_commit`.
pub fn turns_off(text: &[u8]) -> bool {
    let mut found = Vec::new();
    look_into(text, Within::Statements, 0, &mut found);
    !found.is_empty()
}

/// The text with `on` in the place of each weak value. `None` if it has none, or one that cannot be replaced.
pub fn keeping_quorum(text: &[u8]) -> Option<Vec<u8>> {
    let mut found = Vec::new();
    let mut out = Vec::new();
    let mut copied = 0;
    look_into(text, Within::Statements, 0, &mut found);
    for value in found {
        let at = value?.as_ptr().addr() - text.as_ptr().addr();
        out.extend([text.get(copied..at)?, b"on"].concat());
        copied = at + value?.len();
    }
    (copied > 0).then(|| [&out, &text[copied..]].concat())
}

#[derive(Clone, Copy, PartialEq)]
enum Within {
    Statements,
    /// A function body, where a statement may begin anywhere.
    Code,
    /// A literal of another CREATE.
    PerhapsCode,
}

fn look_into<'a>(text: &'a [u8], within: Within, depth: u8, found: &mut Weakenings<'a>) {
    let mut tokens = tokenize(text);
    let body = within != Within::Statements;
    let mut first: &[u8] = b"";
    let mut before: &[u8] = b"";
    let mut is_routine = false;
    let mut updates = false;
    while let Some(token) = tokens.next() {
        if token.is(";") {
            first = b"";
            before = b"";
            is_routine = false;
            updates = false;
        }
        // Only executed literals count: a function body, and the argument of EXECUTE in it.
        if token.is_plain_string() && depth < MAX_DEPTH {
            if body && is_one_of(before, &[b"execute"]) {
                token.parts().for_each(|part| look_into(part, within, depth + 1, found));
            } else if !body && is_one_of(first, &[b"do", b"create"]) {
                let within = if is_routine { Within::Code } else { Within::PerhapsCode };
                token.parts().for_each(|part| look_into(part, within, depth + 1, found));
            }
        }
        if !token.is_name() {
            continue;
        }
        let word = token.inner;
        if first.is_empty() {
            first = word;
        }
        is_routine |= is_one_of(word, &[b"do", b"function", b"procedure"]);
        // A column may have the setting's name.
        updates |= is_one_of(word, &[b"update"]);
        let may_set = body || std::ptr::eq(first, word) || is_one_of(first, &[b"alter", b"create"]);
        let rest = tokens.clone();
        let value = match () {
            () if may_set && is_one_of(word, &[b"set"]) => {
                value_of_set(rest).map(|value| value.filter(|_| !updates))
            }
            () if is_one_of(word, &[b"set_config"]) => value_of_call(rest),
            () => None,
        };
        let weak = value.filter(|value| !value.is_some_and(is_safe));
        let is_plain = |value: &&[u8]| {
            within != Within::PerhapsCode
                && is_one_of(value, &[b"off", b"local", b"remote_write", b"false", b"no", b"0"])
        };
        found.extend(weak.map(|value| value.filter(is_plain)));
        before = word;
    }
}

fn is_one_of(word: &[u8], words: &[&[u8]]) -> bool {
    words.iter().any(|one| word.eq_ignore_ascii_case(one))
}

/// What the tokens after SET assign to `synchronous_commit`. The inner `None`: it is no word or plain literal.
fn value_of_set(tokens: SqlTokens<'_>) -> Option<Option<&[u8]>> {
    let mut tokens = tokens.peekable();
    tokens.next_if(|scope| scope.is("session|local"));
    tokens.next_if(|name| name.is_name() && name.inner.eq_ignore_ascii_case(NAME))?;
    // FROM CURRENT assigns no new value.
    tokens.next_if(|operator| operator.is("=|to"))?;
    let value = tokens
        .next_if(|value| value.is_name() || value.is_plain_string() || value.kind == SqlTokenKind::Number);
    Some(value.map(|value| value.inner))
}

/// The same for the arguments of `set_config`.
fn value_of_call(mut tokens: SqlTokens<'_>) -> Option<Option<&[u8]>> {
    tokens.next().filter(|token| token.is("("))?;
    tokens.next().filter(|name| name.is_string() && name.inner.eq_ignore_ascii_case(NAME))?;
    tokens.next().filter(|token| token.is(","))?;
    Some(tokens.next().filter(|value| value.is_plain_string()).map(|value| value.inner))
}

#[cfg(test)]
mod tests {
    use super::turns_off;

    #[test]
    fn disabling_synchronous_commit_is_detected() {
        for text in [
            "SET synchronous_commit = off",
            "set local SYNCHRONOUS_COMMIT to local",
            "set synchronous_commit = remote_write",
            "set synchronous_commit = 0",
            "/* hi */ SET SESSION \"synchronous_commit\" = 'off'",
            "-- note\nset synchronous_commit=off",
            "begin; set synchronous_commit = off; insert into t values (1); commit",
            "select set_config('synchronous_commit', 'off', false)",
            "select pg_catalog.\"set_config\"('synchronous_commit', 'off', false)",
            "select 1; select set_config('synchronous_commit', 'off', false)",
            "ALTER ROLE app SET synchronous_commit = off",
            "ALTER DATABASE app SET synchronous_commit TO off",
            "ALTER FUNCTION f() SET synchronous_commit = off",
            "CREATE FUNCTION f() RETURNS void LANGUAGE sql SET synchronous_commit = off AS 'select 1'",
            "create or replace function f() returns void language plpgsql as $$ begin set synchronous_commit=off; end $$",
            "do $x$ begin execute 'set synchronous_commit = off'; end $x$",
            "prepare p as select set_config('synchronous_commit', $1, false)",
            "with x as (select set_config('synchronous_commit','off',true)) select * from x",
            "explain analyze select set_config('synchronous_commit','off',true)",
            "create view v as select set_config('synchronous_commit','off',false)",
        ] {
            assert!(turns_off(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn data_and_safe_values_pass() {
        for text in [
            "SHOW synchronous_commit",
            "SET synchronous_commit = on",
            "set synchronous_commit to remote_apply",
            "SET synchronous_commit TO DEFAULT",
            "reset synchronous_commit",
            "select set_config('synchronous_commit', 'on', false)",
            "select current_setting('synchronous_commit')",
            "select name, setting from pg_settings where name = 'synchronous_commit'",
            "insert into notes values ('SET synchronous_commit = off')",
            "update t set synchronous_commit = 'off'",
            "do $$ begin insert into notes values ('set synchronous_commit = off'); end $$",
            "set work_mem = '1MB' -- not synchronous_commit",
            "create table t (synchronous_commit text)",
            "select 1; show synchronous_commit;",
        ] {
            assert!(!turns_off(text.as_bytes()), "{text}");
        }
    }
}
