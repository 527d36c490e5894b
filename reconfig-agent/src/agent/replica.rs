//! One replica on this node: its instance, its end of the tunnel, and what it has promised.

use crate::agent::fencing::FencingState;
use crate::agent::host::{PromiseStore, ReplicaInstance, ReplicaParts, StandbyTunnel};
use crate::agent::progress_meter::{ProgressMeter, ProgressReading};
use crate::agent::rewind_wait::RewindWait;
use crate::agent::source_failures::SourceFailures;
use crate::decide::repair_order::{ATTEMPTS, RepairHistory};
use crate::decide::replay::ReplayFault;
use crate::decide::replay_lag::ReplayMeter;
use crate::decide::{OperationAttempt, OrderError};
use crate::instance::InstanceError;
use crate::tunnel::Route;
use parking_lot::{Mutex, MutexGuard};
use quorate_clock::BootTime;
use quorate_model::sleep::SleepOffer;
use quorate_model::{
    CapacityGoal, CopyProgress, DatabaseId, Epoch, Lsn, Position, ReplicaId, ReplicaReport, RunState,
    Wraparound,
};
use quorate_tasks::WorkTicket;
use std::collections::BTreeSet;
use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Instant;
use tokio::sync::Notify;

pub struct LocalReplica {
    pub id: ReplicaId,
    pub database: DatabaseId,
    pub instance: Arc<dyn ReplicaInstance>,
    pub downstream: Arc<dyn StandbyTunnel>,
    state: Mutex<LocalState>,
    promise: Box<dyn PromiseStore>,
    /// Held while the instance is built, started, promoted or stopped. A fence never waits for it.
    pub changing: tokio::sync::Mutex<()>,
    /// Wakes the replica's reconciler.
    pub wake: Notify,
    /// Starts in a row whose postmaster ended before it answered.
    pub failed_starts: AtomicU32,
    pub logical: super::slot_state::LogicalSlots,
    /// The meter of the latest term in which it was the primary.
    pub progress: Mutex<Option<(Epoch, ProgressMeter)>>,
}

/// Guarded by one briefly held lock, so that a fence and an attach cannot interleave.
pub struct LocalState {
    fencing_state: FencingState,
    pub report: Option<ReplicaReport>,
    /// The term and position at which a restored replica has caught up.
    pub catch_up_to: Option<(Epoch, Lsn)>,
    pub capacity: CapacityChange,
    /// The latest attempt of an operation for which an order was obeyed here.
    pub latest_order_for: Option<OperationAttempt>,
    /// When its instance ended or was retired as a primary, until it is started again.
    pub led_until: Option<Instant>,
    /// When it last granted a lease.
    pub granted_at: Option<BootTime>,
    pub lease_fallback: LeaseFallback,
    /// The slots that were last set up, with the postmaster's pid at that time.
    pub slots: Option<(u32, BTreeSet<String>)>,
    /// Of a primary: its standbys whose replay is behind.
    pub lagging: BTreeSet<ReplicaId>,
    pub replay: ReplayMeter,
    pub replay_fault: Option<ReplayFault>,
    pub repairs: RepairHistory,
    /// When `repairs` last observed the running instance.
    pub observed_at: Option<tokio::time::Instant>,
    pub source_failures: SourceFailures,
    /// A restore's secondary could not use the archive, and copies the primary from now on.
    pub has_failed_restore: bool,
    pub undone_rewinds: u32,
    pub rewind_wait: Option<RewindWait>,
    /// No election clears this, because the coordinator may already be setting the replica aside.
    pub has_given_up_source: bool,
    pub scrub: Option<CopyProgress>,
    pub wraparound: Option<Wraparound>,
    /// See [`quorate_model::ReplicaDetails::is_stranded`].
    pub is_stranded: bool,
    pub sleep: SleepReadiness,
    /// When a client last used the database or waited for it at this node.
    pub client_seen_at: Option<Instant>,
    /// The version of the database's record at the last sample.
    pub sampled_version: Option<u64>,
    /// See [`quorate_model::ReplicaDetails::is_queued`].
    pub is_queued: bool,
    /// When the replica's heavy work last advanced, or left the queue.
    pub progress_at: Option<tokio::time::Instant>,
    /// A further start takes no place in the work queue, because an election may wait for it.
    pub was_started: bool,
    /// The place of its first start, and when that start ended. It is kept through the election that follows.
    pub start_place: Option<(WorkTicket, tokio::time::Instant)>,
    /// Its reconciler has ended. Another [`LocalReplica`] may have its files by now.
    pub is_gone: bool,
    /// Where its WAL ended when it was found divergent: the floor of a rewind.
    divergent_at: Option<Position>,
}

/// Whether a primary's results wait for confirmations, because its leases expire before they arrive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LeaseFallback {
    #[default]
    Off,
    Probing,
    /// In this term.
    On(Epoch),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum SleepReadiness {
    #[default]
    NotDue,
    KeptAwake(String),
    /// In this term, for as long as the gate has these [uses](super::GateControl::uses).
    Ready {
        term: Epoch,
        uses: u64,
        offer: SleepOffer,
    },
    /// The sleep waits in the node's work queue.
    Queued,
}

/// What a replica remembers of a change. If the daemon restarts, the steps are repeated.
#[derive(Default)]
pub struct CapacityChange {
    pub tried: Option<(CapacityGoal, Result<(), String>)>,
    pub after_promotion: Option<CapacityGoal>,
}

impl CapacityChange {
    /// The goal to restart with after a promote order. An instance that was already a primary may have
    /// sessions, and a restart would expose their unacknowledged commits.
    pub fn take_goal(&mut self, was_primary: bool) -> Option<CapacityGoal> {
        self.after_promotion.take().filter(|_| !was_primary)
    }
}

impl LocalState {
    pub fn has_lease_fallback(&self) -> bool {
        self.leading.is_some_and(|term| self.lease_fallback == LeaseFallback::On(term))
    }

    /// The last known end of its WAL; for a divergent replica, the position that was found divergent.
    pub fn position(&self) -> Option<Position> {
        let sampled = self.report.as_ref().and_then(|r| r.position);
        if self.run == RunState::Divergent { self.divergent_at.or(sampled) } else { sampled }
    }

    pub fn has_given_up_rewinds(&self) -> bool {
        self.run == RunState::Divergent && (self.undone_rewinds >= ATTEMPTS || self.has_given_up_source)
    }
}

impl Deref for LocalState {
    type Target = FencingState;

    fn deref(&self) -> &FencingState {
        &self.fencing_state
    }
}

impl DerefMut for LocalState {
    fn deref_mut(&mut self) -> &mut FencingState {
        &mut self.fencing_state
    }
}

impl LocalReplica {
    pub fn new(
        database: DatabaseId,
        id: ReplicaId,
        parts: ReplicaParts,
        granted_until: BootTime,
    ) -> LocalReplica {
        let ReplicaParts { instance, downstream, promise, promised } = parts;
        // A grant made before a restart of this daemon is not remembered, but it still runs.
        let fencing_state = FencingState::new(promised, granted_until);
        let state = LocalState {
            fencing_state,
            report: None,
            catch_up_to: None,
            capacity: CapacityChange::default(),
            latest_order_for: None,
            led_until: None,
            granted_at: None,
            lease_fallback: LeaseFallback::Off,
            slots: None,
            lagging: BTreeSet::new(),
            scrub: None,
            wraparound: None,
            is_stranded: false,
            sleep: SleepReadiness::default(),
            client_seen_at: None,
            sampled_version: None,
            is_queued: false,
            progress_at: None,
            was_started: false,
            start_place: None,
            is_gone: false,
            replay: ReplayMeter::default(),
            replay_fault: None,
            repairs: RepairHistory::default(),
            observed_at: None,
            source_failures: SourceFailures::default(),
            has_failed_restore: false,
            undone_rewinds: 0,
            rewind_wait: None,
            has_given_up_source: false,
            divergent_at: None,
        };
        LocalReplica {
            id,
            database,
            instance,
            downstream,
            state: Mutex::new(state),
            promise,
            changing: tokio::sync::Mutex::new(()),
            wake: Notify::new(),
            failed_starts: AtomicU32::new(0),
            logical: Default::default(),
            progress: Mutex::default(),
        }
    }

    /// Hold the guard only briefly: the ring's thread takes this lock too.
    pub fn state(&self) -> MutexGuard<'_, LocalState> {
        self.state.lock()
    }

    /// Only a replica that leads has any waits.
    pub fn progress_reading(&self) -> ProgressReading {
        let leading = self.state().leading;
        match &*self.progress.lock() {
            Some((term, meter)) if leading == Some(*term) => meter.reading(),
            _ => ProgressReading::default(),
        }
    }

    pub fn set_run(&self, run: RunState) {
        self.state().run = run;
    }

    pub fn set_replay_fault(&self, fault: Option<ReplayFault>) {
        self.state().replay_fault = fault;
        if let Some(instance) = self.instance.real() {
            instance.set_replay_fault(fault.map(ReplayFault::describe));
        }
    }

    /// Keeps slots for exactly these replicas and itself. Standbys have them too, so that a promotion need not
    /// create them. Returns false if a slot is left to drop.
    pub async fn arrange_slots(
        &self,
        replicas: impl IntoIterator<Item = ReplicaId>,
    ) -> Result<bool, InstanceError> {
        let names: BTreeSet<String> =
            replicas.into_iter().chain([self.id]).map(|r| r.standby_name()).collect();
        let Some(pid) = self.instance.process().borrow().pid() else { return Err(InstanceError::NotRunning) };
        let wanted = Some((pid, names));
        if self.state().slots == wanted {
            return Ok(true);
        }
        let Some((_, names)) = &wanted else { return Ok(true) };
        // A slot that is still in use is dropped in a later pass.
        let is_done = self.instance.ensure_slots(names).await?;
        if is_done {
            self.state().slots = wanted;
        }
        Ok(is_done)
    }

    /// Durably promises `epoch`, unless a newer one is promised. Older epochs are refused from the start of
    /// the call. The state lock is not held during the write.
    pub async fn make_promise(&self, epoch: Epoch) -> Result<(), OrderError> {
        let refused = |promise| OrderError::Promised { replica: self.id, promise };
        let begun = match &mut *self.state() {
            state if state.is_gone => return Err(OrderError::NotHere(self.id)),
            state => state.begin_promise(epoch),
        };
        let Some(term) = begun.map_err(refused)? else { return Ok(()) };
        let unwritten = |e: io::Error| OrderError::Instance(format!("the promise cannot be written: {e}"));
        self.promise.write(term).await.map_err(unwritten)?;
        self.state().promise_persisted(term).map_err(refused)
    }

    /// Attaches the standby's tunnel unless a newer term is promised. This happens under the lock, so a fence
    /// either prevents the attachment or cuts it.
    ///
    /// The term is promised first; otherwise a new replica could grant leases to a deposed primary.
    pub async fn attach(&self, route: Route) -> Result<(), OrderError> {
        self.make_promise(route.epoch).await?;
        let state = self.state();
        state.check_epoch(self.id, route.epoch)?;
        self.downstream.attach(route);
        Ok(())
    }

    /// As [`LocalReplica::attach`], for a rewind and nothing else.
    pub async fn attach_rewind(&self, route: Route) -> Result<(), OrderError> {
        self.make_promise(route.epoch).await?;
        let state = self.state();
        state.check_epoch(self.id, route.epoch)?;
        self.downstream.attach_rewind(route);
        Ok(())
    }

    /// Records that its WAL diverged from the term's history, so it must not stream. Refused if a newer term
    /// is promised: the replica may have been elected in it.
    pub fn set_divergent(&self, term: Epoch, position: &Position) -> Result<(), OrderError> {
        let mut state = self.state();
        state.check_epoch(self.id, term)?;
        tracing::warn!(
            database = %self.database, replica = %self.id, lsn = %position.lsn,
            timeline = %position.timeline, epoch = %position.epoch,
            "the WAL has diverged from the history"
        );
        // The time of a slow start must not count against the wait for its rewind.
        if state.run != RunState::Divergent {
            state.progress_at = Some(tokio::time::Instant::now());
        }
        state.divergent_at = Some(*position);
        state.run = if self.instance.was_rewound() {
            RunState::Failed(format!("divergent at {} although it was rewound", position.lsn))
        } else {
            RunState::Divergent
        };
        Ok(())
    }
}
