//! Synchronises roles in the background, and keeps the relays of imports running.

use crate::context::{Signature, Tenancy};
use crate::requests::is_in_service;
use crate::sync::{SyncReason, sync};
use quorate_model::tenants::IS_NEW;
use quorate_model::{Database, DatabaseId, DatabaseTable, GateReport, PartitionMap, ServerId};
use quorate_proxy::Gate;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const PAUSE: Duration = Duration::from_millis(20);
const TICK: Duration = Duration::from_secs(1);
/// For roles that a function has changed.
const LOOK_EVERY: Duration = Duration::from_secs(30);
/// Right after a failover, the processors are the sessions'.
const AFTER_ELECTION: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(30);
/// An open database whose syncs have failed for this long is reported.
const STUCK_AFTER: Duration = Duration::from_secs(10);
/// The pause between the syncs of a database that is reported.
const STUCK_PAUSE: Duration = Duration::from_secs(2);
const AT_ONCE: usize = 4;

#[derive(Default)]
struct Schedule {
    not_before: Option<Instant>,
    is_running: bool,
    is_due: bool,
    failures: u32,
    failing_since: Option<Instant>,
}

/// Runs until it is dropped.
pub async fn run(tenancy: Arc<Tenancy>) {
    let (node, mut watch) = (tenancy.parts.peers.me(), tenancy.parts.map.watch());
    let (mut seen, mut running) = (DatabaseTable::default(), JoinSet::new());
    let mut schedules = BTreeMap::<DatabaseId, Schedule>::new();
    let mut relays = BTreeMap::<DatabaseId, JoinSet<()>>::new();
    loop {
        let map = watch.borrow_and_update().clone();
        let relisted = servers_with_other_names(&map, &seen);
        seen = map.databases.clone();
        let here = BTreeMap::from_iter(
            map.databases.on_node(node).filter(|d| d.primary_node() == Some(node)).map(|d| (d.id, d)),
        );
        schedules.retain(|id, schedule| here.contains_key(id) || schedule.is_running);
        tenancy.syncs.lock().retain(|id, state| here.contains_key(id) || Arc::strong_count(state) > 1);
        relays.retain(|id, _| here.contains_key(id) && map.is_importing(*id));
        for (&id, database) in &here {
            if map.is_importing(id) && !database.is_following() {
                relays
                    .entry(id)
                    .or_insert_with(|| JoinSet::from_iter([crate::import_relay::run(tenancy.clone(), id)]));
            }
            let is_new = map.has_flag(id, &IS_NEW);
            let not_before = (!is_new).then(|| Instant::now() + AFTER_ELECTION);
            let schedule = schedules.entry(id).or_insert(Schedule { not_before, ..Schedule::default() });
            schedule.is_due |= relisted.contains(&database.server);
            let may_begin = !schedule.is_running && schedule.not_before.is_none_or(|at| at <= Instant::now());
            // Logins wait for the sync of a new database.
            if may_begin
                && (is_new
                    || running.len() < AT_ONCE && (schedule.is_due || is_outdated(&tenancy, &map, database)))
            {
                (schedule.is_running, schedule.is_due) = (true, false);
                let tenancy = tenancy.clone();
                running.spawn(async move {
                    (id, timeout(DEADLINE, sync(&tenancy, id, SyncReason::Routine)).await)
                });
            }
        }
        sleep(PAUSE).await;
        let next = schedules
            .values()
            .filter_map(|schedule| schedule.not_before)
            .filter(|at| *at > Instant::now())
            .min();
        tokio::select! {
            Some(Ok((id, result))) = running.join_next() => {
                let schedule = schedules.entry(id).or_default();
                let trouble = match result {
                    Ok(Ok(outcome)) => outcome.warnings.into_iter().next().map(|error| (error.message, false)),
                    Ok(Err(error)) => Some((error.message, true)),
                    Err(_) => Some(("no answer in time".to_owned(), true)),
                };
                let failure = trouble.clone().filter(|(_, has_failed)| *has_failed).map(|(why, _)| why);
                schedule.end(id, trouble);
                if let Some(gate) = tenancy.parts.gates.find(id) {
                    schedule.report(&gate, failure);
                }
            }
            changed = watch.changed() => if changed.is_err() { return },
            () = tokio::time::sleep_until(next.into_iter().fold(Instant::now() + TICK, Instant::min)) => {}
        }
    }
}

impl Schedule {
    /// Records at the gate that the syncs keep failing. A sync that finds a locked role records that itself.
    fn report(&mut self, gate: &Gate, failure: Option<String>) {
        let failure = failure.filter(|_| matches!(gate.report(), GateReport::Open(_)));
        self.failing_since = failure.as_ref().map(|_| self.failing_since.unwrap_or_else(Instant::now));
        let mut trouble = gate.sync_trouble.lock();
        if self.failing_since.is_some_and(|since| since.elapsed() >= STUCK_AFTER) {
            *trouble = failure;
        }
        if trouble.is_some() {
            self.not_before = Some(Instant::now() + STUCK_PAUSE);
        }
    }

    /// `trouble` says whether the sync as a whole has failed.
    fn end(&mut self, database: DatabaseId, trouble: Option<(String, bool)>) {
        /// Fewer are usual while a primary moves.
        const TOLD_AT: u32 = 8;
        (self.is_running, self.not_before) = (false, None);
        let Some((why, has_failed)) = trouble else { return self.failures = 0 };
        self.failures += 1;
        if self.failures == TOLD_AT {
            tracing::warn!(%database, ?why, "the database does not follow its server's roles");
        }
        if has_failed {
            self.is_due = true;
            self.not_before =
                Some(Instant::now() + (PAUSE * 2u32.pow(self.failures.min(16))).min(LOOK_EVERY));
        }
    }
}

fn is_outdated(tenancy: &Tenancy, map: &PartitionMap, database: &Database) -> bool {
    let is_stuck =
        tenancy.parts.gates.find(database.id).is_some_and(|gate| gate.sync_trouble.lock().is_some());
    let is_behind = is_stuck || map.is_password_due(database.id);
    let is_current = |(signature, at): &(Signature, Instant)| {
        !is_behind && *signature == Signature::of(map, database) && at.elapsed() < LOOK_EVERY
    };
    // Whoever holds the lock is looking.
    tenancy.sync_state(database.id).try_lock().is_ok_and(|state| !state.seen.as_ref().is_some_and(is_current))
}

fn servers_with_other_names(map: &PartitionMap, earlier: &DatabaseTable) -> BTreeSet<ServerId> {
    let listed = |table: &DatabaseTable, id| {
        table.get(&id).filter(|d| is_in_service(d)).map(|d| (d.server, d.name.clone()))
    };
    let pairs = map
        .databases
        .changed_since(earlier)
        .into_iter()
        .map(|id| [listed(earlier, id), listed(&map.databases, id)]);
    pairs.filter(|[before, now]| before != now).flatten().flatten().map(|(server, _)| server).collect()
}
