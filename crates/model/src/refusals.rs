//! Turns the refusals of the map into errors for clients.

use crate::{CommandError, SqlError};

/// The hints name statements of the admin port.
impl From<CommandError> for SqlError {
    fn from(refusal: CommandError) -> SqlError {
        use CommandError::*;
        let message = refusal.to_string();
        match refusal {
            NoSuchServer(_) | NoSuchReplica(_) => SqlError::unknown_object(message),
            NoSuchDatabase(_) => SqlError::unknown_database(message).hint("SHOW DATABASES lists them."),
            NoSuchNode(_) => SqlError::unknown_object(message).hint("SHOW NODES lists them."),
            NoSuchOperation(_) => SqlError::unknown_object(message).hint("SHOW OPERATIONS lists them."),
            NoSuchOperator(_) => SqlError::unknown_object(message).hint("SHOW OPERATORS lists them."),
            NoSuchRegion(_) => SqlError::unknown_object(message).hint("SHOW REGIONS lists them."),
            NoSuchTier(_) => SqlError::unknown_object(message).hint("SHOW TIERS lists them."),
            // Snapshots store this variant, so it cannot gain a field for the kind.
            AlreadyExists(what) if what.starts_with(CommandError::DATABASE_KIND) => SqlError::duplicate_database(message),
            AlreadyExists(_) => SqlError::duplicate_object(message),
            KeyTaken { operation, .. } => {
                SqlError::duplicate_object(message).hint(format!("SHOW OPERATIONS describes {operation}; use another key."))
            }
            InvalidName(_) => SqlError::invalid_name(message),
            ServerNotEmpty(_) => SqlError::has_dependents(message),
            Stale { .. } => SqlError::retry(message).hint("Repeat the statement."),
            Superseded { .. } => SqlError::retry(message),
            WrongPhase(_) | NotCancellable { .. } | Unsafe(_) => SqlError::wrong_state(message),
            Busy(id) => SqlError::in_use(message).hint(format!("WAIT OPERATION {id} waits until it ends.")),
            LimitReached(_) => SqlError::limit_reached(message),
            Contradictory(_) => SqlError::invalid_value(message)
                .hint("Lower cpu or raise cpu_max. SHOW OBJECTIVES lists the values that are inherited."),
            Unpromisable(_) => SqlError::no_resources(message).hint(
                "Give that term a lower value in the same statement; it overrides a tier's. Or make room: SHOW NODES \
                lists what each node promises.",
            ),
        }
    }
}
