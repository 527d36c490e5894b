//! Makes any text a single token of a statement.

pub use quorate_sql::quote::{identifier as name, standard_literal as text};

#[cfg(test)]
mod tests {
    use crate::language::lexer::{AdminToken, lex};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn what_is_quoted_stays_one_token(typed in "[a'\"\\\\;/*\n-]{1,12}") {
            let lexemes = lex(&format!("{} {}", super::name(&typed), super::text(&typed))).unwrap();
            let tokens: Vec<_> = lexemes.into_iter().map(|lexeme| lexeme.token).collect();
            prop_assert_eq!(tokens, [AdminToken::Quoted(typed.clone()), AdminToken::Text(typed)]);
        }
    }
}
