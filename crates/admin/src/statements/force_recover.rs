//! `FORCE RECOVER DATABASE`: promotes a reachable replica when too few are left to know which commits were
//! acknowledged. `ACCEPT DATA LOSS` is mandatory to prevent accidents.

use super::{StatementSpec, backups};
use crate::permission::Permission;
use crate::result::{Column, StatementResult};
use crate::statement::{AdminStatement, OPERATION_COLUMNS, StatementContext};
use quorate_model::{Command, DatabaseName, SqlError, lookup};
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["FORCE", "RECOVER", "DATABASE"],
    permission: Permission::ADMIN,
    syntax: "FORCE RECOVER DATABASE s.d ACCEPT DATA LOSS [CANDIDATE node] [KEY 'k']; \
        FORCE RECOVER DATABASE s.d FROM ARCHIVE ACCEPT DATA LOSS [KEY 'k']",
    help: "reopens a database that has lost its quorum; unreachable replicas are quarantined, and commits \
           that only they hold are lost; FROM ARCHIVE needs no replica, and restores the latest in place",
    example: "FORCE RECOVER DATABASE shop.app ACCEPT DATA LOSS",
    parse: |cursor| {
        let name = cursor.database()?;
        let mut is_from_archive = cursor.accept("FROM") && cursor.keyword("ARCHIVE").map(|()| true)?;
        for word in ["ACCEPT", "DATA", "LOSS"] {
            cursor.keyword(word)?;
        }
        is_from_archive =
            is_from_archive || cursor.accept("FROM") && cursor.keyword("ARCHIVE").map(|()| true)?;
        if is_from_archive {
            return Ok(backups::recover_from_archive(name, cursor.key()?));
        }
        let candidate =
            if cursor.accept("CANDIDATE") { Some(cursor.name("the name of a node")?) } else { None };
        Ok(Arc::new(ForceRecover { name, candidate, key: cursor.key()? }))
    },
};

#[derive(Debug)]
struct ForceRecover {
    name: DatabaseName,
    candidate: Option<String>,
    key: Option<String>,
}

impl AdminStatement for ForceRecover {
    fn columns(&self) -> &'static [Column] {
        OPERATION_COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let map = session.fresh_map().await;
        let database = lookup::target(&map, &self.name, self.key.as_deref())?;
        let candidate = match &self.candidate {
            Some(name) => Some(lookup::node(&map, name)?.id),
            None => None,
        };
        let command = Command::BeginForceRecover { database, candidate, now_ms: session.context.now_ms() };
        let applied = session.propose_once(self.key.as_ref(), command).await?;
        session.operation_started("FORCE RECOVER", applied).await
    }
}
