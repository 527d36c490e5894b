//! An error or a notice on its way to a client, perhaps through another node.

use quorate_model::CommandError;
use quorate_partition_map::MapError;
use quorate_proxy::ServerAnswer;
use quorate_proxy::codec::header::HEADER_BYTES;
use quorate_proxy::codec::reply::{ErrorReply, amended};
use serde::{Deserialize, Serialize};
use tokio_postgres::error::DbError;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Told {
    pub code: String,
    pub message: String,
    pub detail: Option<String>,
    pub hint: Option<String>,
}

/// How a request has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    pub warnings: Vec<Told>,
    pub error: Option<Told>,
}

impl Told {
    pub fn new(code: &str, message: impl Into<String>) -> Told {
        Told { code: code.to_owned(), message: message.into(), ..Told::default() }
    }

    pub fn detail(self, text: impl Into<String>) -> Told {
        Told { detail: Some(text.into()), ..self }
    }

    pub fn hint(self, text: impl Into<String>) -> Told {
        Told { hint: Some(text.into()), ..self }
    }

    /// What may work a moment later, or at another primary.
    pub fn unavailable(why: impl ToString) -> Told {
        Told::new("57P03", why.to_string())
    }

    pub fn is_unavailable(&self) -> bool {
        self.code == "57P03"
    }

    /// With the SQLSTATE of a login that cannot go on now.
    pub fn into_fatal(self) -> ErrorReply {
        ErrorReply { detail: self.detail, hint: self.hint, ..ErrorReply::fatal("57P03", self.message) }
    }

    fn bytes(self, severity: &'static str) -> Vec<u8> {
        let Told { code, message, detail, hint } = self;
        let reply = ErrorReply { severity, code: "", message, detail, hint };
        let mut bytes = amended(&reply.bytes()[HEADER_BYTES..], &[(b'C', code.as_bytes())]);
        bytes[0] = if severity == "ERROR" { b'E' } else { b'N' };
        bytes
    }
}

impl From<Outcome> for ServerAnswer {
    fn from(Outcome { warnings, error }: Outcome) -> ServerAnswer {
        let notice = |told: Told| {
            let severity = if told.code == "00000" { "NOTICE" } else { "WARNING" };
            told.bytes(severity)
        };
        ServerAnswer {
            notices: warnings.into_iter().flat_map(notice).collect(),
            error: error.map(|told| told.bytes("ERROR")),
        }
    }
}

impl From<&DbError> for Told {
    fn from(error: &DbError) -> Told {
        let (detail, hint) = (error.detail().map(str::to_owned), error.hint().map(str::to_owned));
        Told { detail, hint, ..Told::new(error.code().code(), error.message()) }
    }
}

impl From<tokio_postgres::Error> for Told {
    fn from(error: tokio_postgres::Error) -> Told {
        // The others end the daemon's session, not the client's.
        error
            .as_db_error()
            .filter(|said| said.severity() == "ERROR")
            .map_or_else(|| Told::unavailable(&error), Told::from)
    }
}

impl From<serde_json::Error> for Told {
    fn from(error: serde_json::Error) -> Told {
        // Its text might quote a verifier.
        Told::new("XX000", format!("the catalog has an unexpected form ({:?})", error.classify()))
    }
}

impl From<MapError> for Told {
    fn from(error: MapError) -> Told {
        let told = |code| Told::new(code, error.to_string());
        match &error {
            MapError::Refused(CommandError::AlreadyExists(_)) => told("42P04"),
            MapError::Refused(CommandError::NoSuchDatabase(_)) => told("3D000"),
            MapError::Refused(CommandError::InvalidName(_)) => told("42602"),
            MapError::Refused(CommandError::LimitReached(_)) | MapError::TooLarge(_) => told("53400"),
            MapError::Refused(CommandError::Unpromisable(_)) => told("53000"),
            MapError::Refused(_) => told("55000").hint("Retry in a moment."),
            MapError::Timeout(_) => {
                told("08007").hint("The statement may still take effect. Check before you repeat it.")
            }
            MapError::NoLeader | MapError::Stopped => told("57P03").hint("Retry when most nodes are back."),
        }
    }
}
