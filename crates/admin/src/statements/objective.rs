//! The notices of statements that change resource limits.

use super::show_throttle::budget_use;
use crate::language::setting::SettingChanges;
use crate::statement::StatementContext;
use quorate_model::capacity::RESERVED_CONNECTIONS;
use quorate_model::settings::{BUDGET_CPU_MAX, CPU, CPU_MAX, SESSIONS, TIER};
use quorate_model::{ClusterSetting, Database, NodeId, PartitionMap, PoolMode, Server, Term};
use std::collections::BTreeSet;

/// Databases that one statement writes notices about.
const MAX_NOTICES: usize = 5;

/// Says how many databases a change of limits reaches.
pub async fn tell_consequences(
    session: &StatementContext,
    before: &PartitionMap,
    after: &PartitionMap,
    changes: &SettingChanges,
) {
    let is_changed = |now: &&Database| {
        before.databases.get(&now.id).is_some_and(|old| before.objective(old) != after.objective(now))
    };
    let changed: Vec<&Database> = after.databases.values().filter(is_changed).collect();
    let notice = match changed.len() {
        0 => "no existing database's limits have changed; a new one is checked when it is created".to_owned(),
        1 => "1 database has the new limits within a second, for open sessions too".to_owned(),
        count => format!("{count} databases have the new limits within a second, for open sessions too"),
    };
    session.notice(notice).await;
    if changes.iter().any(|(setting, _)| [TIER, SESSIONS, CPU, CPU_MAX].contains(setting)) {
        warn_of_gaps(session, after, &changed).await;
    }
}

pub async fn tell_of_budget(
    session: &StatementContext,
    map: &PartitionMap,
    server: &Server,
    changes: &SettingChanges,
) {
    let name = &server.name;
    session.notice(format!("the change applies within a second, to open sessions too; SHOW SERVER {name} shows the budget and its use")).await;
    let (budget, reports) = (map.budget(server.id), session.context.throttles(true).await);
    for (term, effect) in
        [(Term::Storage, "inserts and updates are refused"), (Term::Sessions, "new logins are refused")]
    {
        let used: u64 = map
            .databases_of(server.id)
            .filter_map(|database| budget_use(map, database, term, &reports))
            .sum();
        if budget.get(term).is_some_and(|limit| used > limit) {
            session
                .warn(format!(
                    "{name} is already beyond its budget, with {} = {}: {effect}",
                    term.name(),
                    term.unit().show(used)
                ))
                .await;
        }
    }
    if changes.iter().any(|(setting, _)| **setting == BUDGET_CPU_MAX)
        && map.budget(server.id).get(Term::CpuMax).is_some()
    {
        let replicas = map.databases_of(server.id).flat_map(|database| database.replicas.values());
        warn_of_missing_cgroups(session, map, replicas.map(|replica| replica.node).collect()).await;
    }
}

/// Says what these databases' objectives cannot do.
pub async fn warn_of_gaps(session: &StatementContext, map: &PartitionMap, databases: &[&Database]) {
    for database in
        databases.iter().filter(|database| database.options.pool_mode == PoolMode::Session).take(MAX_NOTICES)
    {
        let connections = map
            .capacity_goal_of(database)
            .map(|goal| u64::from(goal.values[ClusterSetting::Connections] - RESERVED_CONNECTIONS));
        if let Some((sessions, most)) = map
            .objective(database)
            .get(Term::Sessions)
            .zip(connections)
            .filter(|(sessions, most)| sessions > most)
        {
            let name = map.full_name(database);
            session
                .notice(format!(
                    "{name} may have {sessions} sessions, but more than {most} need pool_mode = 'transaction'"
                ))
                .await;
        }
    }
    let needs_shares = |database: &&&Database| {
        [Term::Cpu, Term::CpuMax].iter().any(|term| map.objective(database).get(*term).is_some())
    };
    let nodes: BTreeSet<_> = databases
        .iter()
        .filter(needs_shares)
        .flat_map(|d| d.replicas.values().map(|replica| replica.node))
        .collect();
    warn_of_missing_cgroups(session, map, nodes).await;
}

async fn warn_of_missing_cgroups(session: &StatementContext, map: &PartitionMap, nodes: BTreeSet<NodeId>) {
    if nodes.is_empty() {
        return;
    }
    let reports = session.context.throttles(false).await;
    let lacking = reports.iter().filter(|(node, report)| nodes.contains(node) && !report.has_cpu_groups());
    for (node, report) in lacking.take(MAX_NOTICES) {
        session
            .warn(format!(
                "cpu and cpu_max have no effect on {} (shares: {})",
                map.name_of(*node),
                report.shares
            ))
            .await;
    }
}
