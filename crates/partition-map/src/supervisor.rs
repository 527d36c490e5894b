//! Runs Raft and its background tasks on the store. After a failure it reopens the store and restarts Raft
//! within the daemon, so that the node's PostgreSQL instances keep running. A panic of Raft ends the daemon.

use crate::MapConfig;
use crate::StartError;
use crate::batch::Batcher;
use crate::bootstrap;
use crate::contact::{LeaderContact, Leadership, leadership, quorum_timeout, since_quorum};
use crate::election::{self, Campaign};
use crate::fitness::FailedNodes;
use crate::members::{MembershipManager, RemovalRequests};
use crate::network::Network;
use crate::rejoin::StartupCheck;
use crate::rejoin::responder::StartupResponder;
use crate::replies::LastReplies;
use crate::rollback::{Acknowledgements, OUTDATED_INCARNATION};
use crate::services::{MapService, RaftService};
use crate::store::{LogStore, MapStateMachine, PublishedMap, Raft, Store};
use crate::types::MetricsReceiver;
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use quorate_model::{NodeId, PartitionMap};
use quorate_tasks::{Task, TaskError, begin_run, once, report_failure, report_success, waiting};
use quorate_transport::{PeerNetwork, TypedCalls};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant, MissedTickBehavior, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// The pause between attempts to reopen the store.
const REOPEN_PAUSE: Duration = Duration::from_secs(1);
/// How long an announcement runs before the store is checked for writability again.
const ANNOUNCE_ROUND: Duration = Duration::from_secs(2);
/// The pause between checks that Raft's core still takes requests.
const CORE_CHECK_PAUSE: Duration = Duration::from_secs(10);

/// Holds the state that outlives restarts of Raft.
#[derive(Clone)]
pub(crate) struct RaftSupervisor {
    pub(crate) config: MapConfig,
    pub(crate) peers: Arc<dyn PeerNetwork>,
    pub(crate) shown: PublishedMap,
    pub(crate) acknowledged: Acknowledgements,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) member_changes: watch::Sender<()>,
    pub(crate) failed: watch::Receiver<FailedNodes>,
    /// Why the store is unusable, if it is.
    pub(crate) fault: watch::Sender<Option<String>>,
}

/// Handles to the current Raft instance.
#[derive(Clone)]
pub(crate) struct RaftHandles {
    pub(crate) raft: Raft,
    pub(crate) metrics: MetricsReceiver,
    pub(crate) log: LogStore,
    /// Cancelled when the leader has found this node's log rolled back.
    reenter: CancellationToken,
}

/// The current Raft instance with its store and tasks.
struct Running {
    run: RaftHandles,
    store: Store,
    tasks: JoinSet<()>,
}

impl RaftSupervisor {
    /// Not an `async fn`: those are compiled in the crate that awaits them, which would compile all of Raft
    /// again for every binary and test.
    fn start(
        &self,
        log: LogStore,
        machine: MapStateMachine,
    ) -> BoxFuture<'static, Result<(RaftHandles, JoinSet<()>), StartError>> {
        let RaftSupervisor { config, peers, leadership, member_changes, shown, acknowledged, failed, .. } =
            self.clone();
        Box::pin(async move {
            let raft_config = Arc::new(config.raft()?);
            let contact = Arc::new(LeaderContact::new(failed.clone(), Instant::now()));
            let (answers, removals) = (LastReplies::new(), RemovalRequests::default());
            let network = Network {
                peers: peers.clone(),
                replies: answers.clone(),
                contact: contact.clone(),
                acknowledged: acknowledged.clone(),
            };
            let reenter = CancellationToken::new();
            let raft = Raft::new(config.node.0, raft_config, network, log.clone(), machine)
                .await
                .map_err(|e| StartError::Raft(e.to_string()))?;
            let (batcher, batching) = Batcher::new(raft.clone());
            let service = MapService {
                raft: raft.clone(),
                batcher,
                store: log.clone(),
                contact: contact.clone(),
                lease: config.lease(),
                shown: shown.clone(),
                removals: removals.clone(),
                acknowledged: acknowledged.clone(),
                reenter: reenter.clone(),
            };
            let answering = RaftService {
                raft: raft.clone(),
                contact: contact.clone(),
                lease: config.lease(),
                shown: shown.clone(),
                snapshot: Default::default(),
            };
            peers.serve_requests(answering);
            peers.serve_requests(service);
            let campaign = Campaign {
                node: config.node,
                schedule: Campaign::times(config.lease(), config.election_min_ms, config.election_max_ms),
                raft: raft.clone(),
                peers: peers.clone(),
                store: log.clone(),
                contact: contact.clone(),
            };
            let mut tasks = JoinSet::new();
            // These loops return when Raft stops, and `supervise` decides what follows.
            let mut spawn = |task: Task, work: BoxFuture<'static, ()>| {
                tasks.spawn(task.critical_until_done(work).into_future());
            };
            spawn(Task::new("map.raft").woken_by("message"), check_core(raft.clone()).boxed());
            spawn(Task::new("map.batch_proposals").woken_by("proposal"), batching.boxed());
            spawn(
                Task::new("map.publish_leadership").woken_by("Raft state"),
                observe(raft.metrics(), contact, leadership, member_changes, config.clone(), log.clone())
                    .boxed(),
            );
            spawn(
                Task::new("map.heartbeats").woken_by("leadership").woken_by("timer"),
                send_heartbeats(raft.clone(), config.heartbeat()).boxed(),
            );
            spawn(
                Task::new("map.elections").woken_by("lost connection").woken_by("timer"),
                election::run(campaign).boxed(),
            );
            spawn(
                Task::new("map.create_group").woken_by("timer"),
                bootstrap::create_group(raft.clone(), peers.clone(), config.node, config.voters.clone())
                    .boxed(),
            );
            let manager = MembershipManager {
                raft: raft.clone(),
                node: config.node,
                incarnation: log.incarnation().unwrap_or_default(),
                map: shown.map.subscribe(),
                replies: answers,
                failed,
                removals,
                acknowledged,
                peers: peers.clone(),
                configured: (config.nodes.len(), config.voters.len()),
                replace_after: config.replace_after,
            };
            spawn(
                Task::new("map.membership")
                    .woken_by("Raft state")
                    .woken_by("map")
                    .woken_by("nodes")
                    .woken_by("deadline"),
                manager.run().boxed(),
            );
            tasks.spawn(once(
                "map.store_cluster_id",
                store_cluster_id(shown.map.subscribe(), log.clone(), peers.clone()),
            ));
            Ok((RaftHandles { metrics: raft.metrics(), raft, log, reenter }, tasks))
        })
    }

    /// Keeps Raft running until `stop`, then closes the log. The incarnation is higher than that of any
    /// earlier start.
    pub(crate) async fn supervise(
        self,
        (store, machine): (Store, MapStateMachine),
        incarnation: u64,
        present: watch::Sender<Option<RaftHandles>>,
        mut recoveries: mpsc::Receiver<BTreeSet<NodeId>>,
        stop: CancellationToken,
    ) -> Result<(), TaskError> {
        let mut last_store = store.clone();
        let mut starting = self.check_and_start(store, machine, incarnation).boxed();
        let mut is_recovering = false;
        loop {
            let running = tokio::select! {
                () = stop.cancelled() => break,
                Some(lost) = recoveries.recv(), if !is_recovering => {
                    (starting, is_recovering) = (self.recover(last_store.clone(), lost, incarnation).boxed(), true);
                    continue;
                }
                running = waiting("the map's file and voters", &mut starting) => running,
            };
            // The order was given twice.
            while is_recovering && recoveries.try_recv().is_ok() {}
            report_success();
            present.send_replace(Some(running.run.clone()));
            self.member_changes.send_replace(());
            if self.fault.send_replace(None).is_some() {
                tracing::info!(node = %self.config.node, "this node's copy of the map works again");
            }
            let mut lost = None;
            let mut metrics = running.run.metrics.clone();
            let reenter = running.run.reenter.clone();
            let reason = tokio::select! {
                () = stop.cancelled() => None,
                Some(nodes) = recoveries.recv() => {
                    lost = Some(nodes);
                    None
                }
                () = reenter.cancelled() => Some("it lacks entries that it had acknowledged".to_owned()),
                // Raft notices only at its next write, and without a leader there is none.
                reason = running.store.log.failed() => Some(reason),
                reason = core_end(&mut metrics) => match reason {
                    Some(reason) => Some(reason),
                    None if stop.is_cancelled() => None,
                    // Reopening the store also repairs a panic that a failed write caused.
                    None => Some(running.store.log.failed().now_or_never().ok_or("Raft's core panicked")?),
                },
            };
            let run = begin_run();
            let store = running.end(&self).await;
            let next_life = store.log.incarnation().map_or(incarnation, |last| last + 1);
            if reenter.is_cancelled() {
                // The leader may be unreachable at the next check. If this write fails, reopening stores the mark.
                let _ = store.log.set_incarnation(OUTDATED_INCARNATION).await;
            }
            last_store = store.clone();
            is_recovering = lost.is_some();
            starting = match (lost, reason) {
                (Some(lost), _) => self.recover(store, lost, next_life).boxed(),
                (None, Some(reason)) => {
                    tracing::error!(node = %self.config.node, reason, "this node's copy of the map has stopped; it is opened again");
                    run.fail(&reason);
                    self.fault.send_replace(Some(reason));
                    self.run_again(store, next_life).boxed()
                }
                (None, None) => break,
            };
        }
        last_store.log.close().await;
        Ok(())
    }

    async fn recover(&self, store: Store, lost: BTreeSet<NodeId>, incarnation: u64) -> Running {
        tracing::warn!(node = %self.config.node, ?lost, "this node's copy of the map becomes the cluster's");
        loop {
            match store.recover(&lost, incarnation, self.shown.clone()).await {
                Ok((store, machine)) => return self.run(store, machine).await,
                Err(error) => self.report_fault(&error.to_string()),
            }
            sleep(REOPEN_PAUSE).await;
        }
    }

    /// Runs the startup check, discards the store if it is outdated, and starts Raft.
    async fn check_and_start(
        &self,
        mut store: Store,
        mut machine: MapStateMachine,
        incarnation: u64,
    ) -> Running {
        let own = store.summary().await;
        if let Some(cluster) = store.log.cluster().or(self.config.cluster) {
            self.peers.join(cluster);
        }
        self.register_responder(&store).await;
        let mut voters = store.voters().await;
        if voters.configs.is_empty() {
            voters.configs.push(self.config.voters.iter().map(|node| node.0).collect());
        }
        let me = self.config.node;
        let mut check = StartupCheck { me, own, voters, peers: self.peers.as_ref(), fault: &self.fault };
        let mut incarnation = incarnation.max(own.incarnation.map_or(0, |last| last + 1));
        if own.incarnation == Some(OUTDATED_INCARNATION) || !check.is_intact().await || store.has_gap().await
        {
            // The only node that knows may be down at the next start. If this write fails, leaving is still right.
            if !own.is_empty {
                let _ = store.log.set_incarnation(OUTDATED_INCARNATION).await;
            }
            while let Err(error) = (self.config.on_outdated)() {
                self.report_fault(&error.to_string());
                tokio::time::sleep(ANNOUNCE_ROUND).await;
            }
            incarnation = check.leave(incarnation).await;
            (store, machine) = self.until_written(&store, true).await;
            self.register_responder(&store).await;
        }
        loop {
            // Written in every round to detect a failed store. That would record no announcements, so this
            // node and its peers would wait for each other.
            while let Err(error) = store.log.set_incarnation(incarnation).await {
                self.report_fault(&error.to_string());
                (store, machine) = self.reopen(&store).await;
                self.register_responder(&store).await;
            }
            if timeout(ANNOUNCE_ROUND, check.announce(incarnation)).await.is_ok() {
                return self.run(store, machine).await;
            }
        }
    }

    /// Answers peers from this store until Raft runs.
    async fn register_responder(&self, store: &Store) {
        let responder = StartupResponder {
            log: store.log.clone(),
            shown: self.shown.clone(),
            is_empty: store.summary().await.is_empty,
            acknowledged: self.acknowledged.clone(),
            voters: store.voters().await,
        };
        self.peers.serve_requests(responder);
    }

    async fn run_again(&self, store: Store, next_life: u64) -> Running {
        // The failure may recur immediately.
        sleep(REOPEN_PAUSE).await;
        let (store, machine) = self.reopen(&store).await;
        if store.log.incarnation() == Some(OUTDATED_INCARNATION) {
            return self.check_and_start(store, machine, next_life).await;
        }
        self.run(store, machine).await
    }

    async fn reopen(&self, store: &Store) -> (Store, MapStateMachine) {
        self.until_written(store, false).await
    }

    /// Starts Raft, reopening the store after each failure.
    async fn run(&self, mut store: Store, mut machine: MapStateMachine) -> Running {
        loop {
            match self.start(store.log.clone(), machine).await {
                Ok((run, tasks)) => return Running { run, store, tasks },
                Err(error) => self.report_fault(&error.to_string()),
            }
            sleep(REOPEN_PAUSE).await;
            (store, machine) = self.reopen(&store).await;
        }
    }

    /// Retries until the store is rewritten, with its contents or empty.
    async fn until_written(&self, store: &Store, reset: bool) -> (Store, MapStateMachine) {
        loop {
            let shown = self.shown.clone();
            let written = if reset { store.reset(shown).await } else { store.reopen(shown).await };
            match written {
                Ok(written) => return written,
                Err(error) => self.report_fault(&error.to_string()),
            }
            sleep(REOPEN_PAUSE).await;
        }
    }

    fn report_fault(&self, fault: &str) {
        report_failure(fault);
        self.fault.send_if_modified(|known| {
            let is_new = known.as_deref() != Some(fault);
            if is_new {
                tracing::warn!(node = %self.config.node, fault, "the map's log cannot be written yet");
                *known = Some(fault.to_owned());
            }
            is_new
        });
    }
}

impl Running {
    async fn end(mut self, supervisor: &RaftSupervisor) -> Store {
        let node = supervisor.config.node;
        self.tasks.shutdown().await;
        // `observe` may have been aborted before it saw Raft stop.
        supervisor
            .leadership
            .send_modify(|known| *known = Leadership { term: known.term, ..Leadership::default() });
        if let Err(error) = self.run.raft.try_shutdown().await {
            tracing::warn!(%node, %error, "the map did not stop cleanly");
        }
        self.store
    }
}

/// Waits until Raft's core has ended. It gives a reason unless it panicked.
async fn core_end(metrics: &mut MetricsReceiver) -> Option<String> {
    let seen = metrics.wait_until(|seen| seen.running_state.is_err()).await.ok()?;
    seen.running_state.as_ref().err().map(ToString::to_string)
}

/// openraft's loop cannot mark its rounds, so a request that passes through it stands for one.
async fn check_core(raft: Raft) {
    loop {
        let run = begin_run();
        if raft.is_initialized().await.is_err() {
            return;
        }
        drop(run);
        sleep(CORE_CHECK_PAUSE).await;
    }
}

/// Stores the cluster's id once the map has one, and restricts the transport to that cluster.
async fn store_cluster_id(
    mut map: watch::Receiver<Arc<PartitionMap>>,
    log: LogStore,
    peers: Arc<dyn PeerNetwork>,
) {
    let Ok(id) = map.wait_for(|map| map.cluster.is_some()).await.map(|map| map.cluster) else { return };
    if let Some(id) = id.filter(|id| log.cluster() != Some(*id))
        && log.set_cluster(id).await.is_err()
    {
        // The store has failed. This task runs again after the reopen.
        return;
    }
    if let Some(id) = id {
        peers.join(id);
    }
}

/// Publishes the leadership and changes of members from Raft's metrics, and has a leader make way for a fitter voter.
async fn observe(
    mut metrics: MetricsReceiver,
    contact: Arc<LeaderContact>,
    leader: watch::Sender<Leadership>,
    member_changes: watch::Sender<()>,
    config: MapConfig,
    log: LogStore,
) {
    let node = config.node;
    let mut membership_entry = None;
    let mut verdicts = contact.verdict_changes();
    let mut has_new_metrics = true;
    loop {
        let run = begin_run();
        let now = Instant::now();
        let (next, stopped, should_yield) = {
            let (seen, limit) =
                (metrics.borrow_and_update(), quorum_timeout(config.lease(), log.commit_time()));
            let since_quorum = since_quorum(&seen);
            if has_new_metrics || seen.has_changed() {
                contact.record_metrics(&seen, since_quorum, limit, now);
            }
            if membership_entry != *seen.membership_config.log_id() {
                membership_entry = *seen.membership_config.log_id();
                member_changes.send_replace(());
            }
            let own_fitness = contact.fitness(node);
            let is_fitter = |id: u64| contact.fitness(NodeId(id)) > own_fitness;
            let should_yield =
                seen.state == ServerState::Leader && seen.membership_config.voter_ids().any(is_fitter);
            (leadership(&seen, since_quorum, limit), seen.running_state.is_err(), should_yield)
        };
        if should_yield && contact.fall_silent_if_due(config.lease(), now) {
            tracing::info!(%node, "this node has a fault or a broken link; it makes way for another leader");
        }
        let has_yielded = should_yield && !contact.leads(now);
        let next = if stopped || has_yielded {
            Leadership { term: next.term, ..Leadership::default() }
        } else {
            next
        };
        leader.send_if_modified(|current| {
            let changed = *current != next;
            if changed {
                let Leadership { leader, term, is_me } = next;
                tracing::info!(node = %node, ?leader, term, is_me, "leadership of the map");
                *current = next;
            }
            changed
        });
        drop(run);
        if stopped {
            return;
        }
        has_new_metrics = tokio::select! {
            biased;
            changed = metrics.changed() => match changed {
                Ok(()) => true,
                Err(_) => return,
            },
            Ok(()) = verdicts.changed() => false,
            // The metrics stand still while Raft waits for a hung disk.
            () = sleep(config.heartbeat()), if should_yield => false,
        };
    }
}

/// Sends heartbeats while this node leads.
async fn send_heartbeats(raft: Raft, every: Duration) {
    let mut metrics = raft.metrics();
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let stopped = {
            // Followers need no timer.
            let seen =
                metrics.wait_until(|m| m.state == ServerState::Leader || m.running_state.is_err()).await;
            seen.map_or(true, |seen| seen.running_state.is_err())
        };
        if stopped {
            return;
        }
        ticks.tick().await;
        let _run = begin_run();
        let leads = metrics.borrow_watched().state == ServerState::Leader;
        if leads && raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}
