//! Measures when databases cannot commit. See docs/availability.md.
//!
//! Each node watches the databases of which it holds a replica, so measuring needs neither the map's leader nor
//! a majority. A primary knows when it can commit. A voter knows when its primary last asked for a lease, which
//! dates the loss of a primary that can no longer tell. A node that was stopped knows when it last ran.

mod collector;
pub mod gauges;
mod meter;
mod observation;
mod silence;
mod stamp;
#[cfg(test)]
mod tests;

use meter::Meter;
use observation::Evidence;
use parking_lot::Mutex;
use quorate_clock::{boot_now, millis_between, unix_ms};
use quorate_model::{Feature, NodeId, PartitionMap};
use quorate_partition_map::MapHandle;
use quorate_proxy::Gates;
use quorate_reconfig_agent::agent::Agent;
use quorate_tasks::{Backoff, NextRun, Task, TaskResult, spawn_once};
use quorate_transport::Peers;
use silence::WalSilence;
use stamp::Stamp;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// A sample is taken after each change of the map, and otherwise after this time for each replica here, within limits.
const SAMPLE_PER_REPLICA: Duration = Duration::from_millis(5);
const SHORTEST_SAMPLE: Duration = Duration::from_millis(25);
const LONGEST_SAMPLE: Duration = Duration::from_millis(100);
const LEAST_PAUSE: Duration = Duration::from_millis(5);
/// A daemon that took no sample for this long was suspended, and its gates with it.
const SUSPENDED_MS: u64 = 2_000;
const TELL: Duration = Duration::from_millis(250);
/// How long a stopping node tries to hand its last reports in.
const FAREWELL: Duration = Duration::from_secs(1);
const STAMP: Duration = Duration::from_secs(1);

/// A node's measurement before its agent runs.
pub struct Measurement {
    node: NodeId,
    meter: Arc<Mutex<Meter>>,
    silence: Mutex<WalSilence>,
    stamp: Stamp,
    /// Notified after every sample that leaves something to report, so a failed report is sent again.
    has_reports: Arc<Notify>,
}

impl Measurement {
    /// `map` must be current, so that only members of a configuration take their stop for an interruption.
    pub fn resume(node: NodeId, map: &PartitionMap, data_dir: &Path) -> Measurement {
        let stamp = Stamp::in_directory(data_dir);
        let last_ran_ms = stamp.read().unwrap_or(u64::MAX).min(unix_ms());
        let meter = Arc::new(Mutex::new(Meter::resume(node, map, last_ran_ms)));
        Measurement { node, meter, silence: Mutex::default(), stamp, has_reports: Arc::default() }
    }

    pub fn start(
        self,
        map: MapHandle,
        peers: Arc<Peers>,
        agent: Agent,
        gates: Arc<Gates>,
        stop: &CancellationToken,
    ) {
        let own = Arc::new(self);
        Task::new("availability.sample")
            .on_change("map", map.watch())
            .every(LONGEST_SAMPLE)
            .backoff(Backoff::new(SHORTEST_SAMPLE, LONGEST_SAMPLE))
            .min_pause(LEAST_PAUSE)
            .until(stop)
            .repeat(
                (own.clone(), map.clone(), agent, gates, boot_now()),
                |(own, map, agent, gates, sampled_at)| {
                    Box::pin(async move { Ok(own.sample(map, agent, gates, sampled_at)) })
                },
            )
            .spawn();
        Task::new("availability.send_reports")
            .on_notify("reports", own.has_reports.clone())
            .min_pause(TELL)
            .until(stop)
            .repeat((own.clone(), map.clone(), peers.clone()), |(own, map, peers)| {
                Box::pin(async move {
                    own.send_reports(map, peers).await;
                    Ok(NextRun::OnTrigger)
                })
            })
            .spawn();
        Task::new("availability.store_time")
            .first_run_after(STAMP)
            .every(STAMP)
            .backoff(Backoff::new(STAMP, STAMP))
            .until(stop)
            .repeat((own.clone(), map.clone(), false), |(own, map, has_failed)| {
                Box::pin(own.write_stamp(map, has_failed))
            })
            .spawn();
        let collector = AbortOnDropHandle::new(collector::task(map.clone(), &peers).spawn());
        let stop = stop.clone();
        spawn_once("availability.send_last_reports", async move {
            stop.cancelled().await;
            // Only this node knows when the switchovers of its handover began.
            let _ = timeout(FAREWELL, own.send_reports(&map, &peers)).await;
            drop(collector);
        });
    }

    fn sample(&self, map: &MapHandle, agent: &Agent, gates: &Gates, sampled_at: &mut u64) -> NextRun {
        let known = map.watch().borrow().clone();
        let pulses = agent.pulses();
        let now = boot_now();
        let now_ms = unix_ms();
        let was_suspended = millis_between(std::mem::replace(sampled_at, now), now) > SUSPENDED_MS;
        let verdicts = agent.verdicts();
        let mut silence = self.silence.lock();
        silence.retain(|id| pulses.contains_key(id));
        for (id, pulse) in &pulses {
            if let Some(database) = known.databases.get(id) {
                silence.note_flush(self.node, database, pulse.flushed, now_ms);
            }
        }
        let waits = silence.take_waits(&verdicts, agent.patience().as_millis() as u64, now_ms);
        self.meter.lock().add_reports(waits);
        self.meter.lock().sample_waits(&known, agent.take_awaited(), now_ms);
        self.meter.lock().sample(&known, pulses.keys().copied(), now_ms, was_suspended, |database| {
            // Like one that is being created, it opens without having been interrupted.
            if known.is_closed_for_sleep(database, now_ms) {
                return observation::Observation::Creating;
            }
            let pulse = pulses.get(&database.id);
            let gate = gates.find(database.id).filter(|gate| gate.report().is_open());
            let evidence = Evidence {
                pulse,
                is_open: gate.is_some(),
                is_leased: gate.is_some_and(|gate| gate.is_leased() || agent.has_lease_fallback(database.id)),
                granted_ago_ms: pulse.and_then(|pulse| pulse.granted_at).map(|at| millis_between(at, now)),
                is_faulty: verdicts.fault(self.node).is_some(),
                // The feature's check reads every node's version, so it runs only while a login waits.
                counts_logins: pulse.is_some_and(|pulse| pulse.backend_wait_ms > 0)
                    && known.supports(Feature::Verdicts),
            };
            observation::of(self.node, database, &evidence)
        });
        if !self.meter.lock().untold(&known, now_ms).is_empty() {
            self.has_reports.notify_one();
        }
        NextRun::Within((SAMPLE_PER_REPLICA * pulses.len() as u32).clamp(SHORTEST_SAMPLE, LONGEST_SAMPLE))
    }

    async fn send_reports(&self, map: &MapHandle, peers: &Peers) {
        let reports = self.meter.lock().untold(&map.last_known(), unix_ms());
        if !reports.is_empty() && collector::submit(map, peers, &reports).await {
            self.meter.lock().told(&reports);
        }
    }

    async fn write_stamp(&self, map: &MapHandle, has_failed: &mut bool) -> TaskResult {
        let accounted_ms = self.meter.lock().accounted_until(&map.last_known(), unix_ms());
        let written = self.stamp.write(accounted_ms).await;
        if let Err(error) = &written
            && !*has_failed
        {
            tracing::warn!(%error, "the time cannot be stored; a stop of all nodes would be counted as too long");
        }
        *has_failed = written.is_err();
        written?;
        Ok(NextRun::OnTrigger)
    }
}
