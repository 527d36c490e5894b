//! `SHOW THROTTLE`: what each limited database uses, and who is throttled why.

use super::StatementSpec;
use crate::result::{Column, ResultRow, int, text};
use crate::statement::StatementContext;
use crate::timestamp::iso8601;
use quorate_governor::exchange::ThrottleReport;
use quorate_model::{Database, NodeId, PartitionMap, SqlError, Term};
use quorate_throttle::{Resource, Verdict};
use std::collections::BTreeMap;

pub const SPEC: StatementSpec = show!(
    "THROTTLE",
    VIEWER,
    COLUMNS,
    show_throttle,
    "lists each resource that a database's objective limits or that it was throttled for"
);

const COLUMNS: &[Column] = &[
    text("tenant", "The database, as server.database."),
    text("resource", "As in the DETAIL of its clients' errors."),
    text(
        "use",
        "In the last second. Of workers, those that run or wait. Of sessions' memory and of transactions, the largest. Of a machine's resource, when it was throttled.",
    ),
    text("promised", "Processors, or statements that never wait. Of a machine's resource, its share."),
    text("at_most", "The objective's limit, or NULL."),
    text(
        "mode",
        "none, no-insert-update, no-writes or nothing. With none, single requests wait or are refused. NULL outside an incident.",
    ),
    int("code", "Mode, resource and threshold in SQL Azure's layout."),
    text("since", "When the incident began, ISO 8601 in UTC."),
    int("incidents", "How many the nodes have counted since they started."),
    text("node", "The node that throttles it, or else its primary's."),
    text("incident", "The id that its clients see."),
];

async fn show_throttle(session: &StatementContext) -> Result<Vec<ResultRow>, SqlError> {
    let map = session.fresh_map().await;
    let reports = session.context.throttles(true).await;
    let silent = map.nodes.values().filter(|node| !reports.contains_key(&node.id));
    let silent: Vec<&str> = silent.map(|node| node.name.as_str()).collect();
    if !silent.is_empty() {
        session
            .warn(format!("{} did not answer, so what is measured there is missing", silent.join(", ")))
            .await;
    }
    Ok(map.databases.values().flat_map(|database| rows(&map, database, &reports)).collect())
}

fn rows(
    map: &PartitionMap,
    database: &Database,
    reports: &BTreeMap<NodeId, ThrottleReport>,
) -> Vec<ResultRow> {
    let (objective, primary) = (map.objective(database), database.node_of(database.current.primary));
    let all = || reports.values().filter_map(|report| report.databases.get(&database.id));
    let at_primary = primary.and_then(|node| reports.get(&node)?.databases.get(&database.id));
    let mut rows = Vec::new();
    for resource in Resource::ALL {
        let at_most = resource.limit().and_then(|term| objective.get(term));
        let (used, promised) = match resource {
            Resource::Sessions => {
                (Some(reports.values().filter_map(|report| report.sessions.get(&database.id)).sum()), None)
            }
            _ => (
                at_primary.and_then(|throttle| throttle.used.get(&resource).copied()),
                match resource {
                    Resource::Cpu => objective.get(Term::Cpu),
                    Resource::Workers => at_primary.and_then(|throttle| throttle.own_places).map(u64::from),
                    _ => None,
                },
            ),
        };
        let incidents: u64 = all().filter_map(|throttle| throttle.incidents.get(&resource)).sum();
        let mut verdicts: Vec<Option<&Verdict>> =
            all().flat_map(|t| &t.verdicts).filter(|v| v.resource == resource).map(Some).collect();
        if verdicts.is_empty() && (at_most.or(promised).is_some() || incidents > 0) {
            verdicts.push(None);
        }
        for verdict in verdicts {
            let show = |value: Option<u64>| value.map(|value| resource.unit().show(value)).into();
            let of_machine = verdict.filter(|_| resource.limit().is_none());
            rows.push(vec![
                map.full_name(database).into(),
                resource.name().into(),
                show(of_machine.map(|verdict| verdict.used).or(used)),
                show(of_machine.map(|verdict| verdict.share).or(promised)),
                show(at_most),
                verdict.map(|verdict| verdict.mode.name()).into(),
                verdict.map(Verdict::code).into(),
                verdict.map(|verdict| iso8601(verdict.since_ms)).into(),
                incidents.max(verdict.is_some().into()).into(),
                verdict.map(|verdict| verdict.node.clone()).or(primary.map(|node| map.name_of(node))).into(),
                verdict.map(Verdict::incident).into(),
            ]);
        }
    }
    rows
}
