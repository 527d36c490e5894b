//! Reconcilers: one task per replica makes the replica match the map.

use super::Agent;
use super::fencing::{ReplicaTask, rewinders};
use super::heavy_work::release_start_place;
use super::host::HostError;
use super::lease::MAX_LEASE;
use super::readers::serves_reads;
use super::replica::LocalReplica;
use crate::instance::{PostmasterState, StopMode};
use quorate_clock::{boot_now, nanos};
use quorate_model::{
    Command, Database, DatabaseId, DatabaseTable, Epoch, InstanceRole, PartitionMap, Phase, ReplicaId,
    RunState,
};
use quorate_tasks::{Backoff, Task, begin_run, progress, report_failure, waiting};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// For a replica with unfinished work, and for a primary, whose passes check its lease. A reconciler also runs after
/// every order and every change of its database, its postmaster or its stream.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(250);
const RECORD_END_LIMIT: Duration = Duration::from_secs(2);
/// For a standby that streams and has unfinished work.
const STREAMING_INTERVAL: Duration = Duration::from_secs(1);
/// For a standby that streams and has nothing left to do. No reaction depends on this interval.
const SETTLED_INTERVAL: Duration = Duration::from_secs(60);
/// The pauses after failed attempts to build or start.
const RECONCILE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));
/// The pause before a directory that could not be claimed or opened is tried again.
const REOPEN_PAUSE: Duration = Duration::from_secs(5);
/// Deleting a large replica takes minutes, and reports no progress.
pub(super) const STUCK_AFTER: Duration = Duration::from_secs(600);
const STOP_DEADLINE: Duration = Duration::from_secs(10);
/// Time for a primary to send its remaining WAL when the daemon shuts down.
const SHIP_DEADLINE: Duration = Duration::from_secs(3);

impl Agent {
    /// Gives every replica that the map places here a reconciler, and removes directories of replicas that the map
    /// no longer knows.
    pub(super) async fn supervise_replicas(self) {
        let mut watch = self.0.watch.clone();
        let mut claimed = None;
        let mut seen = DatabaseTable::default();
        loop {
            let run = begin_run();
            let map = watch.borrow_and_update().clone();
            if claimed.is_none() || claimed != map.cluster {
                match self.0.host.claim(map.cluster) {
                    Ok(true) => claimed = map.cluster,
                    // No replica is touched until its cluster is known.
                    told => {
                        if let Err(error) = told {
                            tracing::warn!(%error, "the replica directory cannot be claimed");
                            report_failure(format!("the replica directory cannot be claimed: {error}"));
                        }
                        drop(run);
                        tokio::select! {
                            () = tokio::time::sleep(REOPEN_PAUSE) => continue,
                            changed = watch.changed() => if changed.is_err() { return } else { continue },
                        }
                    }
                }
            }
            self.0.build_failures.follow(&map);
            let mut all_open = true;
            for database in map.databases.on_node(self.0.node) {
                for id in database.replicas_on(self.0.node) {
                    if self.replica(id).is_none() && database.runs_postgres() {
                        all_open &= self.adopt(database.id, id);
                    }
                }
            }
            self.sweep(&map).await;
            // In a large cluster, nearly all changes are those of other databases.
            let changed = map.databases.changed_since(&seen);
            seen = map.databases.clone();
            for replica in self.replicas() {
                if changed.is_empty() || changed.binary_search(&replica.database).is_ok() {
                    replica.wake.notify_one();
                }
            }
            drop(run);
            tokio::select! {
                changed = watch.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(REOPEN_PAUSE), if !all_open => {}
                () = self.0.replica_gone.notified() => {}
            }
        }
    }

    fn adopt(&self, database: DatabaseId, id: ReplicaId) -> bool {
        match self.assemble(database, id) {
            Ok(replica) => {
                let replica = Arc::new(replica);
                self.0.replicas.write().insert(id, replica.clone());
                self.0.replicas_changed.send_replace(());
                let mut reconcilers = self.0.reconcilers.lock();
                // An earlier reconciler of this id has done its work, but may not have returned yet.
                reconcilers.retain(|other| *other != id);
                reconcilers.ensure(id, |id| {
                    Task::new("agent.reconcile")
                        .subject(id)
                        .woken_by("map")
                        .woken_by("leadership")
                        .woken_by("order")
                        .woken_by("postmaster")
                        .woken_by("tunnel")
                        .woken_by("timer")
                        .stuck_after(STUCK_AFTER)
                        .critical_until_done(self.clone().run_reconciler(replica))
                });
                true
            }
            Err(error) => {
                tracing::error!(%database, replica = %id, %error, "the replica cannot be opened");
                report_failure(format!("{id} cannot be opened: {error}"));
                self.0.build_failures.record(&self.map(), database, id, &error.to_string(), Instant::now());
                false
            }
        }
    }

    fn assemble(&self, database: DatabaseId, id: ReplicaId) -> Result<LocalReplica, HostError> {
        let parts = self.0.host.assemble(database, id)?;
        let granted_until = boot_now() + nanos(MAX_LEASE);
        Ok(LocalReplica::new(database, id, parts, granted_until))
    }

    /// Deletes directories of replicas that were dropped while this node was away. An id that the map has not
    /// handed out yet, as this node knows it, is left alone.
    async fn sweep(&self, map: &PartitionMap) {
        let here: BTreeSet<ReplicaId> =
            map.databases.on_node(self.0.node).flat_map(|d| d.replicas.keys().copied()).collect();
        let kept = BTreeSet::from_iter(map.tenants.dropped.values().flat_map(|d| d.record.replicas.keys()));
        let is_known = |id| {
            here.contains(&id)
                || kept.contains(&id)
                || map.databases.values().any(|d| d.replicas.contains_key(&id))
        };
        for id in self.0.host.replicas_on_disk() {
            if !map.has_issued(id.0) || self.replica(id).is_some() || is_known(id) {
                continue;
            }
            progress();
            match self.assemble(DatabaseId(0), id) {
                Ok(orphan) => {
                    tracing::info!(replica = %id, "deleting a replica that the map has dropped");
                    orphan.downstream.stop().await;
                    if let Err(error) = orphan.instance.destroy().await {
                        tracing::warn!(replica = %id, %error, "it could not be deleted");
                    }
                }
                Err(error) => tracing::warn!(replica = %id, %error, "it could not be deleted"),
            }
        }
    }

    pub(super) async fn run_reconciler(self, replica: Arc<LocalReplica>) {
        let mut backoff = RECONCILE_BACKOFF.seeded(replica.id);
        let mut process = replica.instance.process();
        let mut tunnel = replica.downstream.watch();
        let mut maps = self.0.watch.clone();
        let mut leader = self.0.leader.clone();
        loop {
            let run = begin_run();
            let before = replica.state().run.clone();
            let record = self.map().databases.get(&replica.database).cloned();
            let serves_reads_by = |map: &PartitionMap| {
                record.as_ref().is_some_and(|record| serves_reads(map, record, replica.id))
            };
            let served_reads = serves_reads_by(&self.map());
            // While this node knows no leader, its map may turn out to be outdated and mark the replica as restored.
            let has_leader = leader.borrow_and_update().node.is_some();
            let outcome = self.reconcile(&replica).await;
            if replica.state().run != before {
                self.0.changed.notify_one();
            }
            // A failed start changes the process and the tunnel too; that must not cut the backoff short.
            let failed = outcome.is_err();
            let is_streaming = tunnel.borrow().is_some();
            release_start_place(&replica, record.as_ref(), is_streaming, self.verdicts().is_overloaded);
            let is_settled = has_leader && is_streaming && matches!(outcome, Ok(ReconcileResult::Attached));
            let wait = match outcome {
                Ok(ReconcileResult::Gone) => break,
                Ok(ReconcileResult::Continue | ReconcileResult::Attached) => {
                    drop(run);
                    backoff.reset();
                    if is_settled {
                        SETTLED_INTERVAL
                    } else if is_streaming {
                        STREAMING_INTERVAL
                    } else {
                        RECONCILE_INTERVAL
                    }
                }
                Err(error) => {
                    tracing::warn!(database = %replica.database, replica = %replica.id, %error, "trying again");
                    let failures = &self.0.build_failures;
                    let error = error.to_string();
                    run.fail(&error);
                    if failures.record(&self.map(), replica.database, replica.id, &error, Instant::now())
                        && !replica.instance.process().borrow().is_live()
                    {
                        replica.set_run(RunState::Failed(error));
                    }
                    backoff.next_delay()
                }
            };
            let has_changed = |map: &Arc<PartitionMap>| {
                map.databases.get(&replica.database) != record.as_ref()
                    || serves_reads_by(map) != served_reads
            };
            tokio::select! {
                () = replica.wake.notified() => {}
                // The supervisor passes on no change of the map while it deletes a replica.
                true = async { maps.wait_for(has_changed).await.is_ok() }, if is_settled => {}
                Ok(()) = leader.changed(), if is_settled => {}
                _ = process.changed(), if !failed => {}
                _ = tunnel.changed(), if !failed => self.0.changed.notify_one(),
                () = tokio::time::sleep(wait) => {}
                () = self.0.stop.cancelled() => return self.shut_down(&replica).await,
            }
        }
        replica.state().is_gone = true;
        // Before its place is free, or this could remove the gate of its successor.
        if self.replicas().iter().all(|other| other.database != replica.database || other.id == replica.id) {
            self.gates().remove(replica.database);
        }
        self.0.replicas.write().remove(&replica.id);
        self.0.replicas_changed.send_replace(());
        self.0.changed.notify_one();
        self.0.replica_gone.notify_one();
    }

    /// Stops the replica at daemon shutdown. Stopping PostgreSQL cancels quorum waits and exposes commits
    /// that may be on no other node, so the gate is held first. The tunnels stay open so that the remaining
    /// WAL and the shutdown checkpoint are sent; an election in the meantime cuts them at the other end.
    async fn shut_down(&self, replica: &Arc<LocalReplica>) {
        let _changing = replica.changing.lock().await;
        {
            let mut state = replica.state();
            if state.resign() {
                self.gates().drop_lease(replica.database);
                self.gates().hold(replica.database);
            }
        }
        replica.downstream.stop().await;
        let mut stopping = replica.instance.stop(StopMode::Fast, STOP_DEADLINE);
        let shipped = tokio::time::timeout(SHIP_DEADLINE, &mut stopping).await;
        self.0.upstreams.cut_all(replica.database).await;
        let stopped = match shipped {
            Ok(stopped) => stopped,
            Err(_) => stopping.await,
        };
        if let Err(error) = stopped {
            tracing::warn!(replica = %replica.id, %error, "the instance did not stop");
        }
        replica.state().stopped("its daemon ends");
    }

    /// Compares the instance with the map and takes one step.
    pub(super) async fn reconcile(&self, replica: &Arc<LocalReplica>) -> Result<ReconcileResult, HostError> {
        let map = self.map();
        let database = map.databases.get(&replica.database);
        let Some(database) = database.filter(|d| !d.is_dropping() && d.replicas.contains_key(&replica.id))
        else {
            return self.discard(replica, &map).await;
        };
        if database.is_quarantined(replica.id) {
            return self.quarantine(replica).await;
        }
        if database.is_asleep() {
            return self.rest(replica, database).await;
        }
        let duty = replica.state().next_task(replica.id, database);
        let has_given_up = replica.state().has_given_up_rewinds();
        if !has_given_up && let ReplicaTask::Rewind(route) = duty {
            // pg_rewind would copy the damage.
            if map.is_damaged(database, database.current.primary) {
                return Ok(ReconcileResult::Continue);
            }
            return waiting("a rewind", Box::pin(self.rewind(replica, database, route))).await;
        }
        Box::pin(self.repair(replica, database)).await?;
        let process = replica.instance.process().borrow().clone();
        match process {
            PostmasterState::Running { .. } => self.reconcile_running(replica, database).await,
            PostmasterState::Starting { .. } => Ok(ReconcileResult::Continue),
            PostmasterState::Hung { .. } => {
                replica.set_run(RunState::Hung);
                Ok(ReconcileResult::Continue)
            }
            PostmasterState::Exited { reason, .. } => {
                self.ended(replica, &reason);
                self.bring_up(replica, database).await
            }
            PostmasterState::Down => self.bring_up(replica, database).await,
        }
    }

    /// Handles a postmaster's exit: holds its gate and notifies the coordinator.
    fn ended(&self, replica: &Arc<LocalReplica>, reason: &str) {
        let mut state = replica.state();
        let ran = state.run == RunState::Running;
        if state.ended(reason) {
            state.led_until = Some(Instant::now());
            self.gates().drop_lease(replica.database);
            self.gates().hold(replica.database);
        }
        if ran {
            self.0.changed.notify_one();
        }
    }

    async fn bring_up(
        &self,
        replica: &Arc<LocalReplica>,
        database: &Database,
    ) -> Result<ReconcileResult, HostError> {
        if !replica.state().may_be_started(database) {
            return Ok(ReconcileResult::Continue);
        }
        replica.instance.undo_rewind().await?;
        if let Some(reason) = replica.instance.unusable_reason() {
            tracing::error!(database = %replica.database, replica = %replica.id, reason, "not started again");
            replica.set_run(RunState::Failed(reason));
            return Ok(ReconcileResult::Continue);
        }
        if !replica.instance.is_complete() {
            return Box::pin(self.build(replica, database)).await;
        }
        replica.renew_promise_if_restored(database).await?;
        let _changing = replica.changing.lock().await;
        // A promotion that lowers settings has restarted the instance while it held the lock.
        if replica.instance.process().borrow().is_live() {
            // If that restart timed out after an exit was recorded, nothing would ever demote this primary.
            if replica.state().role == InstanceRole::Unknown {
                replica.instance.stop(StopMode::Immediate, STOP_DEADLINE).await?;
            }
            return Ok(ReconcileResult::Continue);
        }
        {
            let mut state = replica.state();
            // A switchover may just have retired it.
            // The election of a switch to the other region waits for its position.
            let is_awaited =
                matches!(database.phase, Phase::Electing { .. }) && self.map().is_draining(database);
            let down_for = state.led_until.map(|at| at.elapsed()).filter(|_| !is_awaited);
            if down_for.is_some_and(|down_for| state.may_delay_restart(replica.id, database, down_for)) {
                return Ok(ReconcileResult::Continue);
            }
            state.retired = false;
            state.led_until = None;
        }
        replica.downstream.cut().await;
        // Its WAL cannot have diverged, and it may need more to become consistent.
        if let Some(route) = super::fencing::route(database).filter(|_| database.is_following()) {
            replica.attach(route).await?;
        }
        // Report the exit before the restart hides it. The gate is already held.
        if matches!(replica.state().run, RunState::Stopped(_)) {
            self.push_now().await;
        }
        let divergent = replica.state().run == RunState::Divergent;
        replica.set_run(RunState::Starting);
        self.0.changed.notify_one();
        if self.wake_as_primary(replica, database).await? {
            return Ok(ReconcileResult::Continue);
        }
        let Some(started) = waiting("PostgreSQL's start", Box::pin(self.start_while_wanted(replica))).await
        else {
            return Ok(ReconcileResult::Continue);
        };
        if let Err(error) = started {
            if divergent {
                replica.set_run(RunState::Divergent);
            }
            return self.handle_failed_start(replica, database, error);
        }
        replica.failed_starts.store(0, Ordering::Relaxed);
        if divergent {
            replica.state().started_divergent();
        } else {
            replica.state().started();
        }
        self.0.changed.notify_one();
        replica.wake.notify_one();
        Ok(ReconcileResult::Continue)
    }

    pub(super) async fn reconcile_running(
        &self,
        replica: &Arc<LocalReplica>,
        database: &Database,
    ) -> Result<ReconcileResult, HostError> {
        let duty = {
            let mut state = replica.state();
            if !state.is_failed() {
                state.run = RunState::Running;
                state.undone_rewinds = 0;
                state.has_given_up_source = false;
            }
            state.next_task(replica.id, database)
        };
        if replica.state().leading.is_some() {
            self.gates().set_rules(
                replica.database,
                self.reads_of(replica, database),
                database.options.commits,
            );
            let last = self.voters_to_feed_last(replica, database);
            // Readers wait for the WAL that batching would hold back.
            let settled = database.phase == Phase::Stable && !self.map().has_secondary_reads(database);
            let (voters, k) = (&database.current.voters, database.current.k as usize);
            self.0.upstreams.set_voters(replica.database, voters, &last, k, settled);
            self.recompute_lease(replica);
        }
        let mut follows_with_slots = false;
        match duty {
            ReplicaTask::Nothing => {}
            ReplicaTask::Admit(allowed) => self.admit_replicas(replica, database, allowed).await?,
            ReplicaTask::Demote => {
                self.demote(replica, database.epoch, "another replica is primary now").await?
            }
            ReplicaTask::Follow(route) => {
                self.attach_checked(replica, route.clone(), &database.lineage).await?;
                self.follow_secondary_reads(replica, database, &route);
                follows_with_slots = replica.arrange_slots(database.copies()).await?;
                if replica.downstream.status().streaming.is_none() && replica.instance.is_log_gone().await {
                    let mut state = replica.state();
                    // It may have been elected during the check.
                    if state.check_epoch(replica.id, database.epoch).is_ok() {
                        state.run =
                            RunState::Failed("the primary no longer has the WAL that it needs".to_owned());
                    }
                }
            }
            // Handled in `reconcile`.
            ReplicaTask::Rewind(_) => {}
        }
        replica.clear_restored_if_caught_up(database).await?;
        if !database.is_barred(replica.id) && replica.instance.was_rewound() {
            replica.instance.forget_rewind().await?;
        }
        let has_fault = replica.state().repairs.has_fault();
        let is_done = follows_with_slots && !has_fault && !replica.instance.may_be_restored();
        Ok(if is_done { ReconcileResult::Attached } else { ReconcileResult::Continue })
    }

    /// While enough voters keep up, one that lags gets its WAL after them, like a learner. It is then never the most
    /// advanced, so no election has to promote it and wait for its replay.
    fn voters_to_feed_last(&self, replica: &LocalReplica, database: &Database) -> BTreeSet<ReplicaId> {
        let (voters, lagging) = (&database.current.voters, replica.state().lagging.clone());
        let current = &(voters - &lagging) & &self.0.upstreams.followers(database.id);
        if voters.is_disjoint(&lagging) || current.len() < database.current.k as usize {
            BTreeSet::new()
        } else {
            voters - &current
        }
    }

    /// New learners may replicate; those that the record no longer has may not.
    async fn admit_replicas(
        &self,
        replica: &Arc<LocalReplica>,
        database: &Database,
        allowed: BTreeSet<ReplicaId>,
    ) -> Result<(), HostError> {
        replica.arrange_slots(allowed.iter().copied()).await?;
        let mut state = replica.state();
        let term = database.epoch.term();
        // The map may be older than the orders that came meanwhile.
        if state.check_leading(replica.id, term).is_ok()
            && state.accept_membership(replica.id, database.epoch).is_ok()
        {
            let sockets = replica.instance.sockets().to_owned();
            self.0.upstreams.admit(replica.database, replica.id, term, sockets, allowed);
            self.0.upstreams.admit_rewinds(replica.database, term, rewinders(database));
        }
        Ok(())
    }

    /// Stops a replica that was given up or set aside, and leaves its data untouched.
    async fn quarantine(&self, replica: &Arc<LocalReplica>) -> Result<ReconcileResult, HostError> {
        tracing::warn!(
            database = %replica.database, replica = %replica.id,
            data = %replica.instance.data_directory().display(), "quarantined; its data is kept for salvage"
        );
        let _changing = replica.changing.lock().await;
        self.end_service(replica, "this replica was given up by a forced recovery").await;
        // An immediate stop leaves the WAL unchanged for salvage.
        replica.instance.stop(StopMode::Immediate, STOP_DEADLINE).await?;
        Ok(ReconcileResult::Gone)
    }

    /// Closes the replica's gate and tunnels.
    pub(super) async fn end_service(&self, replica: &Arc<LocalReplica>, why: &str) {
        self.count_wal(replica.database);
        {
            let mut state = replica.state();
            if state.leading.take().is_some() {
                self.gates().drop_lease(replica.database);
                self.gates().close(replica.database, why);
            }
        }
        replica.downstream.stop().await;
        if self.replica_of(replica.database).is_some_and(|r| r.id == replica.id) {
            self.0.upstreams.cut_all(replica.database).await;
        }
    }

    async fn discard(
        &self,
        replica: &Arc<LocalReplica>,
        map: &PartitionMap,
    ) -> Result<ReconcileResult, HostError> {
        if replica.id.0 > map.last_id {
            return Ok(ReconcileResult::Continue);
        }
        let is_kept = map.tenants.keeps(replica.id);
        tracing::info!(database = %replica.database, replica = %replica.id, is_kept, "dropped from the map");
        let _changing = replica.changing.lock().await;
        let led = replica.state().leading;
        self.end_service(replica, "the database was dropped").await;
        let record_end = led.and_then(|term| self.end_of_commits(map, replica.database, term));
        self.count_wal(replica.database);
        self.0.upstreams.forget(replica.database);
        if is_kept {
            replica.instance.stop(StopMode::Fast, STOP_DEADLINE).await?;
        } else {
            replica.instance.destroy().await?;
        }
        if let Some(command) = record_end {
            // Without it, both regions say that the end is unknown.
            let _ = tokio::time::timeout(RECORD_END_LIMIT, self.0.map.propose(command)).await;
        }
        Ok(ReconcileResult::Gone)
    }

    /// For the last primary of a dropped database, after its streams are cut. Each commit that it has acknowledged was
    /// flushed by a secondary, or precedes its promotion.
    fn end_of_commits(&self, map: &PartitionMap, database: DatabaseId, term: Epoch) -> Option<Command> {
        let record =
            &map.tenants.dropped.get(&database).filter(|kept| kept.record.epoch.term() == term)?.record;
        let flushed = self.0.upstreams.flushes(database).into_values().max()?;
        map.record_commits_end(database, flushed.max(record.lineage.last()?.start_lsn))
    }
}

pub(super) enum ReconcileResult {
    Continue,
    /// The replica is a standby that needs no further pass while its stream lasts.
    Attached,
    Gone,
}
