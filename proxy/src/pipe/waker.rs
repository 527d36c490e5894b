//! Tokio does not say which socket woke a task. Each socket has its own waker, so the relay reads only from
//! sockets that signalled.

use crate::session_handle::SessionHandle;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Records the wake-up and passes it to the session.
struct WakeFlag {
    woken: AtomicBool,
    slot: Arc<SessionHandle>,
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.store(true, Ordering::Release);
        SessionHandle::wake(&self.slot);
    }
}

/// The waker of one socket. The polling task must be registered with the [`SessionHandle`].
pub struct SocketWaker {
    flag: Arc<WakeFlag>,
    waker: Waker,
}

impl SocketWaker {
    pub fn new(slot: &Arc<SessionHandle>) -> SocketWaker {
        let flag = Arc::new(WakeFlag { woken: AtomicBool::new(false), slot: Arc::clone(slot) });
        SocketWaker { waker: Arc::clone(&flag).into(), flag }
    }

    #[inline]
    pub fn was_woken(&self) -> bool {
        self.flag.woken.load(Ordering::Acquire)
    }

    #[inline]
    pub fn poll_with<T>(&self, ask: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        // Cleared before polling, so that a concurrent wake-up is not lost.
        self.flag.woken.store(false, Ordering::Relaxed);
        ask(&mut Context::from_waker(&self.waker))
    }
}

impl std::fmt::Debug for SocketWaker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SocketWaker({})", self.was_woken())
    }
}
