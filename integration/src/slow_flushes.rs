//! Makes every `fsync` and `fdatasync` of the daemons and of PostgreSQL slow, with a preloaded library.

use crate::{binaries, preloaded};
use anyhow::Context;
use std::fs::{File, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The length of the file `delay` is the delay in milliseconds, and that of `count` the number of slow flushes.
const LIBRARY: &str = r#"
#include <fcntl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>
static int flush(long call, int fd) {
    struct stat delay;
    if (stat(HERE "/delay", &delay) == 0 && delay.st_size > 0) {
        int count = open(HERE "/count", O_WRONLY | O_APPEND | O_CLOEXEC);
        if (count >= 0 && write(count, ".", 1) >= -1) close(count);
        usleep(delay.st_size * 1000);
    }
    return syscall(call, fd);
}
int fsync(int fd) { return flush(SYS_fsync, fd); }
int fdatasync(int fd) { return flush(SYS_fdatasync, fd); }
"#;

pub struct SlowFlushes {
    directory: PathBuf,
}

impl SlowFlushes {
    /// Flushes are fast until [`SlowFlushes::set`].
    pub fn prepare(parent: &Path) -> anyhow::Result<SlowFlushes> {
        let directory = parent.join("slow-flushes");
        let (bin, library) = (directory.join("bin"), directory.join("slow.so"));
        std::fs::create_dir_all(&bin)?;
        let flushes = SlowFlushes::compile(&directory, &directory)?;
        // The daemon gives PostgreSQL none of its environment.
        let postgres = std::fs::canonicalize(binaries::postgres("postgres")?)?;
        for program in std::fs::read_dir(postgres.parent().context("no directory")?)? {
            let program = program?;
            if program.path() != postgres {
                symlink(program.path(), bin.join(program.file_name()))?;
            }
        }
        let script = format!("#!/bin/sh\nLD_PRELOAD={library:?} exec {postgres:?} \"$@\"\n");
        std::fs::write(bin.join("postgres"), script)?;
        std::fs::set_permissions(bin.join("postgres"), Permissions::from_mode(0o755))?;
        Ok(flushes)
    }

    /// Only makes `slow.so` in `directory`, which its processes see as `here`.
    pub fn compile(directory: &Path, here: &Path) -> anyhow::Result<SlowFlushes> {
        preloaded::compile("slow", LIBRARY, directory, here)?;
        File::create(directory.join("count"))?.set_permissions(Permissions::from_mode(0o666))?;
        Ok(SlowFlushes { directory: directory.to_owned() })
    }

    /// For a daemon.
    pub fn environment(&self) -> [(&'static str, PathBuf); 2] {
        [("LD_PRELOAD", self.directory.join("slow.so")), ("QUORATE_PG_BIN", self.directory.join("bin"))]
    }

    pub fn set(&self, delay: Duration) -> anyhow::Result<()> {
        Ok(File::create(self.directory.join("delay"))?.set_len(delay.as_millis().try_into()?)?)
    }

    /// How many flushes were delayed.
    pub fn count(&self) -> anyhow::Result<u64> {
        Ok(self.directory.join("count").metadata()?.len())
    }
}
