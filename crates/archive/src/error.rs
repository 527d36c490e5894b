//! What can go wrong with an archive, and what to do then.

use quorate_model::{Lsn, SqlError};
use std::path::{Path, PathBuf};

pub type ArchiveResult<T> = Result<T, ArchiveError>;

#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("the archive's address cannot be used: {0}")]
    Address(String),
    #[error("the store's credentials cannot be used: {0}")]
    Credentials(String),
    /// Trying again may help.
    #[error("the store failed: {why} (at {object})")]
    Store { object: String, why: String },
    #[error("{0} is not in the store")]
    Missing(String),
    #[error("{object} is damaged: {why}")]
    Damaged { object: String, why: String },
    #[error("no key opens {0}; the recovery key is missing, or is another")]
    NoKey(String),
    #[error("a key cannot be used: {0}")]
    BadKey(String),
    #[error("the archive holds another history: {0}; begin a new branch")]
    Diverged(String),
    #[error("the log is not valid at {at}: {why}")]
    BadLog { at: Lsn, why: &'static str },
    #[error(
        "page {page} of {file} has a wrong checksum; take the backup from another copy, and rebuild this one"
    )]
    BadPage { file: String, page: u64 },
    #[error("the instance cannot be backed up: {0}")]
    Source(String),
    #[error("the restore needs {needed} bytes and the disk has {free}; make room, or restore elsewhere")]
    NoRoom { needed: u64, free: u64 },
    #[error("nothing was deleted, because a restore to {0} would have lost what it needs")]
    WouldLose(String),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: std::io::Error },
}

impl ArchiveError {
    pub(crate) fn file(path: &Path) -> impl FnOnce(std::io::Error) -> ArchiveError {
        move |source| ArchiveError::File { path: path.to_owned(), source }
    }

    pub(crate) fn damaged(object: &str, why: impl ToString) -> ArchiveError {
        ArchiveError::Damaged { object: object.to_owned(), why: why.to_string() }
    }

    /// A loss, or an object that no key opens, which is how damage to its header shows. Not a reason to delete it.
    pub fn is_unreadable(&self) -> bool {
        self.is_loss() || matches!(self, ArchiveError::NoKey(_))
    }

    /// The store has answered, and the object is of no use.
    pub fn is_loss(&self) -> bool {
        matches!(self, ArchiveError::Missing(_) | ArchiveError::Damaged { .. })
    }
}

impl From<tokio_postgres::Error> for ArchiveError {
    fn from(error: tokio_postgres::Error) -> ArchiveError {
        ArchiveError::Source(
            error.as_db_error().map_or_else(|| error.to_string(), |e| e.message().to_owned()),
        )
    }
}

/// Runs work that reads files or computes on the blocking pool.
pub(crate) fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = T> {
    joined(quorate_tasks::spawn_blocking(move || {
        let result = work();
        quorate_clock::background::pace();
        result
    }))
}

/// A task's panic is its caller's. Only the runtime's shutdown cancels one, and that ends the caller too.
pub(crate) async fn joined<T>(task: tokio::task::JoinHandle<T>) -> T {
    match task.await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(value) => value,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(_)) => std::future::pending().await,
    }
}

impl From<ArchiveError> for SqlError {
    fn from(error: ArchiveError) -> SqlError {
        let (code, hint) = match error {
            ArchiveError::NoKey(_) => (
                SqlError::INVALID_VALUE,
                "RECOVERY KEY must be the secret half of a key that archive_recovery_key named.",
            ),
            ArchiveError::Missing(_) | ArchiveError::Damaged { .. } => {
                (SqlError::IO, "Choose another point of SHOW RESTORE POINTS.")
            }
            _ => (SqlError::IO, "Check the address, the store and the node's credentials."),
        };
        SqlError::new(code, error.to_string()).hint(hint)
    }
}

/// An error with its sources, without the layers that only quote the next one and name the request.
pub(crate) fn cause_of(error: &dyn std::error::Error) -> String {
    let layers =
        Vec::from_iter(std::iter::successors(Some(error), |error| error.source()).map(ToString::to_string));
    let is_own = |(at, text): &(usize, &String)| layers.get(at + 1).is_none_or(|next| !text.contains(next));
    Vec::from_iter(layers.iter().enumerate().filter(is_own).map(|(_, text)| text.as_str())).join(": ")
}
