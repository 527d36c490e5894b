//! Steps the wall clock of one container, with a preloaded library. The monotonic clocks and the machine's stay right.

use crate::preloaded;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The file `offset` has a number of seconds, and a byte that says whether it counts. So no process reads half a number.
const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>
static const volatile struct { int seconds; char counts; } *offset;
static int (*right)(clockid_t, struct timespec *);
__attribute__((constructor)) static void begin(void) {
    right = dlsym(RTLD_NEXT, "clock_gettime");
    int file = open(HERE "/offset", O_RDONLY | O_CLOEXEC);
    if (file < 0) return;
    void *shared = mmap(0, sizeof *offset, PROT_READ, MAP_SHARED, file, 0);
    if (shared != MAP_FAILED) offset = shared;
    close(file);
}
int clock_gettime(clockid_t clock, struct timespec *now) {
    int failed = right ? right(clock, now) : syscall(SYS_clock_gettime, clock, now);
    if (!failed && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) && offset && offset->counts)
        now->tv_sec += offset->seconds;
    return failed;
}
int gettimeofday(struct timeval *now, void *zone) {
    struct timespec fine;
    clock_gettime(CLOCK_REALTIME, &fine);
    *now = (struct timeval){fine.tv_sec, fine.tv_nsec / 1000};
    return 0;
}
time_t time(time_t *now) {
    struct timespec fine;
    clock_gettime(CLOCK_REALTIME, &fine);
    if (now) *now = fine.tv_sec;
    return fine.tv_sec;
}
"#;
const COUNTS_AT: u64 = 4;

pub struct WallClock(File);

impl WallClock {
    /// Makes `clock.so` in `directory`, which the container sees as `here`.
    pub(super) fn compile(directory: &Path, here: &Path) -> anyhow::Result<WallClock> {
        preloaded::compile("clock", LIBRARY, directory, here)?;
        let file = File::create(directory.join("offset"))?;
        file.set_len(8)?;
        Ok(WallClock(file))
    }

    /// Makes the clock wrong by this much; 0 makes it right.
    pub fn set_offset(&self, seconds: i32) -> anyhow::Result<()> {
        self.0.write_all_at(&[0], COUNTS_AT)?;
        if seconds != 0 {
            self.0.write_all_at(&seconds.to_ne_bytes(), 0)?;
            self.0.write_all_at(&[1], COUNTS_AT)?;
        }
        Ok(())
    }
}
