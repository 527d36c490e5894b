//! Validates the names of servers, logins, databases and nodes.

use crate::CommandError;
use crate::map::{MAX_NAME, RESERVED_DATABASES};

/// Names are lower-case identifiers, so that they need no quotes in SQL, DNS labels or file names.
pub fn check_name(what: &str, name: &str) -> Result<(), CommandError> {
    let valid_start = name.starts_with(|c: char| c.is_ascii_lowercase() || c == '_');
    let valid_chars =
        name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_' || c == '-');
    if valid_start && valid_chars && name.len() <= MAX_NAME {
        return Ok(());
    }
    Err(CommandError::InvalidName(format!(
        "{what} name \"{name}\" is not usable: a lower-case letter or underscore, then up to {} lower-case letters, digits, \"_\" or \"-\"",
        MAX_NAME - 1
    )))
}

/// A node is usually named after its host, so its name may also begin with a digit and contain dots.
pub fn check_node_name(name: &str) -> Result<(), CommandError> {
    let is_valid = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "_-.".contains(c);
    if (1..=MAX_NAME).contains(&name.len()) && name.chars().all(is_valid) && !name.starts_with(['-', '.']) {
        return Ok(());
    }
    Err(CommandError::InvalidName(format!(
        "node name \"{name}\" is not usable: up to {MAX_NAME} lower-case letters, digits, \"_\", \"-\" or \".\""
    )))
}

/// For names that applications choose, which may also have capitals and begin with a digit.
pub fn check_database_name(name: &str) -> Result<(), CommandError> {
    if RESERVED_DATABASES.contains(&name) {
        return Err(CommandError::InvalidName(format!("database name \"{name}\" is reserved")));
    }
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
    if (1..=MAX_NAME).contains(&name.len()) && name.chars().all(is_valid) && !name.starts_with('-') {
        return Ok(());
    }
    Err(CommandError::InvalidName(format!(
        "database name {name:?} is not usable: up to {MAX_NAME} ASCII letters, digits, \"_\" or \"-\""
    )))
}
