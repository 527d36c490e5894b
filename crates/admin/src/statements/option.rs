//! Parses option values of `ALTER … SET`.

use crate::error::AdminError;
use crate::language::cursor::TokenCursor;

/// Parses `= value` with `read`. `values` describes the valid values for the hint.
pub fn value<T>(
    cursor: &mut TokenCursor<'_>,
    values: &'static str,
    read: impl Fn(&str) -> Result<T, String>,
) -> Result<T, AdminError> {
    cursor.symbol('=')?;
    let at = cursor.at();
    let text = cursor.text_or_number(values)?;
    read(&text).map_err(|error| {
        AdminError::new("22023", error).with_position(at).with_hint(format!("Expected {values}."))
    })
}

/// Like [`value`], with a standard error message.
pub fn named<T>(
    cursor: &mut TokenCursor<'_>,
    option: &str,
    values: &'static str,
    named: impl Fn(&str) -> Option<T>,
) -> Result<T, AdminError> {
    value(cursor, values, |text| {
        named(text).ok_or_else(|| format!("\"{text}\" is not a valid value for {option}"))
    })
}
