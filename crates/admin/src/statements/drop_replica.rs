//! `DROP REPLICA`: deletes a quarantined replica. The coordinator manages all others.

use super::StatementSpec;
use crate::permission::Permission;
use crate::result::StatementResult;
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::{Command, CommandError, DatabaseChange, DatabaseName, ReplicaId, SqlError, lookup};
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["DROP", "REPLICA"],
    permission: Permission::ADMIN,
    syntax: "DROP REPLICA s.d r5",
    help: "deletes a replica that a forced recovery quarantined",
    example: "DROP REPLICA shop.app r5",
    parse: |cursor| Ok(Arc::new(DropReplica { name: cursor.database()?, replica: cursor.replica()? })),
};

#[derive(Debug)]
struct DropReplica {
    name: DatabaseName,
    replica: ReplicaId,
}

impl AdminStatement for DropReplica {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        // The coordinator may change the record concurrently, so a conflict is retried.
        for _ in 1..TRIES {
            match self.try_drop(session).await {
                Err(stale) if stale.code == SqlError::RETRY => {}
                other => return other,
            }
        }
        self.try_drop(session).await
    }
}

const TRIES: u32 = 10;

impl DropReplica {
    async fn try_drop(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let map = session.fresh_map().await;
        let database = lookup::database(&map, &self.name)?;
        if !database.replicas.contains_key(&self.replica) {
            return Err(CommandError::NoSuchReplica(self.replica).into());
        }
        if !database.is_quarantined(self.replica) {
            let message = format!("{} is not quarantined: it belongs to {}", self.replica, self.name);
            return Err(SqlError::wrong_state(message).hint("MOVE REPLICA moves a replica to another node."));
        }
        let change = DatabaseChange::DropReplica { replica: self.replica };
        let command = Command::Reconfigure { database: database.id, version: database.version, change };
        session.propose(command).await?;
        Ok(StatementResult::Done("DROP REPLICA"))
    }
}
