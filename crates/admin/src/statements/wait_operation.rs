//! `WAIT OPERATION`: reports each step until the operation ends. It watches the local map, so it survives
//! leader changes.

use super::StatementSpec;
use crate::permission::Permission;
use crate::result::{Column, StatementResult, float, text};
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::{CommandError, Operation, OperationId, OperationState, OperationStep, SqlError};
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["WAIT", "OPERATION"],
    permission: Permission::VIEWER,
    syntax: "WAIT OPERATION id",
    help: "waits until the operation ends, with a notice for each step",
    example: "WAIT OPERATION op7",
    parse: |cursor| Ok(Arc::new(WaitOperation { id: cursor.operation()? })),
};

const COLUMNS: &[Column] = &[
    text("operation", "The operation's id."),
    text("state", "Always done. A cancelled operation raises 57014, a failed one 58000."),
    float("total_ms", "The operation's duration."),
];

#[derive(Debug)]
pub struct WaitOperation {
    pub id: OperationId,
}

impl AdminStatement for WaitOperation {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        let mut watch = session.context.map_watch();
        session.fresh_map().await;
        let mut reported: Option<OperationStep> = None;
        loop {
            let map = watch.borrow_and_update().clone();
            let Some(operation) = map.operations.get(&self.id) else {
                return Err(CommandError::NoSuchOperation(self.id).into());
            };
            if reported.as_ref() != Some(&operation.step) {
                session.notice(format!("{}: {}", self.id, operation.step)).await;
                reported = Some(operation.step.clone());
            }
            if let Some(end) = ended(operation) {
                return end;
            }
            if watch.changed().await.is_err() {
                return Err(SqlError::shutdown("this node is shutting down"));
            }
        }
    }
}

/// The result, once the operation has ended.
fn ended(operation: &Operation) -> Option<Result<StatementResult, SqlError>> {
    match &operation.state {
        OperationState::Running | OperationState::Cancelling { .. } => None,
        OperationState::Done => {
            let ms = operation.updated_ms.saturating_sub(operation.started_ms) as f64;
            let row = vec![operation.id.to_string().into(), "done".into(), ms.into()];
            Some(Ok(StatementResult::Rows { tag: "WAIT", columns: COLUMNS, rows: vec![row] }))
        }
        OperationState::Cancelled => Some(Err(SqlError::cancelled(format!(
            "{} of {} ({}) was cancelled",
            operation.kind.name(),
            operation.target,
            operation.id
        )))),
        OperationState::Failed(reason) => Some(Err(SqlError::system(format!(
            "{} of {} ({}) failed: {reason}",
            operation.kind.name(),
            operation.target,
            operation.id
        )))),
    }
}
