//! Errors of the admin port: the SQLSTATE that PostgreSQL would use, a message and, where possible, a hint.

use pgwire::error::{ErrorInfo, PgWireError};
use quorate_model::CommandError;
use quorate_partition_map::MapError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdminError {
    pub code: &'static str,
    pub message: String,
    pub hint: Option<String>,
    /// Characters into the query, from 1.
    pub position: Option<usize>,
}

impl AdminError {
    pub fn new(code: &'static str, message: impl Into<String>) -> Self {
        AdminError { code, message: message.into(), hint: None, position: None }
    }

    pub fn syntax(message: impl Into<String>, position: usize) -> Self {
        AdminError::new("42601", message).with_position(position)
    }

    pub fn not_sql(position: usize) -> Self {
        AdminError::new("0A000", "this is the admin port: it accepts admin statements, not SQL")
            .with_position(position)
            .with_hint("SHOW HELP lists the statements. SQL goes to the client port of any node.")
    }

    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    pub fn with_position(mut self, position: usize) -> Self {
        self.position = Some(position);
        self
    }

    pub fn into_info(self, severity: &str) -> ErrorInfo {
        let mut info = ErrorInfo::new(severity.to_owned(), self.code.to_owned(), self.message);
        info.severity_nonlocalized = Some(severity.to_owned());
        info.hint = self.hint;
        info.position = self.position.map(|p| p.to_string());
        info
    }
}

impl From<AdminError> for PgWireError {
    fn from(error: AdminError) -> Self {
        PgWireError::UserError(Box::new(error.into_info("ERROR")))
    }
}

impl From<CommandError> for AdminError {
    fn from(refusal: CommandError) -> Self {
        let (code, hint) = match &refusal {
            CommandError::NoSuchServer(_) | CommandError::NoSuchReplica(_) => ("42704", None),
            CommandError::NoSuchDatabase(_) => ("3D000", Some("SHOW DATABASES lists them.".to_owned())),
            CommandError::NoSuchNode(_) => ("42704", Some("SHOW NODES lists them.".to_owned())),
            CommandError::NoSuchOperation(_) => ("42704", Some("SHOW OPERATIONS lists them.".to_owned())),
            CommandError::AlreadyExists(what) if what.starts_with("database") => ("42P04", None),
            CommandError::AlreadyExists(_) => ("42710", None),
            CommandError::InvalidName(_) => ("42602", None),
            CommandError::ServerNotEmpty(_) => ("2BP01", None),
            CommandError::Stale { .. } => ("40001", Some("Repeat the statement.".to_owned())),
            CommandError::WrongPhase(_) => ("55000", None),
            CommandError::Busy(id) => ("55006", Some(format!("WAIT OPERATION {id} waits until it ends."))),
            CommandError::Superseded { .. } => ("40001", None),
            CommandError::NotCancellable { .. } => ("55000", None),
            CommandError::KeyTaken { operation, .. } => {
                ("42710", Some(format!("SHOW OPERATIONS describes {operation}; use another key.")))
            }
            CommandError::Unsafe(_) => ("55000", None),
            CommandError::LimitReached(_) => ("53400", None),
            CommandError::NoSuchOperator(_) => ("42704", Some("SHOW OPERATORS lists them.".to_owned())),
            CommandError::NoSuchTier(_) => ("42704", Some("SHOW TIERS lists them.".to_owned())),
            CommandError::Contradictory(_) => (
                "22023",
                Some(
                    "Lower cpu or raise cpu_max. SHOW OBJECTIVES lists the values that are inherited."
                        .to_owned(),
                ),
            ),
            CommandError::Unpromisable(_) => {
                let hint = "Give that term a lower value in the same statement; it overrides a tier's. Or make room: SHOW NODES \
                    lists what each node promises.";
                ("53000", Some(hint.to_owned()))
            }
        };
        AdminError { hint, ..AdminError::new(code, refusal.to_string()) }
    }
}

impl From<MapError> for AdminError {
    fn from(error: MapError) -> Self {
        match error {
            MapError::Refused(refusal) => refusal.into(),
            MapError::NoLeader => AdminError::new(
                "57P03",
                "the nodes have no leader now, so nothing can be changed",
            )
            .with_hint("More than half of the map's voters must run and reach each other; SHOW NODES shows which do."),
            MapError::Timeout(_) => AdminError::new(
                "08007",
                "no answer came in time; the statement may or may not have been carried out",
            )
            .with_hint("SHOW OPERATIONS and SHOW DATABASES show the outcome."),
            other => AdminError::new("57P03", other.to_string()),
        }
    }
}
