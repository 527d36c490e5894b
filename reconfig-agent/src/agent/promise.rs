//! A replica's durable promise to refuse older epochs.
//!
//! The promise is flushed before it is acknowledged, so it survives a crash. The file has one line:
//! `data_loss.primary.config`.

use parking_lot::Mutex;
use quorate_model::Epoch;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::OwnedMutexGuard;

/// One replica's promise file; clones share it.
#[derive(Clone, Debug)]
pub struct PromiseFile {
    path: PathBuf,
    /// The value known to be on disk. Locked during a write, which continues even if its caller is cancelled.
    written: Arc<Mutex<Epoch>>,
    /// Queues writers on the runtime, so that a hung disk blocks only one thread.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl PromiseFile {
    /// Reads the promise; none yet is the zero epoch. An unreadable file is an error, never a fresh start.
    pub fn load(path: &Path) -> io::Result<(PromiseFile, Epoch)> {
        let epoch = match fs::read_to_string(path) {
            Ok(text) => text.trim().parse().map_err(|e| {
                io::Error::new(io::ErrorKind::InvalidData, format!("{}: {e}", path.display()))
            })?,
            Err(e) if e.kind() == io::ErrorKind::NotFound => Epoch::default(),
            Err(e) => return Err(e),
        };
        Ok((
            PromiseFile { path: path.to_owned(), written: Arc::new(Mutex::new(epoch)), turn: Arc::default() },
            epoch,
        ))
    }

    /// The right to write. The writing thread holds it, even after its caller is cancelled.
    pub async fn turn(&self) -> OwnedMutexGuard<()> {
        self.turn.clone().lock_owned().await
    }

    /// On return, `epoch` or a newer one is on disk. Blocking.
    pub fn write(&self, epoch: Epoch) -> io::Result<()> {
        let mut written = self.written.lock();
        if *written >= epoch {
            return Ok(());
        }
        let temporary = self.path.with_extension("new");
        let mut file = File::create(&temporary)?;
        writeln!(file, "{epoch}")?;
        file.sync_all()?;
        fs::rename(&temporary, &self.path)?;
        if let Some(directory) = self.path.parent() {
            File::open(directory)?.sync_all()?;
        }
        *written = epoch;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_promise_survives_and_rubbish_is_no_fresh_start() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("promise");
        let (file, none) = PromiseFile::load(&path).unwrap();
        assert_eq!(none, Epoch::default());
        file.write(Epoch::new(0, 3, 0)).unwrap();
        assert_eq!(PromiseFile::load(&path).unwrap().1, Epoch::new(0, 3, 0));
        file.write(Epoch::new(0, 2, 0)).unwrap();
        assert_eq!(PromiseFile::load(&path).unwrap().1, Epoch::new(0, 3, 0), "a write that comes late");
        fs::write(&path, "rubbish").unwrap();
        assert!(PromiseFile::load(&path).is_err());
    }

    #[test]
    fn recorded_promise() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("promise");
        PromiseFile::load(&path).unwrap().0.write(Epoch::new(1, 2, 3)).unwrap();
        quorate_recorded::records!("promise").fixed("promise", fs::read(&path).unwrap()).check();
    }
}
