//! Gives a replica its data and starts it, for as long as the map wants it.

use super::Agent;
use super::fencing::route;
use super::heavy_work::listed_step;
use super::host::HostError;
use super::parallel_restore::has_copy_rate;
use super::reconciler::ReconcileResult;
use super::replica::LocalReplica;
use super::source_failures::{CopySourceError, SourceFailures};
use super::work_needs;
use crate::decide::OrderError;
use crate::instance::{ArchivedCopy, Bootstrap, InstanceError, PostmasterState, RestoreSource};
use crate::protocol::GetImageOrigin;
use crate::tunnel::Route;
use quorate_model::backups::RestoreSpec;
use quorate_model::damage::Damage;
use quorate_model::imports::XID_EPOCH;
use quorate_model::settings::COPY_RATE;
use quorate_model::tenants::{BY_TENANT, REFUSED_BY_POSTGRES, TEMPLATE};
use quorate_model::{Database, DatabaseId, Feature, PartitionMap, ReplicaId, RunState};
use quorate_tasks::WorkKind;
use quorate_transport::TypedCalls;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// A learner is rebuilt after this many consecutive failed base backups or starts.
const MAX_FAILED_STARTS: u32 = 5;
const ORIGIN_DEADLINE: Duration = Duration::from_secs(5);

/// Finds the data for the replicas of a restored database.
pub trait Restorer: Send + Sync + 'static {
    fn copy_for(&self, database: DatabaseId, primary: ReplicaId, order: RestoreSpec)
    -> Arc<dyn ArchivedCopy>;
    /// `None` if the secondaries are to copy the primary instead.
    fn copy_for_secondary(&self, _order: &RestoreSpec) -> Option<Arc<dyn ArchivedCopy>> {
        None
    }
}

impl Agent {
    /// Starts the instance. Recovery can take hours, so this gives way (`None`) when the daemon stops or the map gives the
    /// replica up; the caller's next step then stops the instance.
    pub(super) async fn start_while_wanted(
        &self,
        replica: &LocalReplica,
    ) -> Option<Result<(), InstanceError>> {
        let was_started = replica.state().was_started;
        let place =
            if was_started { None } else { Some(self.wait_for_place(replica, work_needs::to_start).await?) };
        replica.state().was_started = true;
        let mut map = self.0.watch.clone();
        let mut process = replica.instance.process();
        let is_wanted = |d: &Database| !d.is_dropping() && d.copies().any(|id| id == replica.id);
        let unwanted = async {
            // Not before the launch, so that the stop finds the postmaster.
            let _ = process.wait_for(PostmasterState::is_live).await;
            tokio::select! {
                biased;
                () = self.0.stop.cancelled() => {}
                Ok(_) = map.wait_for(|map| !map.databases.get(&replica.database).is_some_and(is_wanted)) => {}
            }
        };
        let started = tokio::select! {
            biased;
            started = listed_step("agent.start", replica, replica.instance.start()) => started,
            () = unwanted => return None,
        };
        let kept = place.filter(|(ticket, _)| started.is_ok() && ticket.kind() != WorkKind::Wake);
        replica.state().start_place = kept.map(|(ticket, _)| (ticket, Instant::now()));
        Some(started)
    }

    /// Decides whether to retry. A standby killed during a timeline switch may reject its own WAL for good
    /// ("previous recovered WAL file came from timeline …"), and a base backup may never fit on this disk.
    /// Such a learner is replaced. A member is always retried because its WAL may be needed, and so is a
    /// complete replica that only waits for disk space.
    pub(super) fn handle_failed_start(
        &self,
        replica: &Arc<LocalReplica>,
        database: &Database,
        error: InstanceError,
    ) -> Result<ReconcileResult, HostError> {
        let ended = matches!(
            error,
            InstanceError::Exited(_) | InstanceError::Tool { .. } | InstanceError::Inconsistent
        );
        let failed = replica.failed_starts.fetch_add(u32::from(ended), Ordering::Relaxed) + u32::from(ended);
        let waits_for_room = replica.instance.is_complete() && self.impairment(replica).is_some();
        if failed < MAX_FAILED_STARTS || database.members().contains(&replica.id) || waits_for_room {
            return Err(error.into());
        }
        tracing::error!(database = %replica.database, replica = %replica.id, failed, %error, "given up");
        replica.set_run(RunState::Failed(error.to_string()));
        self.0.changed.notify_one();
        Ok(ReconcileResult::Continue)
    }

    /// An error of the source does not count against the new replica or its node.
    async fn handle_failed_copy(
        &self,
        replica: &Arc<LocalReplica>,
        database: &Database,
        error: InstanceError,
    ) -> Result<ReconcileResult, HostError> {
        let has_other_sources =
            !database.is_creating() && !database.is_following() && self.map().supports(Feature::Verdicts);
        let at_source = match &error {
            InstanceError::Tool { message, .. } if has_other_sources => CopySourceError::parse(message),
            _ => None,
        };
        let Some(at_source) = at_source else { return self.handle_failed_start(replica, database, error) };
        let source = database.current.primary;
        let damage = at_source.damage();
        let is_repeated = replica.state().source_failures.record(source, at_source, Instant::now());
        // The primary's node does not learn of it: PostgreSQL's statistics omit a file with a single bad page.
        if let Some(reason) = damage.filter(|_| is_repeated) {
            let damage = Damage { reason: reason.to_owned(), ..Damage::default() };
            self.mark_damaged(database.id, source, damage).await?;
        }
        Err(error.into())
    }

    pub(super) async fn build(
        &self,
        replica: &Arc<LocalReplica>,
        database: &Database,
    ) -> Result<ReconcileResult, HostError> {
        let creating = database.is_creating();
        if !creating && database.members().contains(&replica.id) {
            // A member that lost its data must not count for the WAL it once held (safety:rewound-past-floor).
            replica.set_run(RunState::Failed("its data directory is gone".to_owned()));
            return Ok(ReconcileResult::Continue);
        }
        if !replica.state().source_failures.may_try(database.current.primary, Instant::now()) {
            return Ok(ReconcileResult::Continue);
        }
        let _changing = replica.changing.lock().await;
        replica.set_run(RunState::Building);
        // The build's place in the work queue also covers the start that follows it.
        replica.state().was_started = true;
        self.0.changed.notify_one();
        // A seeder takes its place when the other region is ready.
        if database.is_following() {
            return self.recording_progress(replica, Box::pin(self.fill_and_start(replica, database))).await;
        }
        if let Some(database) = Box::pin(self.restore_secondary(replica)).await {
            return self.recording_progress(replica, Box::pin(self.start_copy(replica, &database))).await;
        }
        let Some((_place, database)) = self.wait_for_place(replica, work_needs::to_build).await else {
            return Ok(ReconcileResult::Continue);
        };
        self.recording_progress(replica, Box::pin(self.fill_and_start(replica, &database))).await
    }

    async fn fill_and_start(
        &self,
        replica: &Arc<LocalReplica>,
        database: &Database,
    ) -> Result<ReconcileResult, HostError> {
        let creating = database.is_creating();
        if creating && database.current.primary == replica.id {
            return self.bootstrap(replica, database).await;
        }
        let is_source_sound = !self.map().is_damaged(database, database.current.primary);
        let Some(route) = route(database).filter(|_| is_source_sound) else {
            return Ok(ReconcileResult::Continue);
        };
        match replica.attach(route.clone()).await {
            Ok(()) => {}
            Err(OrderError::Promised { .. }) => return Ok(ReconcileResult::Continue),
            Err(error) => return Err(error.into()),
        }
        let map = self.map();
        let is_restore = creating && map.backups.restores.contains_key(&database.id);
        let is_empty = creating && !is_restore && map.database_value(database.id, &TEMPLATE).is_none();
        // The default spares a primary's clients. Those of a restore are waiting for this copy.
        let is_urgent = is_restore && !has_copy_rate(&map, database);
        let rate = map.limit_setting(database, &COPY_RATE).filter(|_| !is_empty && !is_urgent);
        let seed = async {
            if database.is_following() {
                return self.seed_from_region(replica).await;
            }
            if is_empty && self.seed_from_image(replica, &route).await? {
                return Ok(());
            }
            tracing::info!(database = %database.id, replica = %replica.id, "taking a full copy of the primary");
            replica.instance.seed(rate).await
        };
        match self.with_primary(replica, database, false, seed).await {
            Some(Ok(())) => replica.state().source_failures = SourceFailures::default(),
            Some(Err(error)) => return self.handle_failed_copy(replica, database, error).await,
            None => return Ok(ReconcileResult::Continue),
        }
        self.start_copy(replica, database).await
    }

    /// Starts a standby whose data has just been completed from the primary that `database` names.
    async fn start_copy(
        &self,
        replica: &Arc<LocalReplica>,
        database: &Database,
    ) -> Result<ReconcileResult, HostError> {
        // It goes on receiving WAL while it replays that of the backup. Under another primary it starts without.
        let mut start = std::pin::pin!(self.start_while_wanted(replica));
        let started = match self.with_primary(replica, database, false, &mut start).await {
            Some(started) => started,
            None => start.await,
        };
        let Some(started) = started else { return Ok(ReconcileResult::Continue) };
        if let Err(error) = started {
            replica.downstream.cut().await;
            return self.handle_failed_start(replica, database, error);
        }
        replica.failed_starts.store(0, Ordering::Relaxed);
        let mut state = replica.state();
        state.started();
        let term = database.epoch.term();
        if state.promise() <= term {
            state.validated = Some(term);
        }
        drop(state);
        replica.wake.notify_one();
        Ok(ReconcileResult::Continue)
    }

    /// False if a base backup is needed.
    async fn seed_from_image(&self, replica: &LocalReplica, route: &Route) -> Result<bool, InstanceError> {
        let Some(instance) = replica.instance.real().filter(|_| self.map().supports(Feature::Density)) else {
            return Ok(false);
        };
        let origin =
            self.0.peers.ask(route.node, GetImageOrigin { primary: route.primary }, ORIGIN_DEADLINE).await;
        instance.seed_from_image(origin.ok().flatten()).await
    }

    /// Runs `work`, and attaches the tunnel again whenever the primary of `source` is re-elected. `None`, with the tunnel
    /// cut, if the map drops the replica or has another primary first.
    pub(super) async fn with_primary<T>(
        &self,
        replica: &LocalReplica,
        source: &Database,
        is_rewind: bool,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut watch = self.0.watch.clone();
        let is_same = |now: &&Database| {
            !now.is_dropping()
                && now.replicas.contains_key(&replica.id)
                && (now.current.primary, now.primary_since) == (source.current.primary, source.primary_since)
        };
        let follow = async {
            loop {
                let map = watch.borrow_and_update().clone();
                let Some(now) = map.databases.get(&source.id).filter(is_same) else { return };
                // A refusal means that a newer term is promised, which the map will show.
                let _ = match route(now) {
                    Some(route) if is_rewind => replica.attach_rewind(route).await,
                    Some(route) => replica.attach(route).await,
                    None => Ok(()),
                };
                if watch.changed().await.is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            done = work => return Some(done),
            () = follow => {}
        }
        replica.downstream.cut().await;
        None
    }

    async fn bootstrap(
        &self,
        replica: &Arc<LocalReplica>,
        database: &Database,
    ) -> Result<ReconcileResult, HostError> {
        let map = self.map();
        // A restore that was cancelled just now has no order any more, and must not become an empty database.
        if map.databases.get(&database.id).is_none_or(|now| !now.is_creating()) {
            return Ok(ReconcileResult::Continue);
        }
        let server = map.servers.get(&database.server).ok_or("the server of this database is gone")?;
        let term = database.epoch.term();
        replica.make_promise(term).await?;
        self.request_cluster_capacity(replica);
        let is_drill = map.has_flag(database.id, &quorate_model::regions::servers::IS_DRILL);
        let template = map.database_value(database.id, &TEMPLATE).map(|template| {
            let source = self.replica_of(template).filter(|source| {
                let state = source.state();
                if is_drill { state.run == RunState::Running } else { state.leading.is_some() }
            });
            source.map(|source| source.instance.sockets().to_owned())
        });
        if template == Some(None) {
            replica.set_run(RunState::Failed(
                if is_drill {
                    "the replica on this node does not run"
                } else {
                    "the template's primary has moved"
                }
                .to_owned(),
            ));
            return Ok(ReconcileResult::Continue);
        }
        let restore = match (map.backups.restores.get(&database.id), self.0.restorer.get()) {
            (None, _) => None,
            (Some(_), None) => return Ok(ReconcileResult::Continue),
            (Some(order), Some(restorer)) => Some(RestoreSource {
                copy: restorer.copy_for(database.id, replica.id, order.clone()),
                is_same_server: order.is_same_server,
            }),
        };
        let wanted = Bootstrap {
            database_name: map.lasting_name(database).to_owned(),
            login: server.admin.clone(),
            verifier: server.verifier.clone(),
            epoch: database.epoch,
            uuid: uuid::Uuid::from_u128(database.id.0.into()),
            sync_names: database.current.sync_names(),
            options: map.creation_options(database.id),
            xid_epoch: map.database_value(database.id, &XID_EPOCH).unwrap_or(0) as u32,
            is_public: map.has_flag(database.id, &BY_TENANT),
            template: template.flatten(),
            is_drill,
            restore,
        };
        let mut watch = self.0.watch.clone();
        let is_wanted = |map: &PartitionMap| {
            map.databases
                .get(&database.id)
                .is_some_and(|d| !d.is_dropping() && d.current.primary == replica.id)
        };
        // A template or an archive takes as long as it is large. The next step stops what has been started.
        let made = tokio::select! {
            biased;
            made = replica.instance.bootstrap(&wanted) => made,
            _ = self.0.stop.run_until_cancelled(async { watch.wait_for(|map| !is_wanted(map)).await.is_ok() }),
                if wanted.is_copy() => return Ok(ReconcileResult::Continue),
        };
        match made {
            Err(InstanceError::NotCreated(why)) => {
                replica.set_run(RunState::Failed(format!("{REFUSED_BY_POSTGRES}{why}")));
                return Ok(ReconcileResult::Continue);
            }
            Err(InstanceError::NotRestored(why)) => {
                replica.set_run(RunState::Failed(why));
                return Ok(ReconcileResult::Continue);
            }
            made => made?,
        }
        replica.state().bootstrapped(term);
        self.reconcile_running(replica, database).await
    }
}
