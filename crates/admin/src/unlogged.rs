//! The warning by which every statement that leads to a switchover names the unlogged tables that it will empty.

use crate::context::AdminContext;
use crate::fleet::inspect_node;
use crate::inspection::InspectUnloggedTables;
use crate::statement::StatementContext;
use futures::{StreamExt, stream};
use quorate_model::facts::travel::with_rule;
use quorate_model::settings::BALANCE;
use quorate_model::{Database, DatabaseId, NodeId, PartitionMap, SettingOwner, SqlError};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// This database fact holds the list of unlogged tables while the database sleeps, or [`NO_TABLES`].
pub const SLEPT_TABLES: &str = with_rule("sleep.unlogged_tables");
/// Stands for an empty list, since an empty value deletes the fact. A real name always contains a dot.
pub const NO_TABLES: &str = "none";

const DATABASES_AT_ONCE: usize = 8;
/// A statement looks for tables for this long, and then names the databases that it has not reached.
const LIMIT: Duration = Duration::from_secs(10);
const UNCHECKED_SHOWN: usize = 20;
const HINT: &str = "Their rows are not replicated. ALTER TABLE … SET LOGGED before a switchover keeps them.";

/// Sends a warning for each of these databases that has unlogged tables, and one for all that could not be checked.
pub(crate) async fn warn(session: &StatementContext, map: &PartitionMap, databases: Vec<DatabaseId>) {
    if session.notices.is_closed() {
        return;
    }
    let mut unchecked = BTreeMap::new();
    let mut lookups = Vec::new();
    for id in databases {
        let Some(database) = map.databases.get(&id) else { continue };
        if database.is_in_service() && unchecked.insert(id, map.full_name(database)).is_none() {
            lookups.push(async move { (id, tables_of(session.context.as_ref(), map, database).await) });
        }
    }
    let deadline = Instant::now() + LIMIT;
    let mut answers = stream::iter(lookups).buffer_unordered(DATABASES_AT_ONCE);
    while let Ok(Some((id, tables))) = timeout_at(deadline, answers.next()).await {
        let Some(tables) = tables else { continue };
        let name = unchecked.remove(&id).unwrap_or_default();
        if !tables.is_empty() {
            let message = format!("a switchover of {name} empties its unlogged tables: {tables}");
            session.send_notice(SqlError::warning(message).hint(HINT)).await;
        }
    }
    if !unchecked.is_empty() {
        let omitted = unchecked.len().saturating_sub(UNCHECKED_SHOWN);
        let more = if omitted == 0 { String::new() } else { format!(" and {omitted} more") };
        let names = Vec::from_iter(unchecked.into_values().take(UNCHECKED_SHOWN)).join(", ");
        let message =
            format!("a switchover empties unlogged tables, and {names}{more} could not be checked for any");
        session.send_notice(SqlError::warning(message).hint(HINT)).await;
    }
}

/// Names the unlogged tables of a database that has come back from a drop. Its replicas start as standbys, which empties them.
pub(crate) async fn warn_after_undrop(session: &StatementContext, id: DatabaseId) {
    let map = session.context.map();
    let Some(database) = map.databases.get(&id) else { return };
    let name = map.full_name(database);
    match timeout(LIMIT, tables_of(session.context.as_ref(), &map, database)).await.ok().flatten() {
        Some(tables) if tables.is_empty() => {}
        Some(tables) => {
            session.warn(format!("{name} is back without the rows of its unlogged tables: {tables}")).await
        }
        None => session.warn(format!("if {name} has unlogged tables, they come back empty")).await,
    }
}

/// Asks the primary, and a standby if the primary does not answer. Returns `None` if the tables are unknown.
async fn tables_of(context: &dyn AdminContext, map: &PartitionMap, database: &Database) -> Option<String> {
    if database.is_asleep() {
        let tables = map.database_fact(database.id, SLEPT_TABLES)?;
        return Some(if tables == NO_TABLES { String::new() } else { tables.to_owned() });
    }
    let usable = context.usable_nodes();
    let mut replicas = vec![database.current.primary];
    replicas.extend(database.current.voters.iter().copied());
    for replica in replicas {
        let Some(node) = database.node_of(replica).filter(|node| usable.contains(node)) else { continue };
        let answer = inspect_node(context, node, InspectUnloggedTables(replica)).await;
        if let Some(Some(tables)) = answer {
            return Some(tables);
        }
    }
    None
}

/// Returns the databases that switch over when a node is emptied or removed.
pub(crate) fn primaries_on(map: &PartitionMap, node: NodeId) -> Vec<DatabaseId> {
    let is_here = |database: &&Database| database.node_of(database.current.primary) == Some(node);
    map.databases.on_node(node).filter(is_here).map(|database| database.id).collect()
}

/// Returns the databases that switch over when a node restarts. A primary that sleeps stays where it is.
pub(crate) fn awake_primaries_on(map: &PartitionMap, node: NodeId) -> Vec<DatabaseId> {
    let mut databases = primaries_on(map, node);
    databases.retain(|id| !map.databases[id].is_asleep());
    databases
}

/// Warns of the switchovers that follow from a change of `owner`'s settings and parameters.
pub(crate) async fn warn_of_settings(
    session: &StatementContext,
    owner: SettingOwner<'_>,
    before: &PartitionMap,
    after: &PartitionMap,
) {
    let mut changes = Vec::new();
    let mut switching = Vec::new();
    let begins_balancing = is_balanced_automatically(after) && !is_balanced_automatically(before);
    for database in databases_below(after, owner) {
        let Some(former) = before.databases.get(&database.id) else { continue };
        let old_capacity = before.capacity_goal_of(former).map(|goal| goal.values);
        let new_capacity = after.capacity_goal_of(database).map(|goal| goal.values);
        if begins_balancing || old_capacity != new_capacity {
            switching.push(database.id);
        } else if !database.is_asleep() {
            // A database that sleeps starts with its new parameters, so it needs no switchover for them.
            for name in changed_names(&before.parameters(former), &after.parameters(database)) {
                changes.push((database.id, name));
            }
        }
    }
    if !changes.is_empty() {
        let reloadable = session.context.reloadable_parameters().await;
        changes.retain(|(_, name)| !reloadable.contains(name));
        switching.extend(changes.into_iter().map(|(id, _)| id));
    }
    warn(session, after, switching).await;
}

fn is_balanced_automatically(map: &PartitionMap) -> bool {
    map.setting(SettingOwner::Cluster, &BALANCE).text == "automatic"
}

fn databases_below<'m>(map: &'m PartitionMap, owner: SettingOwner<'_>) -> Vec<&'m Database> {
    match owner {
        SettingOwner::Database(database) => map.databases.get(&database.id).into_iter().collect(),
        SettingOwner::Server(server) => map.databases_of(server.id).collect(),
        SettingOwner::Cluster | SettingOwner::Tier(_) => map.databases.values().collect(),
    }
}

fn changed_names(old: &BTreeMap<String, String>, new: &BTreeMap<String, String>) -> BTreeSet<String> {
    old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name)).cloned().collect()
}
