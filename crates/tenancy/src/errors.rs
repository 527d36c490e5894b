//! Errors and notices as a tenant gets them, perhaps through another node.

use quorate_model::{CommandError, SqlError};
use quorate_partition_map::MapError;
use quorate_proxy::ServerAnswer;
use serde::{Deserialize, Serialize};
use tokio_postgres::error::DbError;

/// How a request has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    pub warnings: Vec<SqlError>,
    pub error: Option<SqlError>,
}

impl From<Outcome> for ServerAnswer {
    fn from(Outcome { warnings, error }: Outcome) -> ServerAnswer {
        // The severity is not sent between nodes.
        let notice = |warning: SqlError| {
            let severity = if warning.code == SqlError::NOTICE { "NOTICE" } else { "WARNING" };
            SqlError { severity, ..warning }.bytes()
        };
        ServerAnswer {
            notices: warnings.into_iter().flat_map(notice).collect(),
            error: error.map(|error| SqlError { severity: "ERROR", ..error }.bytes()),
        }
    }
}

pub fn from_server(error: &DbError) -> SqlError {
    let (detail, hint) = (error.detail().map(str::to_owned), error.hint().map(str::to_owned));
    SqlError { detail, hint, ..SqlError::new(error.code().code().to_owned(), error.message()) }
}

pub fn from_driver(error: tokio_postgres::Error) -> SqlError {
    // The other severities end the daemon's session, not the client's.
    let of_statement = error.as_db_error().filter(|error| error.severity() == "ERROR");
    of_statement.map_or_else(|| SqlError::unavailable(error.to_string()), from_server)
}

pub fn from_json(error: serde_json::Error) -> SqlError {
    // Its text might quote a verifier.
    SqlError::internal(format!("the catalog has an unexpected form ({:?})", error.classify()))
}

/// The conversion for operators has hints, and some codes, that need the admin port.
pub fn from_map(error: MapError) -> SqlError {
    use CommandError::*;
    let message = error.to_string();
    match error {
        MapError::Refused(AlreadyExists(_)) => SqlError::duplicate_database(message),
        MapError::Refused(NoSuchDatabase(_) | InvalidName(_) | LimitReached(_) | Unpromisable(_)) => {
            SqlError { hint: None, ..error.into() }
        }
        MapError::Refused(_) => SqlError::wrong_state(message).hint("Retry in a moment."),
        MapError::TooLarge(_) => SqlError::limit_reached(message),
        MapError::Timeout(_) => SqlError::unknown_outcome(message)
            .hint("The statement may still take effect. Check before you repeat it."),
        MapError::NoLeader | MapError::Stopped => {
            SqlError::unavailable(message).hint("Retry when most nodes are back.")
        }
    }
}
