//! Parses option values of `ALTER … SET`.

use crate::language::cursor::TokenCursor;
use quorate_model::SqlError;

/// Parses `= value` with `read`. `values` describes the valid values for the hint.
pub fn value<T>(
    cursor: &mut TokenCursor<'_>,
    values: &'static str,
    read: impl Fn(&str) -> Result<T, String>,
) -> Result<T, SqlError> {
    cursor.symbol('=')?;
    let at = cursor.at();
    let text = cursor.text_or_number(values)?;
    read(&text).map_err(|error| SqlError::invalid_value(error).at(at).hint(format!("Expected {values}.")))
}

/// Like [`value`], with a standard error message.
pub fn named<T>(
    cursor: &mut TokenCursor<'_>,
    option: &str,
    values: &'static str,
    named: impl Fn(&str) -> Option<T>,
) -> Result<T, SqlError> {
    value(cursor, values, |text| {
        named(text).ok_or_else(|| format!("\"{text}\" is not a valid value for {option}"))
    })
}
