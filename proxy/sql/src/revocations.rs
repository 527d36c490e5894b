//! Finds the statements that revoke a login in a function's source, also inside the strings of dynamic SQL.

use crate::tokens::{SqlToken, SqlTokenKind, tokenize};

/// A statement of PL/pgSQL can follow each of these tokens.
const OPENERS: &str = ";|begin|then|else|loop";
const REVOKING_OPTIONS: [&str; 4] = ["nologin", "password", "rename", "valid"];
/// A string that is nested more deeply counts as a revocation.
const MAX_DEPTH: usize = 8;

pub(super) fn may_revoke_login(source: &str) -> bool {
    let lower = source.to_ascii_lowercase();
    if !lower.contains("alter") && !lower.contains("drop") {
        return false;
    }
    // Dynamic SQL may have the option in another string than the command.
    let has_option = tokenize(lower.as_bytes())
        .any(|token| REVOKING_OPTIONS.iter().any(|option| lower[token.at..token.end()].contains(option)));
    has_revocation(source.as_bytes(), has_option, 0)
}

/// Whether a client's text may create a function that revokes a login.
pub(super) fn defines_revocation(text: &[u8]) -> bool {
    tokenize(text).any(|token| token.is("function|procedure"))
        && may_revoke_login(&String::from_utf8_lossy(text))
}

fn has_revocation(code: &[u8], has_option: bool, depth: usize) -> bool {
    let tokens = Vec::from_iter(tokenize(code));
    let revokes = |statement: &[SqlToken<'_>]| match statement {
        [_, object, next, ..] if object.is("user") && next.is("mapping") => false,
        [verb, object, ..] if object.is("role|user") => verb.is("drop") || verb.is("alter") && has_option,
        _ => false,
    };
    // A fragment of dynamic SQL may begin inside a name, so that its statements appear to be quoted.
    let mut nested = tokens.iter().filter(|token| {
        token.is_string() || token.kind == SqlTokenKind::QuotedName && token.inner.contains(&b';')
    });
    depth > MAX_DEPTH
        || tokens.split(|token| token.is(OPENERS)).any(revokes)
        || nested.any(|token| {
            has_revocation(token.value().as_deref().unwrap_or(token.inner), has_option, depth + 1)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_count_but_not_prose() {
        for (source, expected) in [
            ("ALTER ROLE web NOLOGIN", true),
            ("BEGIN -- for good\n DROP USER web; END", true),
            ("BEGIN /* for good */ DROP USER web; END", true),
            ("BEGIN EXECUTE 'ALTER USER ' || who || ' PASSWORD ' || what; END", true),
            ("BEGIN EXECUTE format($q$drop role %I$q$, who); END", true),
            ("BEGIN RAISE 'cannot drop user'; -- then drop user\n END", false),
            ("BEGIN -- for good\r DROP /* now */ USER web; END", true),
            ("BEGIN RAISE INFO '--'; DROP USER web; END", true),
            (r"BEGIN EXECUTE E'DROP\nUSER web'; END", true),
            (r#"BEGIN EXECUTE 'DROP OWNED BY "' || who || '"; DROP ROLE "' || who || '"'; END"#, true),
            ("BEGIN /* later; drop user web */ END", false),
            ("ALTER ROLE web SET work_mem = 64", false),
            ("DROP USER MAPPING FOR web SERVER s", false),
        ] {
            assert_eq!(may_revoke_login(source), expected, "{source}");
        }
    }
}
