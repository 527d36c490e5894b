//! PostgreSQL's programs with an `initdb` that can be held up, so that a database's creation takes as long as a test wants.

use crate::binaries;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use tempfile::TempDir;

pub struct HeldInitdb {
    programs: TempDir,
    lock: File,
}

impl HeldInitdb {
    pub fn new() -> anyhow::Result<HeldInitdb> {
        let programs = tempfile::tempdir()?;
        let real = binaries::postgres("initdb")?.canonicalize()?;
        for program in fs::read_dir(real.with_file_name(""))? {
            let program = program?;
            if program.path() != real {
                symlink(program.path(), programs.path().join(program.file_name()))?;
            }
        }
        let [initdb, lock] = ["initdb", "lock"].map(|name| programs.path().join(name));
        let command = format!("flock --shared --no-fork {} {}", lock.display(), real.display());
        fs::write(&initdb, format!("#!/bin/sh\nexec {command} \"$@\"\n"))?;
        fs::write(&lock, "")?;
        for path in [programs.path(), &initdb, &lock] {
            fs::set_permissions(path, Permissions::from_mode(0o755))?;
        }
        Ok(HeldInitdb { programs, lock: File::open(lock)? })
    }

    pub fn pg_bin(&self) -> PathBuf {
        self.programs.path().to_owned()
    }

    /// Each `initdb` that starts from now on waits for [`HeldInitdb::release`].
    pub fn hold(&self) -> std::io::Result<()> {
        self.lock.lock()
    }

    pub fn release(&self) -> std::io::Result<()> {
        self.lock.unlock()
    }
}
