//! What records and listings show of admin statements and of parameters. Pure.

use crate::auth::TOKEN_PREFIX;
use crate::language::cursor::Exposure;
use crate::language::lexer::{AdminToken, Lexeme};
use crate::language::quote;
use quorate_model::OperatorRole;
use quorate_proxy::sql::secrets::{
    HIDDEN, HIDDEN_STRING, find_credentials, is_custom_parameter, names_secret,
};

/// A shorter text may name a database of a server called q1.
const MIN_JOIN_TOKEN_BYTES: usize = 68;

/// Only admins read the values of custom parameters.
pub fn parameter_value(name: &str, value: &str, reader: OperatorRole) -> String {
    if reader < OperatorRole::Admin && is_custom_parameter(name) { HIDDEN } else { value }.to_owned()
}

/// Recognises a secret that was given in the place of something public.
pub(crate) fn looks_secret(text: &str) -> bool {
    let lower = text.trim().to_ascii_lowercase();
    let is_join_token =
        lower.len() >= MIN_JOIN_TOKEN_BYTES && ["q1.", "qr1."].iter().any(|start| lower.starts_with(start));
    is_join_token
        || [TOKEN_PREFIX, "age-secret-key-", "private key-----"].iter().any(|mark| lower.contains(mark))
        || find_credentials(text).is_some()
}

/// Returns the statement on one line, without comments and the tokens that are less exposed than `least`.
pub(crate) fn recorded_text(lexemes: &[Lexeme], exposures: &[Exposure], least: Exposure) -> String {
    let mut text = String::new();
    for (lexeme, exposure) in lexemes.iter().zip(exposures) {
        let is_hidden = *exposure < least;
        let shown = match &lexeme.token {
            AdminToken::Text(value) if is_hidden || looks_secret(value) => HIDDEN_STRING.to_owned(),
            _ if is_hidden && text.ends_with(HIDDEN) => continue,
            _ if is_hidden || looks_secret(&lexeme.raw) => HIDDEN.to_owned(),
            AdminToken::Text(value) => quote::text(value),
            _ => lexeme.raw.clone(),
        };
        let is_attached = text.is_empty() || text.ends_with(['.', '(']) || shown.starts_with(['.', ',', ')']);
        text += if is_attached { "" } else { " " };
        text += &shown;
    }
    text.replace(char::is_control, " ")
}

/// Release 0.9 stored the values of all parameters in the map's events. This cuts such a statement at its first secret.
pub(crate) fn stored_order(statement: &str) -> String {
    let words = Vec::from_iter(statement.split(' '));
    let is_exposed = |three: &[&str]| {
        let name = three[0].trim_start_matches('(');
        (names_secret(name) || is_custom_parameter(name))
            && (three[1] == "=" || three[1].eq_ignore_ascii_case("to"))
            && !three[2].contains(HIDDEN)
    };
    let set = words.iter().position(|word| word.eq_ignore_ascii_case("set")).unwrap_or(words.len());
    match words[set..].windows(3).position(is_exposed) {
        Some(at) => format!("{} {HIDDEN}", words[..set + at + 2].join(" ")),
        None => statement.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_of_the_previous_release_loses_its_secret() {
        assert_eq!(stored_order("ALTER SERVER s SET password = 'a b'"), "ALTER SERVER s SET password = …");
        for kept in ["SWITCHOVER DATABASE s.d TO n1", "ALTER SERVER s SET (app.key = '…', work_mem = '8MB')"]
        {
            assert_eq!(stored_order(kept), kept);
        }
    }
}
