//! `DROP DATABASE`: ends its sessions and stops every replica.

use super::StatementSpec;
use crate::permission::Permission;
use crate::result::{Column, StatementResult};
use crate::statement::{AdminStatement, OPERATION_COLUMNS, StatementContext};
use quorate_model::{Command, DatabaseName, SqlError, TenantCommand, lookup};
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["DROP", "DATABASE"],
    permission: Permission::ADMIN,
    syntax: "DROP DATABASE s.d [PURGE] [KEY 'k']",
    help: "ends the database's sessions and sets its data aside for UNDROP DATABASE; PURGE deletes it at once, and its backups",
    example: "DROP DATABASE shop.app",
    parse: |cursor| {
        Ok(Arc::new(DropDatabase {
            name: cursor.database()?,
            purges: cursor.accept("PURGE"),
            key: cursor.key()?,
        }))
    },
};

#[derive(Debug)]
struct DropDatabase {
    name: DatabaseName,
    purges: bool,
    key: Option<String>,
}

impl AdminStatement for DropDatabase {
    fn columns(&self) -> &'static [Column] {
        OPERATION_COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let map = session.fresh_map().await;
        lookup::target(&map, &self.name, self.key.as_deref())?;
        let sleeper =
            map.database_named(&self.name.server, &self.name.database).filter(|found| found.is_asleep());
        let (server, name, now_ms) =
            (self.name.server.clone(), self.name.database.clone(), session.context.now_ms());
        let is_kept = !self.purges;
        let command = if is_kept {
            Command::Tenant(TenantCommand::Drop {
                server,
                name,
                now_ms,
                by: format!("operator {}", session.user),
            })
        } else {
            Command::DropDatabase { server, name, now_ms }
        };
        let applied = session.propose_once(self.key.as_ref(), command).await?;
        if is_kept {
            let name = &self.name;
            session
                .notice(format!(
                    "its data is kept for a time (SHOW DROPPED); UNDROP DATABASE {name} brings it back, except for \
                     the rows of unlogged tables"
                ))
                .await;
            if let Some(sleeper) = sleeper
                && session.fresh_map().await.slept_unarchived(sleeper.id)
            {
                let warning = format!(
                    "the backups of {name} may lack its last commits, because it fell asleep before they were known to be \
                     archived; to keep them, UNDROP it and drop it again once SHOW BACKUPS shows it as ok"
                );
                session.warn(warning).await;
            }
        }
        if let Some(sleeper) = sleeper {
            super::dropped::warn_of_short_copy(session, &map, sleeper).await;
        }
        session.operation_started("DROP DATABASE", applied).await
    }
}
