//! The simulated clock, and meters of the processor time and the memory that this thread uses.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::time::Duration;

thread_local! {
    static SIMULATED: Cell<Option<Duration>> = const { Cell::new(None) };
    static ALLOCATED: Cell<isize> = const { Cell::new(0) };
}

/// What the clocks show when the simulation begins: a day in 2027.
const BEGIN: Duration = Duration::from_secs(1_800_000_000);

/// From now on, this thread's clocks show this time.
pub fn set_clock(now: Duration) {
    SIMULATED.set(Some(BEGIN + now));
}

/// Stands in for libc's `clock_gettime(2)`, from which std and tokio get the time.
///
/// # Safety
/// `time` is valid for a write.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let Some(now) = SIMULATED.get().filter(|_| clock != libc::CLOCK_THREAD_CPUTIME_ID) else {
        // SAFETY: the arguments are forwarded unchanged.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as libc::c_int };
    };
    // SAFETY: the caller guarantees that `time` is writable.
    unsafe {
        time.write(libc::timespec { tv_sec: now.as_secs() as i64, tv_nsec: now.subsec_nanos().into() })
    };
    0
}

fn processor_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for a write.
    unsafe { clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// The result of `work` and its processor time, which other programs on the machine do not add to.
pub fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let begun = processor_time();
    (work(), processor_time() - begun)
}

/// The result of `work`, and the bytes that it allocated and did not free.
pub fn weighed<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = ALLOCATED.get();
    (work(), (ALLOCATED.get() - before).max(0) as usize)
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: the system's allocator does the work.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.set(ALLOCATED.get() + layout.size() as isize);
        // SAFETY: the caller's guarantees are passed on.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        ALLOCATED.set(ALLOCATED.get() - layout.size() as isize);
        // SAFETY: likewise.
        unsafe { System.dealloc(block, layout) }
    }
}
