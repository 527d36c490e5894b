//! `ROTATE CLUSTER KEY`, `ROTATE CA` and `ROTATE REGION KEY`.

use super::StatementSpec;
use crate::context::Rotation;
use crate::jobs::{self, JobRequest};
use crate::permission::Permission;
use crate::region_rotation::RegionKeyRotation;
use crate::result::{Column, StatementResult, text};
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::jobs::JobKind;
use quorate_model::{Feature, SqlError};
use std::sync::Arc;

pub const CLUSTER_KEY: StatementSpec = StatementSpec {
    words: &["ROTATE", "CLUSTER", "KEY"],
    permission: Permission::ADMIN,
    syntax: "ROTATE CLUSTER KEY [KEY 'k']",
    help: "gives all nodes a new cluster key, and encrypted archives new keys. Every node must be up",
    example: "ROTATE CLUSTER KEY",
    parse: |cursor| Ok(Arc::new(RotateKey { key: cursor.key()? })),
};

pub const CA: StatementSpec = StatementSpec {
    words: &["ROTATE", "CA"],
    permission: Permission::ADMIN,
    syntax: "ROTATE CA [PREPARE] [KEY 'k']",
    help: "gives all nodes a new CA, keys and certificates, and revokes the join tokens. Every node must be up; PREPARE: only \
        makes the CA, so that clients can trust it first",
    example: "ROTATE CA PREPARE",
    parse: |cursor| Ok(Arc::new(RotateCa { only_prepares: cursor.accept("PREPARE"), key: cursor.key()? })),
};

pub const REGION_KEY: StatementSpec = StatementSpec {
    words: &["ROTATE", "REGION", "KEY"],
    permission: Permission { feature: Some(Feature::AccessControl), ..Permission::ADMIN },
    syntax: "ROTATE REGION KEY [KEY 'k']",
    help: "replaces the key with which this cluster calls its paired regions, closes the former key's connections, and \
        revokes unused region tokens. Every paired region must answer",
    example: "ROTATE REGION KEY",
    parse: |cursor| Ok(Arc::new(RotateRegionKey { key: cursor.key()? })),
};

const CA_COLUMNS: &[Column] = &[text("certificate", "That of the new CA, as PEM.")];

#[derive(Debug)]
struct RotateKey {
    key: Option<String>,
}

impl AdminStatement for RotateKey {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        session.current_map().await?;
        session.context.rotate_once(Rotation::ClusterKey, self.key.clone(), &session.notices).await?;
        Ok(StatementResult::Done("ROTATE"))
    }
}

#[derive(Debug)]
struct RotateCa {
    only_prepares: bool,
    key: Option<String>,
}

impl AdminStatement for RotateCa {
    fn columns(&self) -> &'static [Column] {
        CA_COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        session.current_map().await?;
        let rotation = Rotation::Ca { only_prepares: self.only_prepares };
        let certificate = session.context.rotate_once(rotation, self.key.clone(), &session.notices).await?;
        Ok(StatementResult::Rows { tag: "ROTATE", columns: CA_COLUMNS, rows: vec![vec![certificate.into()]] })
    }
}

#[derive(Debug)]
struct RotateRegionKey {
    key: Option<String>,
}

impl AdminStatement for RotateRegionKey {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let context = session.context.as_ref();
        let kind = JobKind::RotateRegionKey;
        if jobs::repeated(context, &kind, self.key.as_deref(), &session.notices).await?.is_none() {
            session.geo()?.check_rotation().await?;
            let request = JobRequest { kind, key: self.key.clone(), secret: None };
            jobs::run(context, &RegionKeyRotation, request, &session.notices).await?;
        }
        Ok(StatementResult::Done("ROTATE"))
    }
}
