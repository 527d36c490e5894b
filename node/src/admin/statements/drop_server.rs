//! `DROP SERVER`: removes a tenant that has no databases left.

use super::{StatementSpec, backups, lookup};
use crate::admin::error::AdminError;
use crate::admin::result::{Column, StatementResult};
use crate::admin::statement::{AdminStatement, StatementContext};
use quorate_model::Command;
use quorate_model::backups::ending::UnstoredEnd;
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["DROP", "SERVER"],
    syntax: "DROP SERVER s",
    help: "removes a logical server that has no databases, with its roles and the data of its dropped databases, but not their backups",
    example: "DROP SERVER shop",
    parse: |cursor| Ok(Arc::new(DropServer { name: cursor.name("the name of a server")? })),
};

#[derive(Debug)]
struct DropServer {
    name: String,
}

#[async_trait::async_trait]
impl AdminStatement for DropServer {
    fn columns(&self) -> &'static [Column] {
        &[]
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, AdminError> {
        let map = session.fresh_map().await;
        lookup::server(&map, &self.name)?;
        let server = map.server_named(&self.name).map(|server| server.id);
        let kept = map.tenants.dropped.values().filter(|kept| Some(kept.record.server) == server);
        let kept = Vec::from_iter(kept.map(|kept| kept.record.id));
        let unstored = backups::unstored_logs(session, &kept).await;
        if let Some(log) = unstored.iter().find(|log| log.end == UnstoredEnd::Whole) {
            let message = format!("the last commits of {} have not reached its archive", log.name);
            let which = format!("DATABASE {} ID {}", log.name, log.id);
            return Err(AdminError::new("55000", message).with_hint(format!(
                "Within a minute of the drop, try again. Else UNDROP {which}, and drop it again once it has all its \
                 copies and SHOW BACKUPS shows it as ok. PURGE {which} KEEP BACKUPS gives them up."
            )));
        }
        let command = Command::DropServer { name: self.name.clone() };
        session.propose(&format!("drop server {}", self.name), command).await.map_err(
            |error| match server
                .and_then(|server| map.databases_of(server).next())
                .filter(|_| error.code == "2BP01")
            {
                Some(database) => {
                    error.with_hint(format!("Begin with DROP DATABASE {}.", map.full_name(database)))
                }
                None => error,
            },
        )?;
        if let Some(purged) = super::dropped::names(&map, |kept| Some(kept.record.server) == server) {
            session
                .notice(format!(
                    "its dropped databases are purged with it, except for their backups: {purged}"
                ))
                .await;
        }
        backups::warn_of_unstored(session, unstored).await;
        Ok(StatementResult::Done("DROP SERVER"))
    }
}
