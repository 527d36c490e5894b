//! `WAIT OPERATION`: reports each step until the operation ends. It watches the local map, so it survives
//! leader changes.

use super::StatementSpec;
use crate::jobs;
use crate::permission::Permission;
use crate::result::{Column, StatementResult, float, text};
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::{CommandError, OperationId, OperationState, OperationStep, OperatorRole, SqlError};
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
        if session.fresh_map().await.job(self.id).is_some() {
            let with_details = session.role == OperatorRole::Admin;
            let job = jobs::follow(session.context.as_ref(), self.id, with_details, &session.notices).await?;
            return self.result(
                job.spec.kind.name(),
                &job.state,
                job.updated_ms.saturating_sub(job.started_ms),
            );
        }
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
            if operation.state.is_over() {
                let what = format!("{} of {}", operation.kind.name(), operation.target);
                return self.result(
                    &what,
                    &operation.state,
                    operation.updated_ms.saturating_sub(operation.started_ms),
                );
            }
            if watch.changed().await.is_err() {
                return Err(SqlError::shutdown("this node is shutting down"));
            }
        }
    }
}

impl WaitOperation {
    fn result(&self, what: &str, end: &OperationState, total_ms: u64) -> Result<StatementResult, SqlError> {
        let id = self.id;
        match end {
            OperationState::Done => {
                let row = vec![id.to_string().into(), "done".into(), (total_ms as f64).into()];
                Ok(StatementResult::Rows { tag: "WAIT", columns: COLUMNS, rows: vec![row] })
            }
            OperationState::Failed(reason) => {
                Err(SqlError::system(format!("{what} ({id}) failed: {reason}")))
            }
            _ => Err(SqlError::cancelled(format!("{what} ({id}) was cancelled"))),
        }
    }
}
