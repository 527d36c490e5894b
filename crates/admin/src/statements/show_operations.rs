//! `SHOW OPERATIONS`: running and recent operations.

use super::StatementSpec;
use crate::result::{Column, ResultRow, int, text};
use crate::statement::StatementContext;
use crate::timestamp::iso8601;
use quorate_model::{Operation, PartitionMap, SqlError};

pub const SPEC: StatementSpec = show!(
    "OPERATIONS",
    VIEWER,
    COLUMNS,
    show_operations,
    "lists running and recent operations with their current step"
);

const COLUMNS: &[Column] = &[
    text("operation", "The operation's id, such as op7."),
    text(
        "kind",
        "create database, restore database, drop database, switchover, move replica or force recover.",
    ),
    text("database", "The target, as server.database."),
    text("state", "running, cancelling, done, cancelled or failed."),
    text("step", "The current or last step."),
    text("error", "Why it failed, or NULL."),
    text("started", "Start time, ISO 8601 in UTC."),
    text("updated", "Time of its last change."),
    int("attempt", "How often a coordinator has claimed it."),
    text("owner", "The node of the coordinator that claimed it last."),
    text("key", "The idempotency key, or NULL."),
];

async fn show_operations(session: &StatementContext) -> Result<Vec<ResultRow>, SqlError> {
    let map = session.fresh_map().await;
    Ok(map.operations.values().map(|o| row(&map, o)).collect())
}

fn row(map: &PartitionMap, operation: &Operation) -> ResultRow {
    vec![
        operation.id.to_string().into(),
        operation.kind.name().into(),
        operation.target.as_str().into(),
        operation.state.name().into(),
        operation.step.to_string().into(),
        operation.state.error().into(),
        iso8601(operation.started_ms).into(),
        iso8601(operation.updated_ms).into(),
        operation.attempt.into(),
        operation.owner.map(|n| map.name_of(n)).into(),
        operation.key.as_deref().into(),
    ]
}
