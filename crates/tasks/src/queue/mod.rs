//! A node's one queue for heavy work.
//!
//! Work takes one ticket, once everything else that it needs is there. It never waits for a second ticket, and a node
//! takes none to answer a peer. Fences, promotions and restarts take none at all.

mod kind;
mod schedule;
#[cfg(test)]
mod tests;

pub use kind::{WorkKind, WorkLimits};
pub use schedule::{MAX_WAITING_WORK, WorkLoad};

use crate::backoff::Backoff;
use crate::current::waiting;
use parking_lot::Mutex;
use schedule::WorkSchedule;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

const WAIT_REASON: &str = "a place in the work queue";
const WHILE_FULL: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));

/// A cheap handle; all clones are the same queue. Its owner calls [`advance`](WorkQueue::advance).
#[derive(Clone)]
pub struct WorkQueue(Arc<Mutex<QueueState>>);

struct QueueState {
    schedule: WorkSchedule,
    limits: WorkLimits,
    began: Instant,
    /// Whom to notify, for each ticket that waits.
    waiters: BTreeMap<u64, Arc<Notify>>,
    changes: watch::Sender<()>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkQueueFull(pub WorkKind);

impl fmt::Display for WorkQueueFull {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.0.name();
        write!(f, "the node's work queue has {MAX_WAITING_WORK} entries of the kind {kind}; try again later")
    }
}

impl std::error::Error for WorkQueueFull {}

/// A position in the queue, and later a place. Dropping the ticket gives up either.
#[must_use = "dropping it leaves the queue"]
pub struct WorkTicket {
    queue: WorkQueue,
    kind: WorkKind,
    number: u64,
    on_admission: Arc<Notify>,
}

impl QueueState {
    /// Returns the numbers of the tickets that may begin now.
    fn admit(&mut self, now: Duration) -> Vec<u64> {
        let admitted = Vec::from_iter(std::iter::from_fn(|| self.schedule.admit_next(self.limits, now)));
        for waiter in admitted.iter().filter_map(|number| self.waiters.remove(number)) {
            waiter.notify_one();
        }
        admitted
    }
}

impl WorkQueue {
    pub fn new(limits: WorkLimits) -> WorkQueue {
        WorkQueue(Arc::new(Mutex::new(QueueState {
            schedule: WorkSchedule::default(),
            limits,
            began: Instant::now(),
            waiters: BTreeMap::new(),
            changes: watch::Sender::new(()),
        })))
    }

    /// Joins the queue. If the ticket has to wait, `on_admission` is notified when the work may begin.
    pub fn submit(&self, kind: WorkKind, on_admission: Arc<Notify>) -> Result<WorkTicket, WorkQueueFull> {
        self.submit_ranked(kind, 0, on_admission)
    }

    fn submit_ranked(
        &self,
        kind: WorkKind,
        rank: u64,
        on_admission: Arc<Notify>,
    ) -> Result<WorkTicket, WorkQueueFull> {
        let mut state = self.0.lock();
        let now = state.began.elapsed();
        let number = state.schedule.add(kind, rank, now).ok_or(WorkQueueFull(kind))?;
        if !state.admit(now).contains(&number) {
            state.waiters.insert(number, on_admission.clone());
        }
        state.changes.send_replace(());
        Ok(WorkTicket { queue: self.clone(), kind, number, on_admission })
    }

    /// Waits for a place, and is refused if the queue is full.
    pub async fn try_enter(&self, kind: WorkKind) -> Result<WorkTicket, WorkQueueFull> {
        Ok(self.submit(kind, Arc::default())?.admitted().await)
    }

    /// Waits for a place, for work that stays due: it asks again while the queue is full.
    pub async fn enter(&self, kind: WorkKind) -> WorkTicket {
        self.enter_ranked(kind, 0).await
    }

    /// Like [`enter`](WorkQueue::enter), but ahead of the kind's work with a higher rank. So all nodes can keep one order.
    pub async fn enter_ranked(&self, kind: WorkKind, rank: u64) -> WorkTicket {
        let mut backoff = WHILE_FULL;
        loop {
            match self.submit_ranked(kind, rank, Arc::default()) {
                Ok(ticket) => return ticket.admitted().await,
                Err(_) => waiting(WAIT_REASON, backoff.wait()).await,
            }
        }
    }

    /// Changes whenever a ticket is taken or dropped.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.0.lock().changes.subscribe()
    }

    /// Admits the work that time or new limits allow. Call it again after the returned time, and after each
    /// [change](WorkQueue::changes).
    pub fn advance(&self, limits: WorkLimits) -> Option<Duration> {
        let mut state = self.0.lock();
        let now = state.began.elapsed();
        state.limits = limits;
        state.admit(now);
        state.schedule.next_due(now).map(|due| due - now)
    }

    pub fn load(&self, kind: WorkKind) -> WorkLoad {
        let state = self.0.lock();
        state.schedule.load(kind, state.began.elapsed())
    }
}

impl WorkTicket {
    pub fn kind(&self) -> WorkKind {
        self.kind
    }

    pub fn is_admitted(&self) -> bool {
        !self.queue.0.lock().waiters.contains_key(&self.number)
    }

    async fn admitted(self) -> WorkTicket {
        while !self.is_admitted() {
            waiting(WAIT_REASON, self.on_admission.notified()).await;
        }
        self
    }
}

impl Drop for WorkTicket {
    fn drop(&mut self) {
        let mut state = self.queue.0.lock();
        let now = state.began.elapsed();
        state.waiters.remove(&self.number);
        state.schedule.remove(self.kind, self.number);
        state.admit(now);
        state.changes.send_replace(());
    }
}
