//! Which of its streams has something to say to a session.
//!
//! A task is woken without a word of why, and would have to ask both sides, more than once, each time a message passes.
//! Here each side has a waker of its own: one that had nothing, and has not called since, is not asked again
//! ([`Stream::hear`](crate::pipe::stream::Stream::hear)).

use crate::session_handle::Slot;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Wakes the session, and remembers for whom.
struct Caller {
    called: AtomicBool,
    slot: Arc<Slot>,
}

impl Wake for Caller {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.called.store(true, Ordering::Release);
        self.slot.wake();
    }
}

/// For one side of a session. Whoever listens must have registered with the session's [`Slot`].
pub struct SocketWaker {
    caller: Arc<Caller>,
    waker: Waker,
}

impl SocketWaker {
    pub fn new(slot: &Arc<Slot>) -> SocketWaker {
        let caller = Arc::new(Caller { called: AtomicBool::new(false), slot: Arc::clone(slot) });
        SocketWaker { waker: Arc::clone(&caller).into(), caller }
    }

    #[inline]
    pub fn was_called(&self) -> bool {
        self.caller.called.load(Ordering::Acquire)
    }

    /// Asks by `ask`, which will call if it has nothing.
    #[inline]
    pub fn listen<T>(&self, ask: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        // Before it is asked: a call that comes meanwhile is not forgotten.
        self.caller.called.store(false, Ordering::Relaxed);
        ask(&mut Context::from_waker(&self.waker))
    }
}

impl std::fmt::Debug for SocketWaker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SocketWaker({})", self.was_called())
    }
}
