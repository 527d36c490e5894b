//! Statement results and their wire encoding. Scripts depend on the names and the order of columns, so new
//! columns go at the end.

use pgwire::api::Type;
use pgwire::api::portal::Format;
use pgwire::api::results::{DataRowEncoder, FieldFormat, FieldInfo, QueryResponse, Response, Tag};
use pgwire::error::PgWireResult;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnType {
    Text,
    Int,
    Bool,
    Float,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Column {
    pub name: &'static str,
    pub kind: ColumnType,
    /// Shown in the reference.
    pub meaning: &'static str,
}

pub const fn text(name: &'static str, meaning: &'static str) -> Column {
    Column { name, meaning, kind: ColumnType::Text }
}

pub const fn int(name: &'static str, meaning: &'static str) -> Column {
    Column { name, meaning, kind: ColumnType::Int }
}

pub const fn boolean(name: &'static str, meaning: &'static str) -> Column {
    Column { name, meaning, kind: ColumnType::Bool }
}

pub const fn float(name: &'static str, meaning: &'static str) -> Column {
    Column { name, meaning, kind: ColumnType::Float }
}

#[derive(Clone, Debug, PartialEq)]
pub enum ResultValue {
    Null,
    Text(String),
    Int(i64),
    Bool(bool),
    Float(f64),
}

impl From<&str> for ResultValue {
    fn from(text: &str) -> Self {
        ResultValue::Text(text.to_owned())
    }
}

impl From<String> for ResultValue {
    fn from(text: String) -> Self {
        ResultValue::Text(text)
    }
}

impl From<u64> for ResultValue {
    fn from(number: u64) -> Self {
        ResultValue::Int(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

impl From<u32> for ResultValue {
    fn from(number: u32) -> Self {
        ResultValue::Int(i64::from(number))
    }
}

impl From<usize> for ResultValue {
    fn from(number: usize) -> Self {
        ResultValue::Int(i64::try_from(number).unwrap_or(i64::MAX))
    }
}

impl From<bool> for ResultValue {
    fn from(truth: bool) -> Self {
        ResultValue::Bool(truth)
    }
}

impl From<f64> for ResultValue {
    fn from(number: f64) -> Self {
        ResultValue::Float(number)
    }
}

impl<T: Into<ResultValue>> From<Option<T>> for ResultValue {
    fn from(value: Option<T>) -> Self {
        value.map_or(ResultValue::Null, Into::into)
    }
}

pub type ResultRow = Vec<ResultValue>;

#[derive(Clone, Debug, PartialEq)]
pub enum StatementResult {
    Rows {
        tag: &'static str,
        columns: &'static [Column],
        rows: Vec<ResultRow>,
    },
    /// A command tag without rows.
    Done(&'static str),
    /// Drivers send BEGIN, so it is accepted. Statements still take effect immediately.
    Begin,
    End(&'static str),
}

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
            for (value, column) in row.iter().zip(columns) {
                encode(&mut encoder, value, column.kind)?;
            }
            encoded.push(Ok(encoder.take_row()));
        }
        let mut response = QueryResponse::new(fields, futures::stream::iter(encoded));
        response.set_command_tag(tag);
        Ok(Response::Query(response))
    }
}

fn encode(encoder: &mut DataRowEncoder, value: &ResultValue, kind: ColumnType) -> PgWireResult<()> {
    match (value, kind) {
        // A log may hold one, and a client would take it for the end.
        (ResultValue::Text(text), _) if text.contains('\0') => encoder.encode_field(&text.replace('\0', "")),
        (ResultValue::Text(text), _) => encoder.encode_field(text),
        (ResultValue::Int(number), _) => encoder.encode_field(number),
        (ResultValue::Bool(truth), _) => encoder.encode_field(truth),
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
