//! The role that a statement takes, and the text by which it is recorded. Pure.

use super::language::lexer::{AdminToken, Lexeme};
use super::language::quote;
use quorate_model::OperatorRole::{self, Admin, Operator, Viewer};

/// Of a recorded statement.
const MAX_CHARS: usize = 300;

/// By first words; the first match counts. What is not listed takes an admin, so a new statement is closed by default.
const ROLES: &[(&str, OperatorRole)] = &[
    ("show tokens", Admin),
    ("show log", Operator),
    ("show files", Operator),
    ("show", Viewer),
    ("check", Viewer),
    ("explain", Viewer),
    ("wait", Viewer),
    ("can stop", Viewer),
    ("select", Viewer),
    ("set", Viewer),
    ("reset", Viewer),
    ("discard", Viewer),
    ("deallocate", Viewer),
    ("begin", Viewer),
    ("start", Viewer),
    ("commit", Viewer),
    ("end", Viewer),
    ("rollback", Viewer),
    ("abort", Viewer),
    ("create database", Operator),
    ("undrop", Operator),
    ("backup", Operator),
    ("verify", Operator),
    ("create restore point", Operator),
    ("switchover", Operator),
    ("move", Operator),
    ("rebalance", Operator),
    ("drain", Operator),
    ("undrain", Operator),
    ("reconnect", Operator),
    ("pause", Operator),
    ("resume", Operator),
    ("cancel", Operator),
    ("kill", Operator),
    ("suspect", Operator),
    ("upgrade", Operator),
    ("finish upgrade", Operator),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    pub role: OperatorRole,
    /// Whether it is recorded.
    pub is_order: bool,
    /// The operator whose password it changes, and nothing else.
    changes_password_of: Option<String>,
}

impl Permission {
    /// Of a statement that has been parsed.
    pub fn of(lexemes: &[Lexeme]) -> Permission {
        let words = Vec::from_iter(lexemes.iter().map(|lexeme| match &lexeme.token {
            AdminToken::Word(word) => word.as_str(),
            _ => "",
        }));
        let listed = ROLES.iter().find(|(first, _)| words.starts_with(&Vec::from_iter(first.split(' '))));
        let role = match words[..] {
            // The word before them is not SERVER or NODE, or the statement would not have been parsed.
            ["rebalance", .., "dry", "run"] => Viewer,
            // The node would take its credentials to any address.
            _ if words.windows(2).any(|pair| pair == ["from", "archive"]) => Admin,
            _ => listed.map_or(Admin, |(_, role)| *role),
        };
        // An upgrade repeats these every few seconds.
        let is_routine = matches!(
            words[..],
            ["upgrade", "claim", _] | ["upgrade", "leave", ..] | ["upgrade", "node", _, "report" | "extend"]
        );
        let changes_password_of = match (&words[..], lexemes.get(2).map(|lexeme| &lexeme.token)) {
            (
                ["alter", "operator", _, "password", _],
                Some(AdminToken::Word(name) | AdminToken::Quoted(name)),
            ) => Some(name.clone()),
            _ => None,
        };
        Permission {
            role,
            is_order: role > Viewer && !is_routine && words.first() != Some(&"show"),
            changes_password_of,
        }
    }

    pub fn role_for(&self, operator: &str) -> OperatorRole {
        if self.changes_password_of.as_deref() == Some(operator) { Viewer } else { self.role }
    }
}

/// The statement on one line, without comments and secrets.
pub fn recorded_text(lexemes: &[Lexeme]) -> String {
    let is_word =
        |at: usize, word: &str| lexemes.get(at).is_some_and(|lexeme| lexeme.raw.eq_ignore_ascii_case(word));
    let mut text = String::new();
    for (at, lexeme) in lexemes.iter().enumerate() {
        let before = at.checked_sub(1).map(|before| &lexemes[before].token);
        let is_attached = matches!(lexeme.token, AdminToken::Symbol('.' | ',' | ')'))
            || matches!(before, None | Some(AdminToken::Symbol('.' | '(')));
        text += if is_attached { "" } else { " " };
        text += &match &lexeme.token {
            // Somebody may give a token in the place of its id, which has nine characters.
            _ if at == 2 && is_word(0, "drop") && is_word(1, "token") && lexeme.raw.len() != 9 => {
                "…".to_owned()
            }
            AdminToken::Text(_) if is_word(at.wrapping_sub(1), "password") => "'…'".to_owned(),
            AdminToken::Text(text) if text.to_ascii_uppercase().contains("AGE-SECRET-KEY-") => {
                "'…'".to_owned()
            }
            AdminToken::Text(text) => quote::text(text),
            AdminToken::Quoted(name) => quote::name(name),
            _ => lexeme.raw.clone(),
        };
    }
    one_line(&text)
}

pub fn one_line(text: &str) -> String {
    let mut line =
        String::from_iter(text.chars().take(MAX_CHARS).map(|c| if c.is_control() { ' ' } else { c }));
    line.extend(text.chars().nth(MAX_CHARS).map(|_| '…'));
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::language::lexer::lex;

    #[test]
    fn only_what_changes_nothing_is_a_viewers() {
        for (statement, role, is_order) in [
            ("SHOW SESSIONS OF s", Viewer, false),
            ("SHOW TOKENS", Admin, false),
            ("EXPLAIN RESTORE s.d", Viewer, false),
            ("SHOW RESTORE POINTS FROM ARCHIVE '/a'", Admin, false),
            ("REBALANCE NODE n1 DRY RUN", Viewer, false),
            ("REBALANCE SERVER run", Operator, true),
            ("UPGRADE NODE report KEEP", Operator, true),
            ("UPGRADE NODE n1 REPORT", Operator, false),
            ("CREATE SERVER s ADMIN u PASSWORD 'p'", Admin, true),
            ("ALTER OPERATOR eve PASSWORD 'p'", Viewer, true),
            ("ALTER OPERATOR eve ROLE admin PASSWORD 'p'", Admin, true),
            ("ALTER OPERATOR bob PASSWORD 'p'", Admin, true),
        ] {
            let permission = Permission::of(&lex(statement).unwrap());
            assert_eq!((permission.role_for("eve"), permission.is_order), (role, is_order), "{statement}");
        }
    }

    #[test]
    fn a_record_has_no_secret_and_one_line() {
        let text = |statement| recorded_text(&lex(statement).unwrap());
        assert_eq!(text("alter server s Password /* was 'old' */\n 'new'"), "alter server s Password '…'");
        assert_eq!(text("RECOVERY KEY '# made today\nAGE-SECRET-KEY-1X'"), "RECOVERY KEY '…'");
        assert_eq!(text("GRANT SUPERUSER ON s.d REASON 'a\nb'"), "GRANT SUPERUSER ON s.d REASON 'a b'");
        assert_eq!(
            [text("DROP TOKEN t5f03a1c9"), text("DROP TOKEN \"a-long-secret\"")],
            ["DROP TOKEN t5f03a1c9", "DROP TOKEN …"]
        );
    }
}
