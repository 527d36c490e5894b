//! The redb file. All calls block; once the file is open, only the writer thread uses it.

use super::contents::{DiskWrite, FORMAT, Log, StoreContents, StoredEntry, decode, encode};
use super::error::DiskError;
use super::reserve::Reserve;
use super::{damage, redb2};
use crate::snapshot::MapSnapshot;
use quorate_model::NodeId;
use redb::backends::FileBackend;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");

/// redb would use up to 1 GiB; everything is cached above it already.
const CACHE_BYTES: usize = 4 * 1024 * 1024;

pub(crate) struct MapFile {
    database: Database,
    reserve: Reserve,
}

impl MapFile {
    /// Opens or creates the file, converting it from an earlier format if necessary.
    pub(crate) fn open(path: &Path, node: NodeId) -> Result<(MapFile, StoreContents), DiskError> {
        // Discard an interrupted rewrite. The file that it was to replace is intact.
        if let Err(error) = std::fs::remove_file(unfinished(path))
            && error.kind() != std::io::ErrorKind::NotFound
        {
            return Err(error.into());
        }
        if !path.try_exists()? {
            // Create by rename: redb permanently refuses a file whose creation a crash or a full disk
            // interrupted.
            return Ok((MapFile::rewrite(path, node, &StoreContents::default())?, StoreContents::default()));
        }
        let read = || {
            let disk = MapFile::at(path, node)?;
            Ok((load(&disk.database)?, disk))
        };
        match damage::catch_panic(read) {
            Err(error) if error.is_damage() => {
                let aside = path.with_extension("damaged");
                tracing::error!(%node, %error, "{} is damaged; it is kept as {}, and this node gets the cluster map from the others", path.display(), aside.display());
                std::fs::rename(path, aside)?;
                MapFile::open(path, node)
            }
            Err(DiskError::Older) => {
                let loaded = redb2::read(path, node)?;
                let disk = MapFile::rewrite(path, node, &loaded)?;
                tracing::info!(%node, "converted the map's log to the current format");
                Ok((disk, loaded))
            }
            Err(error) => Err(error),
            Ok((loaded, disk)) => {
                // The last daemon may have ended between a rename and its flush.
                flush_directory(path)?;
                Ok((disk, loaded))
            }
        }
    }

    /// Atomically replaces the file. The old file is never reused: after a failed flush, reads do not show
    /// what is on the disk.
    pub(crate) fn rewrite(path: &Path, node: NodeId, contents: &StoreContents) -> Result<MapFile, DiskError> {
        let unfinished = unfinished(path);
        match std::fs::remove_file(&unfinished) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        let disk = MapFile::at(&unfinished, node)?;
        disk.commit(&contents.changes()?)?;
        std::fs::rename(&unfinished, path)?;
        flush_directory(path)?;
        Ok(disk)
    }

    fn at(path: &Path, node: NodeId) -> Result<MapFile, DiskError> {
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        // Its directory is closed too, in case this fails.
        let _ = file.set_permissions(PermissionsExt::from_mode(0o600));
        let backend = FileBackend::new(file.try_clone()?);
        let mut database = Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(backend)?;
        // Reads do not verify checksums.
        database.check_integrity()?;
        let disk = MapFile { database, reserve: Reserve::of(file) };
        let write = disk.begin()?;
        {
            write.open_table(LOG)?;
            let mut meta = write.open_table(META)?;
            expect(&mut meta, "format", FORMAT, "format")?;
            expect(&mut meta, "node", node.0, "node")?;
        }
        write.commit()?;
        disk.reserve.keep();
        Ok(disk)
    }

    /// Uses two-phase commit, so that a commit torn by a power cut cannot affect earlier ones.
    fn begin(&self) -> Result<WriteTransaction, DiskError> {
        let mut write = self.database.begin_write()?;
        write.set_two_phase_commit(true);
        Ok(write)
    }

    /// Applies the changes atomically and durably.
    pub(crate) fn commit<'a>(
        &self,
        changes: impl IntoIterator<Item = &'a DiskWrite>,
    ) -> Result<(), DiskError> {
        let write = self.begin()?;
        for change in changes {
            apply_write(&write, change)?;
        }
        write.commit()?;
        self.reserve.keep();
        Ok(())
    }
}

/// The temporary path of a rewrite.
fn unfinished(path: &Path) -> std::path::PathBuf {
    path.with_extension("unfinished")
}

/// A new name is durable once its directory is. The map's directory may be new too, so its parent is flushed as well.
fn flush_directory(path: &Path) -> std::io::Result<()> {
    std::path::absolute(path)?
        .ancestors()
        .skip(1)
        .take(2)
        .try_for_each(|directory| File::open(directory)?.sync_all())
}

fn apply_write(write: &WriteTransaction, change: &DiskWrite) -> Result<(), DiskError> {
    match change {
        DiskWrite::Append(entries) => {
            let mut log = write.open_table(LOG)?;
            for (index, bytes) in entries {
                log.insert(index, bytes.as_slice())?;
            }
        }
        DiskWrite::Truncate { from } => write.open_table(LOG)?.retain_in(*from.., |_, _| false)?,
        DiskWrite::Purge { up_to } => {
            write.open_table(LOG)?.retain_in(..=up_to.index, |_, _| false)?;
            put(write, "purged", up_to)?;
        }
        DiskWrite::Vote(vote) => put(write, "vote", vote)?,
        DiskWrite::Committed(committed) => put(write, "committed", committed)?,
        DiskWrite::Snapshot(snapshot) => {
            put(write, "snapshot-meta", &snapshot.meta)?;
            write.open_table(META)?.insert("snapshot", snapshot.data.as_slice())?;
        }
        DiskWrite::Incarnation(incarnation) => put(write, "life", incarnation)?,
        DiskWrite::PeerIncarnations(incarnations) => put(write, "lives", incarnations)?,
        DiskWrite::Cluster(cluster) => put(write, "cluster", cluster)?,
    }
    Ok(())
}

fn put<T: Serialize>(write: &WriteTransaction, key: &str, value: &T) -> Result<(), DiskError> {
    let bytes = encode(value)?;
    write.open_table(META)?.insert(key, bytes.as_slice())?;
    Ok(())
}

/// Writes a value that never changes, or checks that it is the one that was written.
fn expect<T>(
    meta: &mut redb::Table<'_, &'static str, &'static [u8]>,
    key: &str,
    value: T,
    what: &str,
) -> Result<(), DiskError>
where
    T: Serialize + DeserializeOwned + PartialEq + std::fmt::Display,
{
    let found: Option<T> = meta.get(key)?.map(|bytes| decode(what, bytes.value())).transpose()?;
    match found {
        Some(found) if found == value => Ok(()),
        Some(found) => Err(DiskError::Content(format!("it is of {what} {found}, not {value}"))),
        None => {
            meta.insert(key, encode(&value)?.as_slice())?;
            Ok(())
        }
    }
}

fn load(database: &Database) -> Result<StoreContents, DiskError> {
    let read = database.begin_read()?;
    let meta = read.open_table(META)?;
    let mut log = Log {
        entries: BTreeMap::new(),
        purged: value(&meta, "purged")?,
        vote: value(&meta, "vote")?,
        committed: value(&meta, "committed")?,
        incarnation: value(&meta, "life")?,
        peer_incarnations: value(&meta, "lives")?.unwrap_or_default(),
        cluster: value(&meta, "cluster")?,
    };
    for row in read.open_table(LOG)?.iter()? {
        let (index, bytes) = row?;
        let held = StoredEntry { entry: decode("a log entry", bytes.value())?, bytes: bytes.value().len() };
        log.entries.insert(index.value(), held);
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
) -> Result<Option<T>, DiskError> {
    meta.get(key)?.map(|bytes| decode(key, bytes.value())).transpose()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_file_belongs_to_one_node() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("map.redb");
        drop(MapFile::open(&path, NodeId(1)).unwrap());
        let refused = MapFile::open(&path, NodeId(2)).err().unwrap();
        assert_eq!(refused.to_string(), "it is of node 1, not 2");
        MapFile::open(&path, NodeId(1)).unwrap();
    }

    #[test]
    fn a_damaged_file_is_set_aside_or_read_as_it_was() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("map.redb");
        let peers = BTreeMap::from_iter((0..2_000).map(|id| (NodeId(id), id)));
        let (disk, _) = MapFile::open(&path, NodeId(1)).unwrap();
        disk.commit(&[DiskWrite::PeerIncarnations(peers.clone())]).unwrap();
        drop(disk);
        let sound = std::fs::read(&path).unwrap();
        let used = Vec::from_iter((0..sound.len()).filter(|at| sound[*at] != 0));
        let flip = |at: &usize| [&sound[..*at], &[sound[*at] ^ 4], &sound[at + 1..]].concat();
        let zeroed = [&sound[..4_096], &vec![0; sound.len() - 4_096]].concat();
        let cut = [100, 5_000, sound.len() / 2].map(|length| sound[..length].to_vec());
        let mut set_aside = 0;
        for damaged in used.iter().step_by(used.len() / 25).map(flip).chain([zeroed]).chain(cut) {
            std::fs::write(&path, damaged).unwrap();
            let read = MapFile::open(&path, NodeId(1)).unwrap().1.log.peer_incarnations;
            let is_aside = std::fs::remove_file(path.with_extension("damaged")).is_ok();
            assert!(if is_aside { read.is_empty() } else { read == peers });
            set_aside += u32::from(is_aside);
        }
        assert!(set_aside >= 5, "{set_aside}");
    }

    /// Runs again in a process whose limit on file sizes ends it while it creates the file.
    #[test]
    fn an_interrupted_first_start_leaves_no_partial_file() {
        const PATH: &str = "QUORATE_TEST_MAP_FILE";
        if let Ok(path) = std::env::var(PATH) {
            return drop(MapFile::open(Path::new(&path), NodeId(1)));
        }
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("map.redb");
        std::process::Command::new("sh")
            .args(["-c", r#"ulimit -c 0; ulimit -f 1; exec "$0" an_interrupted_first_start"#])
            .arg(std::env::current_exe().unwrap())
            .env(PATH, &path)
            .output()
            .unwrap();
        assert!(unfinished(&path).exists() && !path.exists());
        MapFile::open(&path, NodeId(1)).unwrap();
    }
}
