//! Finds the statements that revoke a login in a function's source, also inside the strings of dynamic SQL.

/// A statement of PL/pgSQL can follow each of these words.
const OPENERS: [&str; 4] = ["begin", "then", "else", "loop"];
const REVOKING_OPTIONS: [&str; 4] = ["nologin", "password", "rename", "valid"];

pub(super) fn may_revoke_login(source: &str) -> bool {
    let source = source.to_ascii_lowercase();
    if !source.contains("alter") && !source.contains("drop") {
        return false;
    }
    let lines = source.lines().map(|line| line.split_once("--").map_or(line, |(code, _)| code));
    let code = Vec::from_iter(lines).join(" ");
    // Dynamic SQL may have the option in another string than the command.
    let has_option = REVOKING_OPTIONS.iter().any(|option| code.contains(option));
    code.split([';', '\'', '$', '/']).any(|piece| {
        let words = Vec::from_iter(piece.split_whitespace());
        words.split(|word| OPENERS.contains(word)).any(|statement| match statement {
            [_, "user", "mapping", ..] => false,
            ["drop", "role" | "user", ..] => true,
            ["alter", "role" | "user", ..] => has_option,
            _ => false,
        })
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
            ("ALTER ROLE web SET work_mem = 64", false),
            ("DROP USER MAPPING FOR web SERVER s", false),
        ] {
            assert_eq!(may_revoke_login(source), expected, "{source}");
        }
    }
}
