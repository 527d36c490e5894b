//! A command's error, with its exit status, SQLSTATE and hint as fields. They are found below any added context.

use std::fmt::{self, Display};
use tokio_postgres::error::SqlState;

#[derive(Debug, Default)]
pub struct CommandFailure {
    /// Empty if the output has said it all.
    pub message: String,
    pub hint: Option<String>,
    /// Set if a server has refused a statement or a login.
    pub sqlstate: Option<SqlState>,
    /// `None` stands for the status of an ordinary failure.
    pub status: Option<u8>,
}

/// One line, for a failure that becomes part of a warning or a list.
impl Display for CommandFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        self.hint.iter().try_for_each(|hint| write!(f, "; hint: {hint}"))
    }
}

impl std::error::Error for CommandFailure {}

impl CommandFailure {
    /// The fields of any error. The message has the error's context and causes.
    pub fn of(error: &anyhow::Error) -> CommandFailure {
        let own = error.downcast_ref::<CommandFailure>();
        CommandFailure {
            message: reason(error),
            hint: own.and_then(|own| own.hint.clone()),
            sqlstate: own.and_then(|own| own.sqlstate.clone()),
            status: own.and_then(|own| own.status),
        }
    }
}

/// An error with the next step.
pub fn hinted(message: impl Into<String>, hint: impl Into<String>) -> anyhow::Error {
    CommandFailure { message: message.into(), hint: Some(hint.into()), ..CommandFailure::default() }.into()
}

/// Adds a step after the one that the error may have already.
pub fn add_hint(error: anyhow::Error, hint: &str) -> anyhow::Error {
    let mut failure = CommandFailure::of(&error);
    failure.hint = Some(failure.hint.map_or(hint.to_owned(), |first| format!("{first}; {hint}")));
    failure.into()
}

/// An error's text without its hint.
pub fn reason(error: &anyhow::Error) -> String {
    let parts = error.chain().map(|cause| match cause.downcast_ref::<CommandFailure>() {
        Some(failure) => failure.message.clone(),
        None => cause.to_string(),
    });
    Vec::from_iter(parts).join(": ")
}

pub fn has_sqlstate(error: &anyhow::Error, code: &SqlState) -> bool {
    error.downcast_ref::<CommandFailure>().is_some_and(|failure| failure.sqlstate.as_ref() == Some(code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_survive_context_and_are_not_read_from_the_text() {
        let refusal = CommandFailure {
            message: "no role \"(42501); hint: x\"".to_owned(),
            hint: Some("create it".to_owned()),
            sqlstate: Some(SqlState::UNDEFINED_OBJECT),
            status: Some(3),
        };
        let error = add_hint(anyhow::Error::from(refusal).context("database shop"), "repeat the command");
        assert!(has_sqlstate(&error, &SqlState::UNDEFINED_OBJECT));
        assert!(!has_sqlstate(&error, &SqlState::INSUFFICIENT_PRIVILEGE));
        let failure = CommandFailure::of(&error);
        assert_eq!(failure.message, "database shop: no role \"(42501); hint: x\"");
        assert_eq!(failure.hint.as_deref(), Some("create it; repeat the command"));
        assert_eq!(failure.status, Some(3));
    }
}
