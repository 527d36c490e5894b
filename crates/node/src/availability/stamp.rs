//! The file that tells a starting node up to when it had measured.

use quorate_tasks::run_blocking;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

pub struct Stamp(PathBuf);

impl Stamp {
    pub fn in_directory(data_dir: &Path) -> Stamp {
        Stamp(data_dir.join("measured-until"))
    }

    /// Unix milliseconds.
    pub fn read(&self) -> Option<u64> {
        std::fs::read_to_string(&self.0).ok()?.trim().parse().ok()
    }

    /// In place and at a fixed length: that needs no space on a full disk, and no write to its journal.
    pub async fn write(&self, unix_ms: u64) -> io::Result<()> {
        let path = self.0.clone();
        let write = move || {
            let file = std::fs::File::options().write(true).create(true).truncate(false).open(path)?;
            file.write_all_at(format!("{unix_ms:020}\n").as_bytes(), 0)?;
            file.sync_data()
        };
        run_blocking(write).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn recorded_stamp() {
        let directory = tempfile::tempdir().unwrap();
        let stamp = Stamp::in_directory(directory.path());
        stamp.write(1234).await.unwrap();
        assert_eq!(stamp.read(), Some(1234));
        quorate_recorded::records!("stamp")
            .fixed("measured-until", std::fs::read(directory.path().join("measured-until")).unwrap())
            .check();
    }
}
