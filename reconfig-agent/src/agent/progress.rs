//! Feeds each primary's [`ProgressMeter`], and carries out its checks of tunnels at both ends.

use super::Agent;
use super::progress_meter::{DueCheck, ProgressMeter, ProgressSample, TunnelCheckOutcome, is_standby_stuck};
use super::replica::LocalReplica;
use crate::instance::{Instance, PostmasterState};
use crate::protocol::CheckStandbyTunnel;
use quorate_model::{
    Database, Epoch, Feature, GateReport, InstanceRole, Lsn, NodeId, ReplicaId, SettingOwner,
};
use quorate_tasks::spawn_once;
use quorate_transport::TypedCalls;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const CHECK_DEADLINE: Duration = Duration::from_secs(1);
/// An instance that waits this long for a flush has its disks probed.
const SLOW_FLUSH: Duration = Duration::from_millis(250);
/// A primary gets this much longer while its processes wait for a processor.
const STARVED_GRACE: Duration = Duration::from_secs(10);
/// A primary gets this much longer while most nodes are slow.
const OVERLOAD_GRACE: Duration = Duration::from_secs(30);
/// Each check of a tunnel comes this much later while most nodes are slow. Its reconnect would cut a stream that is
/// still opening, and start two more processes.
const OVERLOAD_CHECK_DELAY: Duration = Duration::from_secs(10);
/// A primary gets this much longer before it opens, because its standbys first change their timeline.
const CLOSED_GRACE: Duration = Duration::from_secs(3);

impl Agent {
    /// See [`crate::decide::Timers::patience`].
    pub fn patience(&self) -> Duration {
        self.0.host.patience()
    }

    /// The local standbys that have been sent WAL and flush none of it. This is only reported: repairs wait until a
    /// standby is impaired.
    pub fn stuck_standbys(&self) -> BTreeSet<ReplicaId> {
        let is_overloaded = self.verdicts().is_overloaded;
        let stuck = self.replicas().into_iter().filter(|replica| {
            let is_excused = || is_overloaded || replica.instance.real().is_some_and(Instance::is_starved);
            is_standby_stuck(replica.downstream.flush_wait(), self.patience(), is_excused)
        });
        stuck.map(|replica| replica.id).collect()
    }

    /// Runs no query: it reads what the probes and the tunnels know already.
    pub(super) fn measure_progress(&self, replicas: &[Arc<LocalReplica>]) {
        let map = self.map();
        let is_overloaded = self.verdicts().is_overloaded;
        for replica in replicas {
            if let Some(instance) = replica.instance.real() {
                instance.set_overloaded(is_overloaded);
            }
            let leading = replica.state().leading;
            let record =
                map.databases.get(&replica.database).filter(|record| record.current.primary == replica.id);
            if let (Some(term), Some(record)) = (leading, record) {
                self.measure_primary(replica, record, term, is_overloaded);
            } else if replica.downstream.flush_wait() >= SLOW_FLUSH {
                self.0.host.probe_disks();
            }
        }
    }

    fn measure_primary(
        &self,
        replica: &Arc<LocalReplica>,
        record: &Database,
        term: Epoch,
        is_overloaded: bool,
    ) {
        let waits = replica.instance.waits();
        if waits.flush >= SLOW_FLUSH {
            self.0.host.probe_disks();
        }
        let instance = replica.instance.real();
        if let Some(instance) = instance
            && let Some(age) = self.gates().take_slow_login(record.id)
        {
            instance.probe_login(age);
        }
        let sample = ProgressSample {
            configuration: &record.current,
            flushed: waits.flushed.max(sampled_flush(replica, term)),
            acknowledged: self.0.upstreams.flushes(record.id),
            disconnected: self.0.upstreams.disconnected(record.id),
            flush_wait: waits.flush,
            backend_wait: waits.backend,
            refused_for: instance.map_or(Duration::ZERO, Instance::refused_for),
        };
        let is_excused = |excess: Duration| {
            let is_open = matches!(self.gates().report(record.id).0, GateReport::Open(_));
            !is_open && excess < CLOSED_GRACE
                || is_overloaded && excess < OVERLOAD_GRACE
                || excess < STARVED_GRACE && instance.is_some_and(Instance::is_starved)
        };
        let now = Instant::now();
        let mut progress = replica.progress.lock();
        progress.take_if(|(measured, _)| *measured != term);
        let (_, meter) = progress.get_or_insert_with(|| (term, ProgressMeter::new(self.patience())));
        let was_stalled = meter.reading().is_stalled;
        meter.observe(&sample, now, is_excused);
        let reading = meter.reading();
        let checks =
            meter.take_due_checks(now, if is_overloaded { OVERLOAD_CHECK_DELAY } else { Duration::ZERO });
        drop(progress);
        if reading.is_stalled != was_stalled {
            self.0.changed.notify_one();
            tracing::warn!(database = %record.id, replica = %replica.id, ?reading, "a primary's progress has changed");
        }
        for check in checks {
            spawn_once("agent.check_tunnel", self.clone().check_tunnel(replica.clone(), term, check));
        }
    }

    /// The standby's end must reconnect, because a close at this end may never reach it. Its new stream then replaces
    /// the old one here.
    async fn check_tunnel(self, primary: Arc<LocalReplica>, term: Epoch, check: DueCheck) {
        let map = self.map();
        let Some(record) = map.databases.get(&primary.database) else { return };
        let outcome = match record.node_of(check.standby).filter(|_| map.supports(Feature::Verdicts)) {
            Some(node) => self.send_tunnel_check(node, term, check).await,
            None => TunnelCheckOutcome::Inconclusive,
        };
        let is_unfed = match &mut *primary.progress.lock() {
            Some((_, meter)) => meter.checked(check, outcome, Instant::now()),
            None => false,
        };
        if is_unfed
            && self.leads(record.id, term)
            && !map.is_failover_suspended(SettingOwner::Database(record))
            && let Some(instance) = primary.instance.real()
        {
            instance.end_if_walsender_is_stopped();
        }
    }

    async fn send_tunnel_check(&self, node: NodeId, term: Epoch, check: DueCheck) -> TunnelCheckOutcome {
        let request = CheckStandbyTunnel { standby: check.standby, term };
        let deadline = CHECK_DEADLINE + self.patience();
        if let Ok(received) = self.0.peers.ask(node, request, deadline).await {
            return received.map_or(TunnelCheckOutcome::Inconclusive, TunnelCheckOutcome::Ready);
        }
        // Without a majority, no coordinator would notice that the standbys are the ones that are away.
        match check.is_urgent && self.0.map.has_majority(deadline).await {
            true => TunnelCheckOutcome::Unreachable,
            false => TunnelCheckOutcome::Inconclusive,
        }
    }

    /// Reconnects a standby that is ready for more of the caller's WAL, and returns the bytes that it has received.
    pub(super) fn answer_tunnel_check(&self, from: NodeId, standby: ReplicaId, term: Epoch) -> Option<u64> {
        let replica = self.replica(standby)?;
        let tunnel = replica.downstream.status();
        let follows = tunnel.route.is_some_and(|route| route.node == from && route.epoch.same_term(term));
        let runs = matches!(*replica.instance.process().borrow(), PostmasterState::Running { .. });
        // Between two timelines, a walreceiver keeps its connection and waits for the replay.
        let awaits_replay = tunnel.streaming.is_none() && replica.state().replay.lag().ms > 0;
        let received = replica.downstream.awaited_wal().filter(|_| follows && runs && !awaits_replay)?;
        replica.downstream.reconnect();
        Some(received)
    }
}

/// A sample from before the promotion does not count, because it may end inside a record that was dropped.
fn sampled_flush(replica: &LocalReplica, term: Epoch) -> Lsn {
    let state = replica.state();
    let position =
        state.position().filter(|at| state.role == InstanceRole::Primary && at.epoch.same_term(term));
    position.map_or(Lsn(0), |at| at.lsn)
}
