//! Decides whether the quick run keeps its temporary files in memory, where copies and flushes cost little time.

use std::ffi::CStr;

const DIRECTORY: &CStr = c"/dev/shm";
/// Several times what a cluster of the quick run needs, so that no node finds its disk nearly full.
const LEAST_FREE_BYTES: u128 = 4 << 30;

/// The value for `TMPDIR`, if there is room.
pub fn directory() -> Option<&'static str> {
    // SAFETY: `statvfs` is a plain struct, and both pointers are valid for the call.
    let stats = unsafe {
        let mut stats = std::mem::zeroed::<libc::statvfs>();
        (libc::statvfs(DIRECTORY.as_ptr(), &mut stats) == 0).then_some(stats)?
    };
    // Some tests run programs from their directory.
    let forbids = stats.f_flag & (libc::ST_NOEXEC | libc::ST_RDONLY) != 0;
    let free = u128::from(stats.f_bavail) * u128::from(stats.f_frsize);
    let is_usable = !forbids && free >= LEAST_FREE_BYTES && stats.f_bavail >= stats.f_blocks / 2;
    DIRECTORY.to_str().ok().filter(|_| is_usable)
}
