//! Long work that has no record among the operations, because it follows from the map or from the nodes' schedules.

use crate::removal;
use crate::statement::StatementContext;
use quorate_backup::ArchiveStatus;
use quorate_model::backups::RequestedJobKind;
use quorate_model::damage::SCRUB_REQUEST;
use quorate_model::regions::ownership::RegionRole;
use quorate_model::{Database, PartitionMap, ReplicaReport, parameters};
use quorate_reconfig_agent::decide::rollout::{CapacityReports, RolloutStep, step_of};
use std::collections::BTreeMap;

pub struct OngoingWork {
    pub kind: &'static str,
    /// What `target` names: the cluster, a node, a server or a database.
    pub scope: &'static str,
    pub target: String,
    pub step: String,
    pub error: Option<String>,
}

impl OngoingWork {
    fn new(kind: &'static str, scope: &'static str, target: String, step: String) -> OngoingWork {
        OngoingWork { kind, scope, target, step, error: None }
    }
}

pub async fn list(session: &StatementContext, map: &PartitionMap) -> Vec<OngoingWork> {
    let context = &session.context;
    let archives = async {
        match context.backups() {
            Some(backups) => backups.statuses(context.usable_nodes()).await,
            None => BTreeMap::new(),
        }
    };
    let (mut all, capacities, archives) =
        tokio::join!(fleet_work(session, map), context.capacities(), archives);
    all.extend(region_switches(map));
    for database in
        map.databases.values().filter(|database| database.is_in_service() || database.is_following())
    {
        all.extend(rollout(map, database, &capacities).filter(|_| !database.is_following()));
        all.extend(backups(map, database, archives.get(&database.id)));
        let lead = database.lead_replica().and_then(|lead| capacities.get(&lead));
        all.extend(scrub(map, database, lead.map(|copy| &copy.report)));
    }
    all
}

async fn fleet_work(session: &StatementContext, map: &PartitionMap) -> Vec<OngoingWork> {
    let mut all = Vec::new();
    if !map.fleet.plan.is_empty() {
        let step = format!("{} left in SHOW PLAN", map.fleet.plan.len());
        all.push(OngoingWork::new("rebalance", "cluster", "cluster".to_owned(), step));
    }
    if map.roster.leaving.is_empty() && map.fleet.drains.is_empty() {
        return all;
    }
    let layout = session.layout(map).await;
    for &node in &map.roster.leaving {
        all.push(OngoingWork::new(
            "remove node",
            "node",
            map.name_of(node),
            removal::progress(&layout, node),
        ));
    }
    for (&node, drain) in &map.fleet.drains {
        let step = layout.drain_progress(node, drain.goal);
        all.extend(step.map(|step| OngoingWork::new("drain node", "node", map.name_of(node), step)));
    }
    all
}

fn region_switches(map: &PartitionMap) -> impl Iterator<Item = OngoingWork> {
    map.servers.values().filter_map(|server| {
        let geo = map.geo(server.id)?;
        let step = match geo.ownership.role {
            RegionRole::Draining => "stopping the databases".to_owned(),
            RegionRole::Closed(Some(_)) => format!("waiting for region {} to take over", geo.region),
            RegionRole::Owner | RegionRole::Closed(None) | RegionRole::Superseded | RegionRole::Follower => {
                return None;
            }
        };
        Some(OngoingWork::new("switch region", "server", server.name.clone(), step))
    })
}

fn rollout(map: &PartitionMap, database: &Database, reports: &CapacityReports) -> Option<OngoingWork> {
    let (goal, step) = step_of(map, database, reports).filter(|(_, step)| *step != RolloutStep::Done)?;
    // A replica that is down also keeps the step from being `Done`, although no value has changed.
    let digest = parameters::digest(&map.parameters(database));
    let has_former_values = database.copies().filter_map(|id| reports.get(&id)).any(|copy| {
        let loaded = &copy.report.details.parameters;
        copy.report.run.is_responsive()
            && (copy.running != goal.values || loaded.digest != digest || !loaded.pending.is_empty())
    });
    let error = match &step {
        RolloutStep::Failed(node, _) | RolloutStep::RollBack(node, ..) => {
            Some(format!("PostgreSQL does not start with the values on {}", map.name_of(*node)))
        }
        _ => None,
    };
    let (_, step) = super::parameters::describe(map, &step);
    let work = OngoingWork::new("apply parameters", "database", map.full_name(database), step);
    has_former_values.then_some(OngoingWork { error, ..work })
}

fn backups(map: &PartitionMap, database: &Database, status: Option<&ArchiveStatus>) -> Option<OngoingWork> {
    let record = map.backups.written(database.id)?;
    let doing = status.and_then(|status| status.doing.clone());
    let kind = if record.is_asked_for(RequestedJobKind::Base) {
        "backup database"
    } else if record.is_asked_for(RequestedJobKind::Proof) {
        "verify backup"
    } else if doing.is_some() {
        "maintain backups"
    } else {
        return None;
    };
    let step = doing.unwrap_or_else(|| "waiting for a secondary".to_owned());
    let error = status.and_then(|status| status.trouble.clone());
    Some(OngoingWork { error, ..OngoingWork::new(kind, "database", map.full_name(database), step) })
}

fn scrub(map: &PartitionMap, database: &Database, primary: Option<&ReplicaReport>) -> Option<OngoingWork> {
    let is_requested = map
        .database_value(database.id, &SCRUB_REQUEST)
        .is_some_and(|request| map.scrub_record(database).is_none_or(|last| last.request < request));
    let progress = primary.filter(|report| report.details.scrub.is_some()).and_then(ReplicaReport::progress);
    let step = progress.or_else(|| is_requested.then(|| "waiting for the primary".to_owned()))?;
    Some(OngoingWork::new("check database", "database", map.full_name(database), step))
}
