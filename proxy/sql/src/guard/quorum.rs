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

/// Whether a statement in the text weakens `synchronous_commit`.
pub fn turns_off(text: &[u8]) -> bool {
    looks_into(text, false, 0)
}

/// `body`: the text is a function body, where a statement may begin anywhere.
fn looks_into(text: &[u8], body: bool, depth: u8) -> bool {
    let mut tokens = GuardTokens::of(text);
    let mut first: &[u8] = b"";
    let mut before: &[u8] = b"";
    while let Some(token) = tokens.next() {
        let word = match token {
            GuardToken::Semicolon => {
                (first, before) = (b"", b"");
                continue;
            }
            GuardToken::Word(word) => word,
            // Only executed literals count: a function body, and the argument of EXECUTE in it.
            GuardToken::Literal(inner) => {
                let is_body = is_one_of(first, &[b"do", b"create"]) && !body;
                let is_executed = body && is_one_of(before, &[b"execute"]);
                if (is_body || is_executed) && depth < MAX_DEPTH && looks_into(inner, true, depth + 1) {
                    return true;
                }
                continue;
            }
            _ => continue,
        };
        if first.is_empty() {
            first = word;
        }
        let may_set = body || std::ptr::eq(first, word) || is_one_of(first, &[b"alter", b"create"]);
        if may_set && is_one_of(word, &[b"set"]) && sets_weakly(GuardTokens::of(tokens.rest())) {
            return true;
        }
        if is_one_of(word, &[b"set_config"]) && configures_weakly(GuardTokens::of(tokens.rest())) {
            return true;
        }
        before = word;
    }
    false
}

fn is_one_of(word: &[u8], words: &[&[u8]]) -> bool {
    words.iter().any(|one| word.eq_ignore_ascii_case(one))
}

/// Whether the tokens after SET assign an unsafe value.
fn sets_weakly(mut tokens: GuardTokens<'_>) -> bool {
    let mut next = tokens.next();
    if matches!(next, Some(GuardToken::Word(word)) if is_one_of(word, &[b"session", b"local"])) {
        next = tokens.next();
    }
    if !matches!(next, Some(GuardToken::Word(name)) if name.eq_ignore_ascii_case(NAME)) {
        return false;
    }
    match tokens.next() {
        Some(GuardToken::Other(b'=')) => {}
        Some(GuardToken::Word(to)) if is_one_of(to, &[b"to"]) => {}
        // FROM CURRENT, or no statement at all.
        _ => return false,
    }
    !matches!(tokens.next(), Some(GuardToken::Word(value) | GuardToken::Literal(value)) if is_safe(value))
}

/// Whether the arguments of `set_config` assign an unsafe or non-literal value.
fn configures_weakly(mut tokens: GuardTokens<'_>) -> bool {
    let names = tokens.next() == Some(GuardToken::Other(b'('))
        && matches!(tokens.next(), Some(GuardToken::Literal(name)) if name.eq_ignore_ascii_case(NAME))
        && tokens.next() == Some(GuardToken::Other(b','));
    names && !matches!(tokens.next(), Some(GuardToken::Literal(value)) if is_safe(value))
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
