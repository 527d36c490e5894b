//! Finds statements that explicitly disable the quorum wait. Evidence checks cover the hidden ways, so data
//! that only resembles such a statement is allowed.

use super::tokens::{GuardToken, GuardTokens};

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
    let (mut found, mut out, mut copied) = (Vec::new(), Vec::new(), 0);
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
    let (mut tokens, body) = (GuardTokens::of(text), within != Within::Statements);
    let (mut first, mut before): (&[u8], &[u8]) = (b"", b"");
    let (mut is_routine, mut updates) = (false, false);
    while let Some(token) = tokens.next() {
        let word = match token {
            GuardToken::Semicolon => {
                (first, before, is_routine, updates) = (b"", b"", false, false);
                continue;
            }
            GuardToken::Word(word) => word,
            // Only executed literals count: a function body, and the argument of EXECUTE in it.
            GuardToken::Literal(inner) if depth < MAX_DEPTH => {
                if body && is_one_of(before, &[b"execute"]) {
                    look_into(inner, within, depth + 1, found);
                } else if !body && is_one_of(first, &[b"do", b"create"]) {
                    look_into(
                        inner,
                        if is_routine { Within::Code } else { Within::PerhapsCode },
                        depth + 1,
                        found,
                    );
                }
                continue;
            }
            _ => continue,
        };
        if first.is_empty() {
            first = word;
        }
        is_routine |= is_one_of(word, &[b"do", b"function", b"procedure"]);
        // A column may have the setting's name.
        updates |= is_one_of(word, &[b"update"]);
        let may_set = body || std::ptr::eq(first, word) || is_one_of(first, &[b"alter", b"create"]);
        let rest = GuardTokens::of(tokens.rest());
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
fn value_of_set(mut tokens: GuardTokens<'_>) -> Option<Option<&[u8]>> {
    let mut next = tokens.next();
    if matches!(next, Some(GuardToken::Word(word)) if is_one_of(word, &[b"session", b"local"])) {
        next = tokens.next();
    }
    if !matches!(next, Some(GuardToken::Word(name)) if name.eq_ignore_ascii_case(NAME)) {
        return None;
    }
    match tokens.next() {
        Some(GuardToken::Other(b'=')) => {}
        Some(GuardToken::Word(to)) if is_one_of(to, &[b"to"]) => {}
        // FROM CURRENT, or no statement at all.
        _ => return None,
    }
    tokens.skip_space();
    let rest = tokens.rest();
    Some(match tokens.next() {
        Some(GuardToken::Word(value) | GuardToken::Literal(value)) => Some(value),
        Some(GuardToken::Other(b'0' | b'1')) if !rest.get(1).is_some_and(u8::is_ascii_digit) => {
            Some(&rest[..1])
        }
        _ => None,
    })
}

/// The same for the arguments of `set_config`.
fn value_of_call(mut tokens: GuardTokens<'_>) -> Option<Option<&[u8]>> {
    let names = tokens.next() == Some(GuardToken::Other(b'('))
        && matches!(tokens.next(), Some(GuardToken::Literal(name)) if name.eq_ignore_ascii_case(NAME))
        && tokens.next() == Some(GuardToken::Other(b','));
    names.then(|| if let Some(GuardToken::Literal(value)) = tokens.next() { Some(value) } else { None })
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
