//! `DROP DATABASE`: ends its sessions and deletes every replica.

use super::{StatementSpec, lookup};
use crate::admin::error::AdminError;
use crate::admin::language::cursor::DatabaseName;
use crate::admin::result::{Column, StatementResult};
use crate::admin::statement::{AdminStatement, OPERATION_COLUMNS, StatementContext};
use quorate_model::Command;
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["DROP", "DATABASE"],
    syntax: "DROP DATABASE s.d [KEY 'k']",
    help: "ends the database's sessions and deletes every replica",
    example: "DROP DATABASE shop.app",
    parse: |cursor| Ok(Arc::new(DropDatabase { name: cursor.database()?, key: cursor.key()? })),
};

#[derive(Debug)]
struct DropDatabase {
    name: DatabaseName,
    key: Option<String>,
}

#[async_trait::async_trait]
impl AdminStatement for DropDatabase {
    fn columns(&self) -> &'static [Column] {
        OPERATION_COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, AdminError> {
        lookup::target(&*session.fresh_map().await, &self.name, self.key.as_deref())?;
        let command = Command::DropDatabase {
            server: self.name.server.clone(),
            name: self.name.database.clone(),
            now_ms: session.context.now_ms(),
        };
        let what = format!("drop database {}", self.name);
        let applied = session.propose_once(&what, self.key.as_ref(), command).await?;
        session.operation_started("DROP DATABASE", applied).await
    }
}
