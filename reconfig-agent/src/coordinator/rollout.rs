//! Carries out [`crate::decide::rollout`] on the map's leader. It stores no progress: each step follows from what the
//! instances run with, so another leader continues where this one stopped.

use crate::decide::rollout::{RolloutStep, step_of};
use crate::map::{Leader, MapAccess};
use crate::protocol::{ApplyCapacityOrder, CapacityAction, CapacityOrder, ask_capacities};
use quorate_clock::unix_ms;
use quorate_model::parameters::ParameterChanges;
use quorate_model::{
    Capacity, CapacityGoal, Command, Database, DatabaseId, Event, EventKind, NodeId, ReplicaId,
};
use quorate_tasks::{Backoff, NextRun, Task, TaskResult};
use quorate_transport::{PeerNetwork, TypedCalls};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The least pause between rounds, and their interval while a database lacks its settings.
const INTERVAL: Duration = Duration::from_millis(500);
/// The interval while all databases have their settings. No reaction depends on it.
const SETTLED_INTERVAL: Duration = Duration::from_secs(60);
/// Each round asks about every replica, so a large cluster has fewer rounds.
const DATABASES_AN_INTERVAL: usize = 5_000;
const REPORTS_DEADLINE: Duration = Duration::from_secs(2);
const ORDER_DEADLINE: Duration = Duration::from_secs(60);
/// The steps for one goal that run without backoff. A database with three replicas needs up to eight.
const FREE_STEPS: u32 = 12;
const STEP_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(600));
const DATABASES_AT_ONCE: usize = 4;

/// [`run_on_changes`] without the changes of reports.
pub async fn run(map: Arc<dyn MapAccess>, leader: watch::Receiver<Leader>, peers: Arc<dyn PeerNetwork>) {
    run_on_changes(map, leader, peers, None).await;
}

/// Runs until it is dropped. Without `report_changes`, the leader has to keep asking the nodes.
pub async fn run_on_changes(
    map: Arc<dyn MapAccess>,
    leader: watch::Receiver<Leader>,
    peers: Arc<dyn PeerNetwork>,
    report_changes: Option<watch::Receiver<()>>,
) {
    let task = Task::new("coordinator.roll_out_settings")
        .on_change("leadership", leader.clone())
        .on_change("map", map.watch())
        .woken_by("timer")
        .first_run_after(INTERVAL)
        .backoff(Backoff::new(INTERVAL, 4 * INTERVAL))
        .stuck_after(10 * ORDER_DEADLINE);
    let task = match report_changes {
        Some(changes) => task.on_change("report", changes),
        None => task.every(INTERVAL),
    };
    let rounds = RolloutRounds {
        map,
        leader,
        peers,
        taken: BTreeMap::new(),
        last_goal: None,
        paused_until: Instant::now(),
    };
    task.repeat(rounds, |rounds| Box::pin(rounds.run())).await;
}

struct RolloutRounds {
    map: Arc<dyn MapAccess>,
    leader: watch::Receiver<Leader>,
    peers: Arc<dyn PeerNetwork>,
    /// For each database, the steps taken for `last_goal` and when the next one is due.
    taken: BTreeMap<DatabaseId, (u32, Instant)>,
    last_goal: Option<CapacityGoal>,
    paused_until: Instant,
}

impl RolloutRounds {
    async fn run(&mut self) -> TaskResult {
        let RolloutRounds { map, leader, peers, taken, last_goal, paused_until } = self;
        if !leader.borrow().is_me {
            return Ok(NextRun::OnTrigger);
        }
        let pause_left = paused_until.saturating_duration_since(Instant::now());
        if !pause_left.is_zero() {
            return Ok(NextRun::Within(pause_left));
        }
        let now = map.watch().borrow().clone();
        let pause = INTERVAL * (1 + now.databases.len() / DATABASES_AN_INTERVAL) as u32;
        if let Some(command) = now.adopt_file_values() {
            if let Err(error) = map.propose(command).await {
                tracing::debug!(%error, "the cluster's settings are not recorded yet");
            }
            *paused_until = Instant::now() + pause;
            return Ok(NextRun::Within(pause));
        }
        // Its revision changes with every statement that sets a parameter.
        let Some(goal) = now.capacity_goal() else { return Ok(NextRun::OnTrigger) };
        let same_goal = last_goal.replace(goal) == Some(goal);
        taken.retain(|id, _| same_goal && now.databases.contains_key(id));
        let reports = ask_capacities(peers.as_ref(), &now, REPORTS_DEADLINE).await;
        let mut steps = Vec::new();
        let mut is_settled = true;
        for database in now.databases.values() {
            let Some((goal, step)) = step_of(&now, database, &reports) else { continue };
            is_settled &= step == RolloutStep::Done;
            match step {
                RolloutStep::Done => _ = taken.remove(&database.id),
                RolloutStep::Wait(_) | RolloutStep::Failed(..) => {}
                step => {
                    let (count, due) = taken.entry(database.id).or_insert((0, Instant::now()));
                    if steps.len() < DATABASES_AT_ONCE && *due <= Instant::now() {
                        *count += 1;
                        *due = Instant::now() + pause_after(*count);
                        steps.push(
                            Rollout { map: map.as_ref(), peers: peers.as_ref(), database, goal }.take(step),
                        );
                    }
                }
            }
        }
        futures::future::join_all(steps).await.into_iter().collect::<Result<(), String>>()?;
        *paused_until = Instant::now() + pause;
        // A step may wait for a lag or a number of sessions, whose changes are not announced.
        Ok(NextRun::Within(if is_settled { SETTLED_INTERVAL } else { pause }))
    }
}

/// A change that makes no progress must not restart and switch a database all the time.
fn pause_after(steps: u32) -> Duration {
    steps.checked_sub(FREE_STEPS).map_or(Duration::ZERO, |extra| STEP_BACKOFF.delay_after(extra + 1))
}

struct Rollout<'a> {
    map: &'a dyn MapAccess,
    peers: &'a dyn PeerNetwork,
    database: &'a Database,
    goal: CapacityGoal,
}

impl Rollout<'_> {
    async fn take(self, step: RolloutStep) -> Result<(), String> {
        let database = self.database.id;
        tracing::info!(%database, ?step, "applying settings");
        let outcome = match step {
            RolloutStep::Check(replica, values) => self.order(replica, CapacityAction::Check, values).await,
            RolloutStep::Restart(replica, values) => {
                self.order(replica, CapacityAction::Restart, values).await
            }
            RolloutStep::Switchover(values) => self.switch(values).await,
            RolloutStep::RollBack(node, why, kept) => self.roll_back(node, &why, &kept).await,
            RolloutStep::Done | RolloutStep::Wait(_) | RolloutStep::Failed(..) => Ok(()),
        };
        outcome.map_err(|error| {
            tracing::warn!(%database, error, "a step towards new settings was not taken");
            format!("new settings were not applied to {database}: {error}")
        })
    }

    async fn roll_back(&self, node: NodeId, why: &str, kept: &ParameterChanges) -> Result<(), String> {
        let (map, database) = (self.map.watch().borrow().clone(), self.database);
        let why = format!("PostgreSQL did not start on {}: {why}", map.name_of(node));
        let names = Vec::from_iter(kept.keys().map(String::as_str)).join(", ");
        let event = Event {
            id: 0,
            at_ms: unix_ms(),
            database: database.id,
            target: map.full_name(database),
            kind: EventKind::RolledBack,
            epoch: database.epoch,
            reason: format!("the change of {names} is rolled back. {why}"),
            reported_by: Some(node),
            from: None,
            to: None,
            steps: Vec::new(),
        };
        let command = Box::new(map.roll_back_parameters(database, kept, &why));
        self.map
            .propose(Command::WithEvent { command, event })
            .await
            .map(drop)
            .map_err(|error| error.to_string())
    }

    async fn switch(&self, values: Capacity) -> Result<(), String> {
        for replica in self.database.members() {
            self.order(replica, CapacityAction::ExpectSwitchover, values).await?;
        }
        let now_ms = unix_ms();
        let command = Command::BeginSwitchover { database: self.database.id, to: None, now_ms };
        self.map.propose(command).await.map(drop).map_err(|error| error.to_string())
    }

    async fn order(
        &self,
        replica: ReplicaId,
        action: CapacityAction,
        values: Capacity,
    ) -> Result<(), String> {
        let node = self.database.node_of(replica).ok_or("the replica is gone")?;
        let order =
            CapacityOrder { replica, version: self.database.version, goal: self.goal, action, values };
        let answer = self.peers.ask(node, ApplyCapacityOrder(order), ORDER_DEADLINE).await;
        answer.map_err(|error| error.to_string())?
    }
}
