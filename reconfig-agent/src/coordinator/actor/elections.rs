//! Proposes elections, including those that an operator forces.

use super::{Actor, Proposing, TICK};
use crate::coordinator::failpoint;
use crate::coordinator::inbox::{CoordinatorEvent, FailpointSite, PendingProposal};
use crate::coordinator::step_timer::StepTimer;
use crate::decide::spread::PrimaryCounts;
use crate::decide::{self, Trigger, TroubleCache};
use crate::map::ProposeError;
use quorate_model::{Command, CommandResult, Database, DatabaseChange, DatabaseId, NodeId, PartitionMap};
use quorate_tasks::spawn_once;

impl Actor {
    /// Keeps the elections that may begin now, those with clients first, and gives each a preferred candidate.
    pub(super) fn schedule_elections(
        &mut self,
        map: &PartitionMap,
        elections: &mut Vec<(DatabaseId, u64, Trigger)>,
        now_ms: u64,
    ) {
        let has_clients = |id: &DatabaseId| {
            let mut reports =
                map.databases[id].copies().filter_map(|replica| self.reports.latest.get(&replica));
            reports.any(|last| last.report.details.has_clients)
        };
        elections.sort_by_cached_key(|(id, ..)| !has_clients(id));
        self.elections.expire(now_ms);
        // A switchover has closed its gate already, and a wake has started its instances.
        elections.retain(|(id, _, trigger)| {
            trigger.switchover
                || trigger.is_wake()
                || self.elections.admit(*id, has_clients(id), map.nodes.len(), now_ms)
        });
        let view = self.view(map, now_ms, TroubleCache::default());
        let mut counts = PrimaryCounts::new(|database: &Database| {
            self.progress.get(&database.id)?.trigger.as_ref()?.preferred
        });
        for (id, _, trigger) in elections {
            trigger.preferred = trigger.preferred.or_else(|| counts.assign(&view, &map.databases[id]));
        }
    }

    /// Proposes all elections of one pass in a single log entry.
    pub(super) fn elect(&mut self, map: &PartitionMap, elections: Vec<(DatabaseId, u64, Trigger)>) {
        if elections.is_empty() {
            return;
        }
        let mut commands = Vec::new();
        for (database, version, trigger) in &elections {
            self.proposing.insert(*database, Proposing { version: *version, ended: false });
            // The election that ends a switchover continues the switchover's timer.
            if !(trigger.switchover && self.laps.contains_key(database)) {
                self.laps.insert(*database, StepTimer::begin(trigger.detect_ms, self.now_us()));
            }
            let name = map.databases.get(database).map(|d| map.full_name(d));
            if !trigger.is_wake() {
                tracing::warn!(database = name, reason = trigger.reason, "electing a primary");
            }
            commands.push(Command::Reconfigure {
                database: *database,
                version: *version,
                change: DatabaseChange::Elect { coordinator: self.me },
            });
        }
        let point = FailpointSite { scope: "electing", step: "record_elect" };
        failpoint::hit(point.scope, "before", point.step);
        let map = self.map.clone();
        let inbox = self.inbox.clone();
        spawn_once("coordinator.propose", async move {
            let outcome = map.propose(Command::Batch(commands)).await;
            for (i, (database, version, trigger)) in elections.into_iter().enumerate() {
                let outcome = match &outcome {
                    Ok(CommandResult::Batch(results)) => match results.get(i) {
                        Some(Ok(applied)) => Ok(applied.clone()),
                        Some(Err(refusal)) => Err(ProposeError::Refused(refusal.clone())),
                        None => Err(ProposeError::Unavailable("no answer".to_owned())),
                    },
                    Ok(other) => Ok(other.clone()),
                    Err(e) => Err(e.clone()),
                };
                let proposal = PendingProposal::Elect(trigger);
                let _ = inbox
                    .send(CoordinatorEvent::Proposed { database, version, proposal, point, outcome })
                    .await;
            }
        });
    }

    /// Fences the primaries of a node that an operator suspects. Healthy ones are re-elected.
    pub(super) fn on_forced_suspicion(&mut self, node: NodeId, reporter: NodeId) {
        if self.leading_since_ms.is_none() {
            return;
        }
        let map = self.watch.borrow().clone();
        let view = self.view(&map, self.now_ms(), TroubleCache::default());
        let (busy, free): (Vec<_>, Vec<_>) = map
            .databases
            .on_node(node)
            .filter_map(|d| {
                let trigger = decide::failover::suspected(&view, d, node, reporter)?;
                Some((d.id, d.version, trigger))
            })
            .partition(|(id, ..)| self.proposing.contains_key(id));
        if free.is_empty() && !busy.is_empty() {
            // Retries after the proposal in flight.
            let inbox = self.inbox.clone();
            spawn_once("coordinator.force_suspicion", async move {
                tokio::time::sleep(TICK).await;
                let _ = inbox.send(CoordinatorEvent::ForcedSuspicion { node, reporter }).await;
            });
        }
        self.elect(&map, free);
    }
}
