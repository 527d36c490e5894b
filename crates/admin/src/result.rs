//! Statement results. Scripts depend on the names and the order of columns, so new
//! columns go at the end.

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
