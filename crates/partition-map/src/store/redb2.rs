//! Reads files of release 0.1: the same tables in the format of redb 2.

use super::contents::{FORMAT, Log, StoreContents, StoredEntry, decode};
use super::error::DiskError;
use crate::snapshot::MapSnapshot;
use quorate_model::NodeId;
use redb_2::{Database, ReadableTable, TableDefinition};
use serde::de::DeserializeOwned;
use std::path::Path;
use std::sync::Arc;

const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");

pub(super) fn read(path: &Path, node: NodeId) -> Result<StoreContents, DiskError> {
    load(path, node).map_err(|error| match error {
        Fault::Redb(error) => DiskError::Content(error.to_string()),
        Fault::Content(error) => error,
    })
}

enum Fault {
    Redb(Box<redb_2::Error>),
    Content(DiskError),
}

impl<E: Into<redb_2::Error>> From<E> for Fault {
    fn from(error: E) -> Self {
        Fault::Redb(Box::new(error.into()))
    }
}

fn load(path: &Path, node: NodeId) -> Result<StoreContents, Fault> {
    let database = Database::open(path)?;
    let read = database.begin_read()?;
    let meta = read.open_table(META)?;
    for (key, expected) in [("format", u64::from(FORMAT)), ("node", node.0)] {
        let found: Option<u64> = value(&meta, key)?;
        if found != Some(expected) {
            let found = found.map_or("none".to_owned(), |found| found.to_string());
            return Err(Fault::Content(DiskError::Content(format!(
                "it is of {key} {found}, not {expected}"
            ))));
        }
    }
    let mut log = Log {
        purged: value(&meta, "purged")?,
        vote: value(&meta, "vote")?,
        committed: value(&meta, "committed")?,
        ..Log::default()
    };
    for row in read.open_table(LOG)?.iter()? {
        let (index, bytes) = row?;
        let entry = decode("a log entry", bytes.value()).map_err(Fault::Content)?;
        log.entries.insert(index.value(), StoredEntry { entry, bytes: bytes.value().len() });
    }
    let snapshot = match (value(&meta, "snapshot-meta")?, meta.get("snapshot")?) {
        (Some(meta), Some(data)) => Some(MapSnapshot { meta, data: Arc::new(data.value().to_vec()) }),
        _ => None,
    };
    Ok(StoreContents { log, snapshot })
}

fn value<T: DeserializeOwned>(
    meta: &impl ReadableTable<&'static str, &'static [u8]>,
    key: &str,
) -> Result<Option<T>, Fault> {
    match meta.get(key)? {
        Some(bytes) => decode(key, bytes.value()).map(Some).map_err(Fault::Content),
        None => Ok(None),
    }
}
