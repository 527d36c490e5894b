//! The handle by which others reach a session: gates and routes wake it, cancel requests find its backend.

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use quorate_model::{DatabaseId, NodeId};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::task::Waker;

/// Where the server process of a session is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backend {
    pub node: NodeId,
    pub database: DatabaseId,
    pub pid: i32,
    /// Postgres's own cancel key. It never leaves the cluster.
    pub secret: u32,
}

#[derive(Debug, Default)]
pub struct Slot {
    waker: AtomicWaker,
    /// Counts what a session has to look at.
    signals: AtomicU32,
    /// The number of the request in flight, shifted by one; the lowest bit says that it is in flight.
    activity: AtomicU64,
    /// Counts the moments for which the session waited, see `scheduling::delayed_wake`.
    moment: AtomicU32,
    /// Cancel requests that are on their way to the backend.
    cancelling: AtomicU32,
    /// Whether the client waits for a server, and whether it has cancelled what it waits with.
    waiting: AtomicU32,
    backend: Mutex<Option<Backend>>,
    /// Why the session keeps its server although it shares them.
    pinned: Mutex<Option<Box<str>>>,
}

/// A moment of a session's work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Activity(u64);

impl Activity {
    pub fn new(requests: u64, busy: bool) -> Self {
        Activity(requests << 1 | u64::from(busy))
    }

    pub fn is_busy(self) -> bool {
        self.0 & 1 == 1
    }
}

const WAITS: u32 = 1;
const IS_CANCELLED: u32 = 2;

impl Slot {
    /// The client has a request and no server, as long as the value is kept.
    pub fn waiting(&self) -> Waiting<'_> {
        self.waiting.store(WAITS, Ordering::SeqCst);
        Waiting(self)
    }

    /// Cancels a request that waits for a server. False: none does.
    pub fn cancel_waiting(&self) -> bool {
        let ends = self.waiting.compare_exchange(WAITS, IS_CANCELLED, Ordering::SeqCst, Ordering::SeqCst);
        if ends.is_ok() {
            self.waker.wake();
        }
        ends.is_ok()
    }

    /// The session's task is woken when that changes.
    pub fn is_wait_cancelled(&self) -> bool {
        self.waiting.load(Ordering::SeqCst) == IS_CANCELLED
    }

    /// The session's task will be woken from now on.
    #[inline]
    pub fn register(&self, waker: &Waker) {
        self.waker.register(waker);
    }

    /// Something changed that the session has to look at.
    pub fn signal(&self) {
        self.signals.fetch_add(1, Ordering::AcqRel);
        self.waker.wake();
    }

    /// The session may try again what it could not do.
    pub fn wake(&self) {
        self.waker.wake();
    }

    #[inline]
    pub fn signals(&self) -> u32 {
        self.signals.load(Ordering::Acquire)
    }

    /// The moment that the session waits for, if it does.
    pub fn moment(&self) -> u32 {
        self.moment.load(Ordering::Relaxed)
    }

    /// It waits for it no longer. Only the session itself says so.
    pub fn end_moment(&self) {
        self.moment.fetch_add(1, Ordering::Relaxed);
    }

    // SeqCst, with `is_cancelling`: either whoever cancels sees that another request has begun, or whoever begins one
    // sees that a cancel is on its way.
    #[inline]
    pub fn set_activity(&self, activity: Activity) {
        self.activity.store(activity.0, Ordering::SeqCst);
    }

    pub fn activity(&self) -> Activity {
        Activity(self.activity.load(Ordering::SeqCst))
    }

    /// While the value is kept, the session begins no request: a cancel that is on its way could hit it.
    pub fn cancelling(&self) -> Cancelling<'_> {
        self.cancelling.fetch_add(1, Ordering::SeqCst);
        Cancelling(self)
    }

    #[inline]
    pub fn is_cancelling(&self) -> bool {
        self.cancelling.load(Ordering::SeqCst) > 0
    }

    pub fn set_backend(&self, backend: Option<Backend>) {
        *self.backend.lock() = backend;
    }

    pub fn set_pinned(&self, why: Option<String>) {
        *self.pinned.lock() = why.map(String::into_boxed_str);
    }

    pub fn pinned(&self) -> Option<Box<str>> {
        self.pinned.lock().clone()
    }

    pub fn backend(&self) -> Option<Backend> {
        *self.backend.lock()
    }
}

/// A wait for a server.
pub struct Waiting<'a>(&'a Slot);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.store(0, Ordering::SeqCst);
    }
}

/// A cancel request on its way to a backend.
pub struct Cancelling<'a>(&'a Slot);

impl Drop for Cancelling<'_> {
    fn drop(&mut self) {
        self.0.cancelling.fetch_sub(1, Ordering::SeqCst);
        self.0.wake();
    }
}
