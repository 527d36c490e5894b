//! Simulated time and randomness for the whole process.
//!
//! The daemon gets both from libc: std, tokio and rustix all call `clock_gettime`, and random bytes come from
//! `getrandom`. The definitions below override libc's at link time, so the daemon's code runs unchanged.
//! Before [`take_over`] they behave like libc's.
//!
//! A process runs one world. The world sets each node's drifting clock before it runs that node's code.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

static TAKEN_OVER: AtomicBool = AtomicBool::new(false);
static NOW: AtomicU64 = AtomicU64::new(0);
static RANDOM_STATE: AtomicU64 = AtomicU64::new(0);

/// The initial clock reading in nanoseconds. It is large, as on a real machine.
pub const BEGIN: u64 = 1_000_000_000_000;
/// The offset of the wall clock: a day in 2027.
const WALL: u64 = 1_800_000_000_000_000_000;

/// Converts simulated milliseconds to Unix milliseconds, without drift.
pub fn unix_ms(now_ms: u64) -> u64 {
    (WALL + BEGIN) / 1_000_000 + now_ms
}

/// Switches the process to simulated time and seeded randomness.
pub fn take_over(seed: u64) {
    NOW.store(BEGIN, Ordering::SeqCst);
    RANDOM_STATE.store(seed ^ 0x5eed_5eed_5eed_5eed, Ordering::SeqCst);
    TAKEN_OVER.store(true, Ordering::SeqCst);
}

/// Sets the running node's clock, in nanoseconds.
pub fn set(now: u64) {
    NOW.store(now, Ordering::SeqCst);
}

pub fn now() -> u64 {
    NOW.load(Ordering::SeqCst)
}

/// Milliseconds of the real clock, also after [`take_over`].
pub fn real_ms() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for a write of one timespec.
    unsafe { libc::syscall(libc::SYS_clock_gettime, libc::CLOCK_MONOTONIC, &mut time) };
    time.tv_sec as u64 * 1000 + time.tv_nsec as u64 / 1_000_000
}

/// libc's `clock_gettime(2)`.
///
/// # Safety
/// `time` is valid for a write, as libc demands it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let is_process_time = matches!(clock, libc::CLOCK_PROCESS_CPUTIME_ID | libc::CLOCK_THREAD_CPUTIME_ID);
    if !TAKEN_OVER.load(Ordering::Relaxed) || is_process_time {
        // SAFETY: the arguments are forwarded unchanged.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as libc::c_int };
    }
    let wall = matches!(clock, libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE);
    let now = now() + if wall { WALL } else { 0 };
    let shown =
        libc::timespec { tv_sec: (now / 1_000_000_000) as i64, tv_nsec: (now % 1_000_000_000) as i64 };
    // SAFETY: the caller guarantees that `time` is writable.
    unsafe { time.write(shown) };
    0
}

/// libc's `getrandom(2)`.
///
/// # Safety
/// `buffer` is valid for writes of `length` bytes, as libc demands it.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(
    buffer: *mut libc::c_void,
    length: libc::size_t,
    flags: libc::c_uint,
) -> libc::ssize_t {
    if !TAKEN_OVER.load(Ordering::Relaxed) {
        // SAFETY: the arguments are forwarded unchanged.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as libc::ssize_t };
    }
    for at in 0..length {
        let mut dice =
            crate::dice::SimRng::new(RANDOM_STATE.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::SeqCst));
        // SAFETY: the caller guarantees `length` writable bytes, and `at < length`.
        unsafe { buffer.cast::<u8>().add(at).write(dice.next() as u8) };
    }
    length as libc::ssize_t
}
