//! Turns a node's sights into reports of interruptions. It reads no clock.

use super::observation::Observation;
use quorate_model::availability::{Interruption, InterruptionCause};
use quorate_model::sleep::WAKE_LIMIT_MS;
use quorate_model::{Database, DatabaseId, NodeId, PartitionMap};
use std::collections::{BTreeMap, VecDeque};

/// An interruption is told before its end once it has been seen for this long.
const LASTING_MS: u64 = 1_000;
/// A voter whose lease requests are lost takes its stream as a sign of the primary's life this long ago:
/// `wal_receiver_timeout`.
const STREAM_OUTLIVES_MS: u64 = 30_000;
/// Ages are rounded, and each correction of a beginning may cost an entry of the map.
const LEAST_CORRECTION_MS: u64 = 100;
/// Reports that wait for the map, for each database. Beyond that the oldest two become one.
pub const MAX_UNTOLD: usize = 32;

pub type InterruptionReport = (DatabaseId, Interruption);

pub struct Meter {
    me: NodeId,
    witnesses: BTreeMap<DatabaseId, Witness>,
    waits: BTreeMap<DatabaseId, WakeWait>,
}

/// This node's clients have asked for the wake of a database, again and again.
struct WakeWait {
    since_ms: u64,
    last_ms: u64,
    reported_ms: u64,
}

/// What this node knows of one database.
#[derive(Default)]
struct Witness {
    /// When a commit was last known to be possible. Only members know: a voter that loses touch stops being
    /// one within seconds, unless commits depend on it.
    good_ms: Option<u64>,
    /// `good_ms` dates from before this node stopped.
    was_stopped: bool,
    /// The gate opens a moment after the creation, which is no interruption.
    is_new: bool,
    writable_since_ms: Option<u64>,
    /// The beginning of a pause of commits that is too short to be an interruption so far.
    paused_since_ms: Option<u64>,
    gap: Option<OpenGap>,
    untold: VecDeque<Interruption>,
}

struct OpenGap {
    interruption: Interruption,
    noticed_ms: u64,
    /// The previous interruption ended then, so this one is not dated further back.
    earliest_ms: u64,
    /// The next primary may not know this beginning.
    is_firsthand: bool,
}

impl Meter {
    pub fn resume(me: NodeId, map: &PartitionMap, last_ran_ms: u64) -> Meter {
        let stopped = || Witness { good_ms: Some(last_ran_ms), was_stopped: true, ..Witness::default() };
        let own = map.databases.on_node(me).filter(|database| is_member(me, database));
        Meter {
            me,
            witnesses: own.map(|database| (database.id, stopped())).collect(),
            waits: BTreeMap::new(),
        }
    }

    pub fn sample(
        &mut self,
        map: &PartitionMap,
        local: impl Iterator<Item = DatabaseId>,
        now_ms: u64,
        was_suspended: bool,
        observation: impl Fn(&Database) -> Observation,
    ) {
        local.for_each(|database| _ = self.witnesses.entry(database).or_default());
        self.witnesses.retain(|id, witness| {
            let Some(database) = map.databases.get(id).filter(|d| !d.is_dropping()) else {
                return false;
            };
            if was_suspended && witness.writable_since_ms.is_some() {
                witness.interrupt(InterruptionCause::NodesStopped, now_ms);
            }
            witness.see(observation(database), is_member(self.me, database), now_ms);
            if !map.availability.is_measured() {
                witness.untold.clear();
            }
            database.replicas_on(self.me).next().is_some() && !database.is_asleep()
                || !witness.untold.is_empty()
        });
    }

    /// A database that sleeps has no process to watch. Whatever keeps it from waking, its clients' nodes notice.
    pub fn sample_waits(
        &mut self,
        map: &PartitionMap,
        awaited: impl IntoIterator<Item = DatabaseId>,
        now_ms: u64,
    ) {
        for id in awaited {
            let begun = WakeWait { since_ms: now_ms, last_ms: now_ms, reported_ms: now_ms };
            self.waits.entry(id).or_insert(begun).last_ms = now_ms;
        }
        self.waits.retain(|id, wait| {
            let lasts = now_ms < wait.last_ms + WAKE_LIMIT_MS
                && map.databases.get(id).is_some_and(Database::is_asleep);
            let counted_from_ms = if lasts { wait.reported_ms } else { wait.since_ms };
            if wait.last_ms >= counted_from_ms + WAKE_LIMIT_MS {
                let (from_ms, until_ms, cause) = (wait.since_ms, Some(wait.last_ms), InterruptionCause::Wake);
                self.witnesses.entry(*id).or_default().push(Interruption { from_ms, until_ms, cause });
                wait.reported_ms = wait.last_ms;
            }
            lasts
        });
    }

    pub fn add_reports(&mut self, reports: Vec<InterruptionReport>) {
        for (id, report) in reports {
            self.witnesses.entry(id).or_default().push(report);
        }
    }

    /// What the map should be told now. It includes what the map has lost or got wrong, so the map follows
    /// whichever node was lost in between.
    pub fn untold(&self, map: &PartitionMap, now_ms: u64) -> Vec<InterruptionReport> {
        let mut reports = Vec::new();
        for (id, witness) in &self.witnesses {
            let Some(database) = map.databases.get(id) else { continue };
            let gap = witness.gap.as_ref().filter(|gap| now_ms.saturating_sub(gap.noticed_ms) >= LASTING_MS);
            let lasting =
                gap.map(|gap| gap.interruption).filter(|gap| map.availability.lacks(database, *gap));
            let over =
                witness.writable_since_ms.zip(map.availability.ongoing(*id)).map(|(since_ms, open)| {
                    let end_ms = since_ms.max(open.from_ms);
                    Interruption { from_ms: end_ms, until_ms: Some(end_ms), ..open }
                });
            reports.extend(
                witness.untold.iter().copied().chain(lasting).chain(over).map(|report| (*id, report)),
            );
        }
        reports
    }

    pub fn told(&mut self, reports: &[InterruptionReport]) {
        for (id, report) in reports {
            if let Some(witness) = self.witnesses.get_mut(id) {
                witness.untold.retain(|untold| untold != report);
            }
        }
    }

    /// The time from which a stop of this node must be counted, so that nothing is lost with its memory.
    pub fn accounted_until(&self, map: &PartitionMap, now_ms: u64) -> u64 {
        let times = self.witnesses.iter().flat_map(|(id, witness)| {
            let unconfirmed = witness.good_ms.filter(|_| map.availability.ongoing(*id).is_none());
            witness.untold.iter().map(|report| report.from_ms).chain(unconfirmed)
        });
        times.fold(now_ms, u64::min)
    }
}

impl Witness {
    fn see(&mut self, observation: Observation, is_member: bool, now_ms: u64) {
        if !is_member && self.writable_since_ms.is_none() {
            (self.good_ms, self.was_stopped) = (None, false);
        }
        match observation {
            Observation::Creating => {
                *self =
                    Witness { is_new: true, untold: std::mem::take(&mut self.untold), ..Witness::default() }
            }
            Observation::Blocked(cause) => self.interrupt(cause, now_ms),
            Observation::BlockedFor(cause, waited_ms) => {
                self.interrupt(cause, now_ms);
                self.date_back(now_ms.saturating_sub(waited_ms));
            }
            Observation::Paused(paused_ms) => {
                self.see(Observation::Writable, is_member, now_ms);
                self.paused_since_ms = Some(now_ms.saturating_sub(paused_ms));
            }
            Observation::Writable => {
                self.paused_since_ms = None;
                if self.writable_since_ms.is_none() {
                    // The whole election may have passed between two samples.
                    self.interrupt(InterruptionCause::Failover, now_ms);
                    if let Some(gap) = self.gap.take().filter(|_| !self.is_new) {
                        self.push(Interruption { until_ms: Some(now_ms), ..gap.interruption });
                    }
                    self.writable_since_ms = Some(now_ms);
                }
                self.confirm(now_ms);
            }
            Observation::Following { heard_ago_ms, is_streaming } => {
                if self.writable_since_ms.is_some() {
                    self.interrupt(InterruptionCause::Failover, now_ms);
                }
                if let Some(gap) = self.gap.take() {
                    if gap.is_firsthand {
                        self.push(gap.interruption);
                    }
                    self.confirm(now_ms);
                } else if let Some(ago_ms) = heard_ago_ms {
                    self.confirm(now_ms.saturating_sub(ago_ms));
                } else if is_streaming && let Some(good_ms) = self.good_ms {
                    self.confirm(good_ms.max(now_ms.saturating_sub(STREAM_OUTLIVES_MS)));
                }
            }
        }
    }

    fn confirm(&mut self, good_ms: u64) {
        (self.good_ms, self.was_stopped, self.is_new) = (Some(good_ms), false, false);
    }

    fn interrupt(&mut self, cause: InterruptionCause, now_ms: u64) {
        let from_ms = self.good_ms.unwrap_or(now_ms);
        let is_late = now_ms.saturating_sub(from_ms) >= LASTING_MS;
        let earliest_ms = self.writable_since_ms.unwrap_or(0);
        let is_firsthand = self.writable_since_ms.take().is_some() || self.was_stopped || is_late;
        let first = if self.was_stopped { InterruptionCause::NodesStopped } else { cause };
        let begun = Interruption { from_ms, until_ms: None, cause: first };
        let gap = self.gap.get_or_insert(OpenGap {
            interruption: begun,
            noticed_ms: now_ms,
            earliest_ms,
            is_firsthand,
        });
        gap.interruption.cause = gap.interruption.cause.then(cause);
        if let Some(since_ms) = self.paused_since_ms.take() {
            self.date_back(since_ms);
        }
    }

    fn date_back(&mut self, from_ms: u64) {
        let Some(gap) = &mut self.gap else { return };
        let from_ms = from_ms.max(gap.earliest_ms);
        if from_ms + LEAST_CORRECTION_MS <= gap.interruption.from_ms {
            gap.interruption.from_ms = from_ms;
            gap.is_firsthand = true;
        }
    }

    fn push(&mut self, report: Interruption) {
        self.untold.push_back(report);
        if self.untold.len() > MAX_UNTOLD
            && let (Some(oldest), Some(next)) = (self.untold.pop_front(), self.untold.front_mut())
        {
            next.from_ms = oldest.from_ms;
        }
    }
}

fn is_member(me: NodeId, database: &Database) -> bool {
    database.replicas_on(me).any(|replica| database.configurations().any(|c| c.contains(replica)))
}
