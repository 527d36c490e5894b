//! `DROP SERVER`: removes a tenant that has no databases left.

use super::{StatementSpec, lookup};
use crate::admin::error::AdminError;
use crate::admin::result::{Column, StatementResult};
use crate::admin::statement::{AdminStatement, StatementContext};
use quorate_model::Command;
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["DROP", "SERVER"],
    syntax: "DROP SERVER s",
    help: "removes a logical server that has no databases",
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
        lookup::server(&*session.fresh_map().await, &self.name)?;
        let command = Command::DropServer { name: self.name.clone() };
        session.propose(&format!("drop server {}", self.name), command).await?;
        Ok(StatementResult::Done("DROP SERVER"))
    }
}
