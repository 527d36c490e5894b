//! Each node checks logins against its own map. So a revocation succeeds only when the nodes have applied it.

use crate::statement::StatementContext;
use quorate_model::{Feature, NodeId, Release, SqlError};
use std::collections::BTreeSet;

pub async fn confirm_everywhere(session: &StatementContext) -> Result<(), SqlError> {
    let nodes = session.context.map().nodes.keys().copied().collect();
    confirm(session, nodes).await
}

pub async fn confirm(session: &StatementContext, mut nodes: BTreeSet<NodeId>) -> Result<(), SqlError> {
    let map = session.context.map();
    nodes.retain(|node| !map.roster.removed.contains(node));
    let lagging = session.context.lagging(nodes).await;
    if lagging.is_empty() {
        return Ok(());
    }
    let names = Vec::from_iter(lagging.iter().map(|node| map.name_of(*node))).join(", ");
    let message = format!("the change is recorded, but {names} may still accept the former login");
    let needed = Feature::AccessControl.release();
    if lagging.iter().filter_map(|node| map.nodes.get(node)).all(|node| Release::of(&node.version) < needed) {
        session.warn(format!("{message}; a release before {needed} cannot confirm it")).await;
        return Ok(());
    }
    Err(SqlError::unknown_completion(message).hint(
        "A node applies the change when it reaches the majority. Stop a node that runs and is cut off.",
    ))
}
