//! The option `max_databases` of `ALTER SERVER`.

use super::option;
use crate::fleet;
use crate::language::cursor::TokenCursor;
use crate::result::StatementResult;
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::{Command, SqlError, TenantCommand, lookup};
use std::sync::Arc;

/// Parses what follows the option's name.
pub fn parse(
    cursor: &mut TokenCursor<'_>,
    server: String,
    reset: bool,
) -> Result<Arc<dyn AdminStatement>, SqlError> {
    let number =
        |text: &str| text.trim().parse().map_err(|_| "max_databases is a whole number, 0 or more".to_owned());
    let limit = if reset { None } else { Some(option::value(cursor, "a whole number", number)?) };
    Ok(Arc::new(SetMaxDatabases { server, limit }))
}

#[derive(Debug)]
struct SetMaxDatabases {
    server: String,
    limit: Option<u32>,
}

#[async_trait::async_trait]
impl AdminStatement for SetMaxDatabases {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let (map, server) = (session.current_map().await?, self.server.clone());
        lookup::server(&map, &server)?;
        session
            .propose(Command::Tenant(TenantCommand::SetMaxDatabases { server, limit: self.limit }))
            .await?;
        Ok(StatementResult::Done("ALTER SERVER"))
    }
}
