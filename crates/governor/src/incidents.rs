//! Tells operators when throttling begins and ends: in the log, as events and as metrics.

use super::board::{Board, TenantView};
use metrics::{counter, gauge};
use quorate_clock::unix_ms;
use quorate_model::{Command, DatabaseId, Epoch, Event, EventKind};
use quorate_partition_map::{MapError, MapHandle};
use quorate_tasks::{NextRun, Task, TaskFuture, TaskResult, spawn_once};
use quorate_throttle::{Level, Mode, Resource, Verdict};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Incidents that this node began: a database reached a limit, or was throttled. `mode` is as in `SHOW THROTTLE`.
const THROTTLED: &str = "quorate_throttled_total";
/// The mode of each limited or throttled primary on this node: 0 none, 1 no insert or update, 2 no writes, 3 nothing.
const MODE: &str = "quorate_throttle_mode";
/// What a primary on this node uses of the most that its objective allows.
const USAGE: &str = "quorate_usage_ratio";
/// Statements of a primary on this node that wait for their turn.
const WAITING: &str = "quorate_statements_waiting";
/// How hard this machine is pressed: 0 not, 1 beyond the soft threshold, 2 beyond the hard one.
const PRESSURE: &str = "quorate_pressure_level";
/// 1 while memory, a delay or the processors are beyond their hard threshold, else 0.
const BUSY: &str = "quorate_busy";

const PACE: Duration = Duration::from_millis(500);
/// Events of one round. The log has all.
const MAX_EVENTS: usize = 16;

pub fn task(board: Arc<Board>, map: MapHandle, stop: &CancellationToken) -> TaskFuture {
    Task::new("governor.report_incidents")
        .every(PACE)
        .until(stop)
        .repeat((Incidents::default(), board, map), |(incidents, board, map)| {
            Box::pin(incidents.record(board, map))
        })
}

#[derive(Default)]
struct Incidents {
    known: BTreeMap<(DatabaseId, Resource), Verdict>,
    gauged: BTreeSet<Series>,
    proposal: Option<JoinHandle<Result<(), MapError>>>,
    events: Vec<Command>,
}

impl Incidents {
    async fn record(&mut self, board: &Board, map: &MapHandle) -> TaskResult {
        let Incidents { known, gauged, proposal, events } = self;
        let views = board.views(unix_ms());
        *gauged = set_gauges(board, &views, std::mem::take(gauged));
        let of_view = |view: &TenantView| {
            Vec::from_iter(view.verdicts.iter().map(|v| ((view.tenant.database, v.resource), v.clone())))
        };
        let before = std::mem::replace(known, views.iter().flat_map(of_view).collect());
        for (key @ (database, resource), verdict) in known.iter() {
            if before
                .get(key)
                .is_none_or(|old| (old.since_ms, old.level) != (verdict.since_ms, verdict.level))
            {
                board.count_incident(*database, *resource);
                let (server, name) = labels(&verdict.database);
                counter!(THROTTLED, "server" => server, "database" => name, "resource" => resource.name(), "mode" => verdict.mode.name()).increment(1);
                events.extend(event(board, *database, verdict, EventKind::Throttled));
            }
        }
        let is_eased = |key, old: &Verdict| {
            known.get(key).is_none_or(|now| now.mode == Mode::None && old.mode != Mode::None)
        };
        for (key, old) in before.iter().filter(|(key, old)| is_eased(key, old)) {
            // A quota goes on at the next primary.
            if !key.1.is_quota() || board.tenant(key.0).is_some_and(|tenant| tenant.is_primary) {
                events.extend(event(board, key.0, old, EventKind::Unthrottled));
            }
        }
        events.truncate(MAX_EVENTS);
        if let Some(ended) = proposal.take_if(|proposal| proposal.is_finished())
            && let Err(error) = ended.await?
        {
            return error.retry_within(PACE);
        }
        // Without a majority a proposal takes seconds, and the metrics must go on.
        if !events.is_empty() && proposal.is_none() {
            let map = map.clone();
            let batch = Command::Batch(std::mem::take(events));
            *proposal =
                Some(spawn_once("governor.record_events", async move { map.propose(batch).await.map(drop) }));
        }
        Ok(NextRun::OnTrigger)
    }
}

/// Waiting is a normal part of sharing, and makes no event.
fn event(board: &Board, database: DatabaseId, verdict: &Verdict, kind: EventKind) -> Option<Command> {
    if verdict.level == Level::Soft
        && verdict.mode == Mode::None
        && !matches!(
            verdict.resource,
            Resource::DatabaseSize
                | Resource::BudgetStorage
                | Resource::Memory
                | Resource::DataReadDelay
                | Resource::ReplayLag
        )
    {
        return None;
    }
    let reason = match kind {
        EventKind::Throttled => format!("{} ({})", verdict.message(), verdict.detail()),
        _ => format!("incident {} ({}) is over", verdict.incident(), verdict.resource.name()),
    };
    tracing::warn!(database = verdict.database, "{reason}");
    let (target, reported_by) = (verdict.database.clone(), Some(board.node));
    let event = Event {
        id: 0,
        at_ms: unix_ms(),
        database,
        target,
        kind,
        epoch: Epoch::default(),
        reason,
        reported_by,
        from: None,
        to: None,
        steps: Vec::new(),
    };
    Some(Command::WithEvent { command: Box::new(Command::Batch(Vec::new())), event })
}

fn labels(name: &str) -> (String, String) {
    let (server, database) = name.split_once('.').unwrap_or_default();
    (server.to_owned(), database.to_owned())
}

/// A database and one of its resources, or `None` for its mode and queue.
type Series = (String, Option<Resource>);

/// Returns the series that were set. Those of `before` that are not go back to zero.
fn set_gauges(board: &Board, views: &[TenantView], before: BTreeSet<Series>) -> BTreeSet<Series> {
    gauge!(BUSY).set(u32::from(board.condition().busy.is_some()));
    for (resource, level) in board.pressures() {
        gauge!(PRESSURE, "resource" => resource.name()).set(level.map_or(0, |level| level as u32));
    }
    let mut values: BTreeMap<Series, (f64, u32)> = BTreeMap::new();
    for TenantView { tenant, usage, gate, .. } in
        views.iter().filter(|view| view.tenant.is_primary && view.gate.allowance.is_limited())
    {
        let allowance = &gate.allowance;
        values.insert(
            (tenant.name.clone(), None),
            (f64::from(allowance.mode() as u8), allowance.lane.waiting()),
        );
        for (resource, used) in
            usage.shown.clone().into_iter().chain([(Resource::Workers, allowance.lane.active().into())])
        {
            let ratio = resource
                .limit()
                .and_then(|term| tenant.objective.get(term))
                .map(|most| used as f64 / most as f64);
            values.extend(ratio.map(|ratio| ((tenant.name.clone(), Some(resource)), (ratio, 0))));
        }
    }
    let now: BTreeSet<Series> = values.keys().cloned().collect();
    for series @ (name, resource) in now.union(&before) {
        let ((server, database), (value, waiting)) =
            (labels(name), values.get(series).copied().unwrap_or_default());
        if let Some(resource) = resource {
            gauge!(USAGE, "server" => server, "database" => database, "resource" => resource.name())
                .set(value);
        } else {
            gauge!(MODE, "server" => server.clone(), "database" => database.clone()).set(value);
            gauge!(WAITING, "server" => server, "database" => database).set(waiting);
        }
    }
    now
}
