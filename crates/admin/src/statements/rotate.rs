//! `ROTATE CLUSTER KEY` and `ROTATE CA`.

use super::StatementSpec;
use crate::context::Rotation;
use crate::permission::Permission;
use crate::result::{Column, StatementResult, text};
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::SqlError;
use std::sync::Arc;

pub const CLUSTER_KEY: StatementSpec = StatementSpec {
    words: &["ROTATE", "CLUSTER", "KEY"],
    permission: Permission::ADMIN,
    syntax: "ROTATE CLUSTER KEY",
    help: "gives all nodes a new cluster key, and encrypted archives new keys. Every node must be up",
    example: "ROTATE CLUSTER KEY",
    parse: |_| Ok(Arc::new(RotateKey)),
};

pub const CA: StatementSpec = StatementSpec {
    words: &["ROTATE", "CA"],
    permission: Permission::ADMIN,
    syntax: "ROTATE CA [PREPARE]",
    help: "gives all nodes a new CA, keys and certificates, and revokes the join tokens. Every node must be up; PREPARE: only \
        makes the CA, so that clients can trust it first",
    example: "ROTATE CA PREPARE",
    parse: |cursor| Ok(Arc::new(RotateCa { only_prepares: cursor.accept("PREPARE") })),
};

const CA_COLUMNS: &[Column] = &[text("certificate", "That of the new CA, as PEM.")];

#[derive(Debug)]
struct RotateKey;

impl AdminStatement for RotateKey {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        session.current_map().await?;
        session.context.rotate(Rotation::ClusterKey, &session.notices).await?;
        Ok(StatementResult::Done("ROTATE"))
    }
}

#[derive(Debug)]
struct RotateCa {
    only_prepares: bool,
}

impl AdminStatement for RotateCa {
    fn columns(&self) -> &'static [Column] {
        CA_COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        session.current_map().await?;
        let rotation = Rotation::Ca { only_prepares: self.only_prepares };
        let certificate = session.context.rotate(rotation, &session.notices).await?;
        Ok(StatementResult::Rows { tag: "ROTATE", columns: CA_COLUMNS, rows: vec![vec![certificate.into()]] })
    }
}
