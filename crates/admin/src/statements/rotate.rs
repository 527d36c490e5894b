//! `ROTATE CLUSTER KEY`, `ROTATE CA` and `ROTATE REGION KEY`.

use super::StatementSpec;
use crate::checks::ROTATION_PREFIX;
use crate::context::Rotation;
use crate::permission::Permission;
use crate::result::{Column, StatementResult, text};
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::{Command, Feature, SqlError};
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

pub const REGION_KEY: StatementSpec = StatementSpec {
    words: &["ROTATE", "REGION", "KEY"],
    permission: Permission { feature: Some(Feature::AccessControl), ..Permission::ADMIN },
    syntax: "ROTATE REGION KEY",
    help: "replaces the key with which this cluster calls its paired regions, closes the former key's connections, and \
        revokes unused region tokens. Every paired region must answer",
    example: "ROTATE REGION KEY",
    parse: |_| Ok(Arc::new(RotateRegionKey)),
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

#[derive(Debug)]
struct RotateRegionKey;

impl AdminStatement for RotateRegionKey {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let geo = session.geo()?;
        geo.check_rotation().await?;
        let has_tokens = session.context.map().regions.all.values().any(|region| region.0.peer.is_none());
        // The doctor warns while this setting has a value.
        let mark = |statement: &str| {
            Command::SetClusterSettings([(format!("{ROTATION_PREFIX}region"), statement.to_owned())].into())
        };
        session.propose(mark("ROTATE REGION KEY")).await?;
        geo.rotate_key().await?;
        session.propose(mark("")).await?;
        if has_tokens {
            session.notice("the unused region tokens named the former key, and are revoked".to_owned()).await;
        }
        Ok(StatementResult::Done("ROTATE"))
    }
}
