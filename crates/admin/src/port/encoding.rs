//! Results and errors as pgwire sends them.

use crate::result::{Column, ColumnType, ResultValue, StatementResult};
use pgwire::api::Type;
use pgwire::api::portal::Format;
use pgwire::api::results::{DataRowEncoder, FieldFormat, FieldInfo, QueryResponse, Response, Tag};
use pgwire::error::{ErrorInfo, PgWireError, PgWireResult};
use quorate_model::SqlError;
use std::sync::Arc;

impl StatementResult {
    /// Encodes the result in the format that the client requested.
    pub fn into_response(self, format: &Format) -> PgWireResult<Response> {
        let (tag, columns, rows) = match self {
            StatementResult::Done(tag) => return Ok(Response::Execution(Tag::new(tag))),
            StatementResult::Begin => return Ok(Response::TransactionStart(Tag::new("BEGIN"))),
            StatementResult::End(tag) => return Ok(Response::TransactionEnd(Tag::new(tag))),
            StatementResult::Rows { tag, columns, rows } => (tag, columns, rows),
        };
        let fields = Arc::new(fields(columns, format));
        let mut encoder = DataRowEncoder::new(fields.clone());
        let mut encoded = Vec::with_capacity(rows.len());
        for row in rows {
            debug_assert_eq!(row.len(), columns.len(), "{tag}");
            for ((value, column), field) in row.iter().zip(columns).zip(fields.iter()) {
                encode(&mut encoder, value, column.kind, field.format())?;
            }
            encoded.push(Ok(encoder.take_row()));
        }
        let mut response = QueryResponse::new(fields, futures::stream::iter(encoded));
        response.set_command_tag(tag);
        Ok(Response::Query(response))
    }
}

fn encode(
    encoder: &mut DataRowEncoder,
    value: &ResultValue,
    kind: ColumnType,
    format: FieldFormat,
) -> PgWireResult<()> {
    match (value, kind) {
        // A log may hold one, and a client would take it for the end.
        (ResultValue::Text(text), _) if text.contains('\0') => encoder.encode_field(&text.replace('\0', "")),
        (ResultValue::Text(text), _) => encoder.encode_field(text),
        (ResultValue::Int(number), _) => encoder.encode_field(number),
        (ResultValue::Bool(truth), _) => encoder.encode_field(truth),
        // pgwire would write 1.0 as 1, which would also reach the commands' JSON.
        (ResultValue::Float(number), _) if format == FieldFormat::Text => {
            encoder.encode_field(&format!("{number:?}"))
        }
        (ResultValue::Float(number), _) => encoder.encode_field(number),
        (ResultValue::Null, ColumnType::Text) => encoder.encode_field(&None::<String>),
        (ResultValue::Null, ColumnType::Int) => encoder.encode_field(&None::<i64>),
        (ResultValue::Null, ColumnType::Bool) => encoder.encode_field(&None::<bool>),
        (ResultValue::Null, ColumnType::Float) => encoder.encode_field(&None::<f64>),
    }
}

pub fn fields(columns: &[Column], format: &Format) -> Vec<FieldInfo> {
    columns
        .iter()
        .enumerate()
        .map(|(i, column)| {
            let (datatype, size) = match column.kind {
                ColumnType::Text => (Type::TEXT, -1),
                ColumnType::Int => (Type::INT8, 8),
                ColumnType::Bool => (Type::BOOL, 1),
                ColumnType::Float => (Type::FLOAT8, 8),
            };
            FieldInfo::new(column.name.to_owned(), None, None, datatype, format_of(format, i))
                .with_type_size(size)
        })
        .collect()
}

/// `Format::format_for` panics when a client names fewer formats than there are columns.
fn format_of(format: &Format, column: usize) -> FieldFormat {
    match format {
        Format::Individual(codes) => codes.get(column).copied().map_or(FieldFormat::Text, FieldFormat::from),
        unified => unified.format_for(0),
    }
}

pub(super) fn error_info(error: SqlError) -> ErrorInfo {
    let SqlError { severity, code, message, detail, hint, position } = error;
    let mut info = ErrorInfo::new(severity.to_owned(), code.into_owned(), message);
    info.severity_nonlocalized = Some(severity.to_owned());
    (info.detail, info.hint, info.position) = (detail, hint, position.map(|at| at.to_string()));
    info
}

pub(super) fn user_error(error: SqlError) -> PgWireError {
    PgWireError::UserError(Box::new(error_info(error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_float_keeps_its_decimal_point() {
        let field = FieldInfo::new("ratio".to_owned(), None, None, Type::FLOAT8, FieldFormat::Text);
        let mut encoder = DataRowEncoder::new(Arc::new(vec![field]));
        encode(&mut encoder, &ResultValue::Float(1.0), ColumnType::Float, FieldFormat::Text).unwrap();
        assert_eq!(&encoder.take_row().data[..], b"\0\0\0\x031.0");
    }
}
