//! `SHOW RING`: this node's view of the failure detector.

use super::StatementSpec;
use crate::permission::Permission;
use crate::result::{Column, StatementResult, int, text};
use crate::statement::{AdminStatement, StatementContext};
use quorate_model::SqlError;
use std::sync::Arc;

pub const SPEC: StatementSpec = StatementSpec {
    words: &["SHOW", "RING"],
    permission: Permission::VIEWER,
    syntax: "SHOW RING",
    help: "shows this node's view of the failure detector; works without a leader",
    example: "SHOW RING",
    parse: |_| Ok(Arc::new(ShowRing)),
};

const COLUMNS: &[Column] = &[
    int("position", "Position in the ring."),
    text("node", "The node's name."),
    text("predecessor", "The neighbour before it. Neighbours monitor each other."),
    text("successor", "The neighbour after it."),
    text("state", "alive, suspect or down."),
    int("last_heartbeat_ms", "Time since its last datagram. Nodes other than neighbours send rarely."),
    text("reported_by", "The node that suspects it, or NULL."),
];

#[derive(Debug)]
struct ShowRing;

#[async_trait::async_trait]
impl AdminStatement for ShowRing {
    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        // No read barrier: this statement is needed most when there is no leader.
        let map = session.context.map();
        let name = |node| map.name_of(node);
        let rows = session
            .context
            .ring()
            .into_iter()
            .map(|r| {
                vec![
                    r.position.into(),
                    name(r.node).into(),
                    name(r.predecessor).into(),
                    name(r.successor).into(),
                    r.state.into(),
                    r.last_heartbeat_ms.into(),
                    r.reported_by.map(name).into(),
                ]
            })
            .collect();
        Ok(StatementResult::Rows { tag: "SHOW", columns: COLUMNS, rows })
    }
}
