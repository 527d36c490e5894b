//! The error or notice that a client gets, at the client port and at the admin port.

use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// Its texts are safe to show: no addresses, paths or secrets. Between nodes it has no severity and no position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SqlError {
    #[serde(skip, default = "error_severity")]
    pub severity: &'static str,
    /// The SQLSTATE that PostgreSQL would use.
    pub code: Cow<'static, str>,
    pub message: String,
    pub detail: Option<String>,
    pub hint: Option<String>,
    /// Characters into the query, from 1.
    #[serde(skip)]
    pub position: Option<u32>,
}

fn error_severity() -> &'static str {
    "ERROR"
}

/// A constant and a constructor for each SQLSTATE.
macro_rules! codes {
    ($($code:literal $constant:ident $constructor:ident,)*) => {
        impl SqlError {$(
            pub const $constant: &'static str = $code;

            pub fn $constructor(message: impl Into<String>) -> SqlError {
                SqlError::new($code, message)
            }
        )*}
    };
}

codes! {
    "08007" UNKNOWN_OUTCOME unknown_outcome,
    "08P01" PROTOCOL_VIOLATION protocol_violation,
    "0A000" NOT_SUPPORTED not_supported,
    "22007" INVALID_TIME invalid_time,
    "22023" INVALID_VALUE invalid_value,
    "25001" IN_TRANSACTION in_transaction,
    "25P02" FAILED_TRANSACTION failed_transaction,
    "26000" UNKNOWN_STATEMENT unknown_statement,
    "28000" LOGIN_REFUSED login_refused,
    "28P01" WRONG_PASSWORD wrong_password,
    "2BP01" HAS_DEPENDENTS has_dependents,
    "3D000" UNKNOWN_DATABASE unknown_database,
    "40001" RETRY retry,
    "40003" UNKNOWN_COMPLETION unknown_completion,
    "42501" PERMISSION_DENIED permission_denied,
    "42601" SYNTAX syntax,
    "42602" INVALID_NAME invalid_name,
    "42704" UNKNOWN_OBJECT unknown_object,
    "42710" DUPLICATE_OBJECT duplicate_object,
    "42809" WRONG_OBJECT_TYPE wrong_object_type,
    "42939" RESERVED_NAME reserved_name,
    "42P04" DUPLICATE_DATABASE duplicate_database,
    "53000" NO_RESOURCES no_resources,
    "53100" DISK_FULL disk_full,
    "53200" OUT_OF_MEMORY out_of_memory,
    "53300" TOO_MANY_CONNECTIONS too_many_connections,
    "53400" LIMIT_REACHED limit_reached,
    "54000" TOO_LARGE too_large,
    "55000" WRONG_STATE wrong_state,
    "55006" IN_USE in_use,
    "55P02" FIXED_PARAMETER fixed_parameter,
    "57014" CANCELLED cancelled,
    "57P01" SHUTDOWN shutdown,
    "57P02" CRASH crash,
    "57P03" UNAVAILABLE unavailable,
    "58000" SYSTEM system,
    "58030" IO io,
    "XX000" INTERNAL internal,
}

impl SqlError {
    pub const NOTICE: &'static str = "00000";
    /// PostgreSQL's message for a full lock table. Its SQLSTATE, 53200, also stands for a machine without memory.
    pub const LOCK_TABLE_FULL_MESSAGE: &'static str = "out of shared memory";

    pub fn new(code: impl Into<Cow<'static, str>>, message: impl Into<String>) -> SqlError {
        let (code, message) = (code.into(), message.into());
        SqlError { severity: error_severity(), code, message, detail: None, hint: None, position: None }
    }

    pub fn notice(message: impl Into<String>) -> SqlError {
        SqlError { severity: "NOTICE", ..SqlError::new(SqlError::NOTICE, message) }
    }

    pub fn warning(message: impl Into<String>) -> SqlError {
        SqlError { severity: "WARNING", ..SqlError::new("01000", message) }
    }

    /// As an error that ends the session.
    pub fn fatal(self) -> SqlError {
        SqlError { severity: "FATAL", ..self }
    }

    pub fn detail(self, text: impl Into<String>) -> SqlError {
        SqlError { detail: Some(text.into()), ..self }
    }

    pub fn hint(self, text: impl Into<String>) -> SqlError {
        SqlError { hint: Some(text.into()), ..self }
    }

    pub fn at(self, position: usize) -> SqlError {
        SqlError { position: position.try_into().ok(), ..self }
    }

    /// As an ErrorResponse or a NoticeResponse.
    pub fn bytes(&self) -> Vec<u8> {
        let tag = if matches!(self.severity, "NOTICE" | "WARNING") { b'N' } else { b'E' };
        let (mut out, position) = (vec![tag, 0, 0, 0, 0], self.position.map(|at| at.to_string()));
        let (severity, code, message) = (Some(self.severity), Some(&*self.code), Some(&*self.message));
        let texts = [
            severity,
            severity,
            code,
            message,
            self.detail.as_deref(),
            self.hint.as_deref(),
            position.as_deref(),
        ];
        for (field, text) in b"SVCMDHP".iter().zip(texts).filter_map(|(field, text)| Some((*field, text?))) {
            // A zero byte would end the string.
            out.extend([field].into_iter().chain(text.bytes().filter(|byte| *byte != 0)).chain([0]));
        }
        out.push(0);
        let length = out.len() as u32 - 1;
        out[1..5].copy_from_slice(&length.to_be_bytes());
        out
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend(self.bytes());
    }
}
