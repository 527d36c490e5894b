//! A per-thread pool of relay buffers.
//!
//! A node has thousands of mostly idle streams, and a stream holds a buffer only while it has bytes to
//! forward. Reuse within a thread also keeps the buffers in the core's cache.

use std::cell::RefCell;

/// The size of one read: half a walsender's largest message, or four TLS records.
pub const BUFFER_BYTES: usize = 64 * 1024;

/// Buffers that a thread keeps for the next poll: two directions of a few streams.
const KEPT_PER_THREAD: usize = 8;

thread_local! {
    static KEPT: RefCell<Vec<Box<[u8]>>> = const { RefCell::new(Vec::new()) };
}

/// Borrows a buffer of [`BUFFER_BYTES`]; its contents are arbitrary.
pub fn take() -> Box<[u8]> {
    // The pool is gone while the thread exits.
    let kept = KEPT.try_with(|kept| kept.borrow_mut().pop()).ok().flatten();
    kept.unwrap_or_else(|| vec![0; BUFFER_BYTES].into_boxed_slice())
}

pub fn give_back(buffer: Box<[u8]>) {
    let _ = KEPT.try_with(|kept| {
        let mut kept = kept.borrow_mut();
        if kept.len() < KEPT_PER_THREAD {
            kept.push(buffer);
        }
    });
}
