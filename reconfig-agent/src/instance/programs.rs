//! The installation that one instance runs on: that of the major which made its data.

use super::locate::Postgres;
use super::{Instance, InstanceError, Version};
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

/// The major that made a data directory. Blocking.
pub fn data_major(data: &Path) -> Option<u32> {
    super::no_links::read_text(&data.join("PG_VERSION")).ok()?.trim().parse().ok()
}

pub(super) struct InstancePrograms {
    postgres: Arc<Postgres>,
    data: PathBuf,
    /// Cached, so that a report does not wait for the disk.
    of_data: Mutex<Option<u32>>,
    of_database: OnceLock<u32>,
}

impl InstancePrograms {
    pub fn new(postgres: Arc<Postgres>, data: &Path) -> InstancePrograms {
        let of_data = Mutex::new(data_major(data));
        InstancePrograms { postgres, data: data.to_owned(), of_data, of_database: OnceLock::new() }
    }

    pub fn installations(&self) -> Arc<Postgres> {
        self.postgres.clone()
    }

    fn major(&self) -> u32 {
        let known = self.of_data.lock().or(self.of_database.get().copied());
        known.unwrap_or(self.postgres.version().major)
    }

    /// Reads the data's major again, and fails if it is not installed. Blocking.
    pub fn select(&self) -> Result<(), InstanceError> {
        let major = data_major(&self.data);
        *self.of_data.lock() = major;
        self.missing().map_or(Ok(()), Err)
    }

    pub fn missing(&self) -> Option<InstanceError> {
        let major = self.major();
        self.postgres.of_major(major).is_none().then_some(InstanceError::MajorMissing(major))
    }

    pub fn version(&self) -> Version {
        let major = self.major();
        self.postgres.of_major(major).map_or(Version { major, minor: 0 }, |found| found.version)
    }

    /// Blocking.
    pub fn has_extension(&self, name: &str) -> bool {
        let directory = self.postgres.of_major(self.major()).and_then(|found| found.extensions.as_ref());
        directory.is_some_and(|directory| super::offers::has_extension(directory, name))
    }

    /// Blocking.
    pub fn has_parameter(&self, name: &str) -> bool {
        self.postgres.of_major(self.major()).is_some_and(|found| found.has_parameter(name))
    }

    /// Never another major's program: if the right one is missing, the path does not exist.
    pub fn bin(&self, name: &str) -> PathBuf {
        let major = self.major();
        match self.postgres.of_major(major) {
            Some(found) => found.bin.join(name),
            None => format!("/nonexistent/postgresql-{major}/{name}").into(),
        }
    }
}

impl Instance {
    /// The major to create or copy the data with. Existing data decides for itself.
    pub fn expect_major(&self, major: u32) {
        // A database's major never changes.
        let _ = self.inner.pg.of_database.set(major);
    }
}
