//! Errors of the store.

use redb::DatabaseError;
use std::io::ErrorKind;

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiskError {
    #[error("{0}")]
    Redb(Box<redb::Error>),
    #[error("{0}")]
    Io(std::io::Error),
    /// The contents are invalid.
    #[error("{0}")]
    Content(String),
    /// Release 0.1 wrote the file.
    #[error("it has the form of an earlier release")]
    Older,
}

impl DiskError {
    /// Contents that have the right checksums and cannot be decoded are no damage: a later release wrote them.
    pub(super) fn is_damage(&self) -> bool {
        let DiskError::Redb(error) = self else { return false };
        match error.as_ref() {
            redb::Error::Io(error) => {
                matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
            }
            error => matches!(error, redb::Error::Corrupted(_)),
        }
    }
}

macro_rules! from_redb {
    ($($error:ident),*) => {$(
        impl From<redb::$error> for DiskError {
            fn from(error: redb::$error) -> Self {
                DiskError::Redb(Box::new(error.into()))
            }
        }
    )*};
}

from_redb!(TransactionError, TableError, StorageError, CommitError);

impl From<DatabaseError> for DiskError {
    fn from(error: DatabaseError) -> Self {
        match error {
            DatabaseError::UpgradeRequired(_) => DiskError::Older,
            error => DiskError::Redb(Box::new(error.into())),
        }
    }
}

impl From<std::io::Error> for DiskError {
    fn from(error: std::io::Error) -> Self {
        DiskError::Io(error)
    }
}
