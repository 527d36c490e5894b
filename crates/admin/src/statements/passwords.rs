//! Passwords in statements, and `ALTER SERVER … PASSWORD`.

use crate::language::cursor::TokenCursor;
use crate::result::StatementResult;
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::access::Verifier;
use quorate_model::{AccessCommand, Command, PartitionMap, SqlError, lookup};
use std::fmt;
use std::time::Duration;

pub(crate) const MAX_PASSWORD_BYTES: usize = 1024;
/// How long the statement waits for the server's databases.
const PATIENCE: Duration = Duration::from_secs(8);
/// Databases that a warning names.
const MAX_NAMED: usize = 10;

/// Redacted in `Debug` output.
pub struct Password(String);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

impl Password {
    /// Reads what follows the keyword.
    pub fn read(cursor: &mut TokenCursor<'_>) -> Result<Password, SqlError> {
        let password = cursor.text("the password in single quotes")?;
        if password.is_empty() || password.len() > MAX_PASSWORD_BYTES {
            return Err(SqlError::invalid_value(format!("a password has 1 to {MAX_PASSWORD_BYTES} bytes")));
        }
        Ok(Password(password))
    }

    /// Refuses one that would be read back as another.
    pub fn for_file(&self) -> Result<String, SqlError> {
        let is_plain = !self.0.contains(['\r', '\n', '\u{feff}']);
        is_plain
            .then(|| self.0.clone())
            .ok_or_else(|| SqlError::invalid_value("this password must be a single line"))
    }

    pub fn verifier(&self, session: &StatementContext) -> Verifier {
        Verifier(session.context.scram_verifier(&self.0))
    }
}

#[derive(Debug)]
pub struct SetServerPassword {
    pub server: String,
    pub password: Password,
}

impl AdminStatement for SetServerPassword {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let server = &self.server;
        lookup::server(&*session.current_map().await?, server)?;
        let command =
            AccessCommand::SetPassword { server: server.clone(), verifier: self.password.verifier(session) };
        session.propose(Command::Access(command)).await?;
        session.fresh_map().await;
        let mut watch = session.context.map_watch();
        let _ = tokio::time::timeout(PATIENCE, watch.wait_for(|map| pending(map, server).is_empty()))
            .await
            .is_ok();
        let pending = pending(&session.context.map(), server).join(", ");
        if !pending.is_empty() {
            session
                .warn(format!("{pending} will get the password as soon as a commit is possible there"))
                .await;
        }
        session
            .notice(format!("sessions that have logged in go on; KILL SESSIONS OF {server} ends them"))
            .await;
        Ok(StatementResult::Done("ALTER SERVER"))
    }
}

fn pending(map: &PartitionMap, server: &str) -> Vec<String> {
    let server = map.server_named(server).map(|server| server.id);
    let due = map
        .access
        .passwords
        .keys()
        .filter(|id| map.is_password_due(**id))
        .filter_map(|id| map.databases.get(id));
    due.filter(|database| Some(database.server) == server && !database.is_asleep())
        .take(MAX_NAMED)
        .map(|database| map.full_name(database))
        .collect()
}
