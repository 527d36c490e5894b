//! The segments on this node's disk. All functions block.
//!
//! A file's modification time is that of its latest record, so that a start reads no file.

use crate::event::{AuditKind, AuditLine};
use crate::page::{AuditPage, AuditQuery};
use crate::policy::{AuditExtent, AuditIndex, AuditLimits, AuditSegment};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

/// Some file systems round modification times down.
const TIME_SLACK_MS: u64 = 2_000;

pub struct AuditStore {
    directory: PathBuf,
    /// Counts only bytes that are flushed.
    pub index: AuditIndex,
    /// The segments that this run appends to, with their lengths.
    open: BTreeMap<AuditKind, (AuditSegment, u64)>,
}

impl AuditStore {
    pub fn open(directory: &Path) -> io::Result<AuditStore> {
        create_directory(directory)?;
        let mut index = AuditIndex::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if let Some(segment) = entry.file_name().to_str().and_then(AuditSegment::of_file) {
                let metadata = entry.metadata()?;
                let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
                let last_ms = segment.first.at_ms.max(modified.as_millis() as u64);
                index.insert(segment, AuditExtent { bytes: metadata.len(), last_ms });
            }
        }
        Ok(AuditStore { directory: directory.to_owned(), index, open: BTreeMap::new() })
    }

    pub fn length(&self, segment: AuditSegment) -> u64 {
        self.index.get(&segment).map_or(0, |extent| extent.bytes)
    }

    /// Writes as many of these records of one kind as fit into one segment, and returns their number.
    pub fn write(&mut self, lines: &[AuditLine], limits: AuditLimits) -> io::Result<usize> {
        let Some(first) = lines.first() else { return Ok(0) };
        let kind = first.event.kind;
        // After an error the segment stays closed, because the end of its file is unknown.
        let open = self.open.remove(&kind).filter(|&(segment, length)| {
            self.length(segment) == length && limits.has_room(segment, length, first.id.at_ms)
        });
        let (segment, offset) = open.unwrap_or((AuditSegment { first: first.id, kind }, 0));
        let mut bytes = Vec::new();
        let mut last_ms = 0;
        let mut count = 0;
        for line in lines {
            if count > 0 && !limits.has_room(segment, offset + bytes.len() as u64, line.id.at_ms) {
                break;
            }
            serde_json::to_writer(&mut bytes, line)?;
            bytes.push(b'\n');
            last_ms = last_ms.max(line.id.at_ms);
            count += 1;
        }
        let length = self.extend(segment, offset, &bytes, last_ms)?;
        self.open.insert(kind, (segment, length));
        Ok(count)
    }

    /// Appends what the segment lacks of these bytes, unless that leaves a hole. Returns its length.
    pub fn extend(
        &mut self,
        segment: AuditSegment,
        offset: u64,
        bytes: &[u8],
        last_ms: u64,
    ) -> io::Result<u64> {
        let held = self.index.get(&segment).copied().unwrap_or_default();
        let new = held.bytes.checked_sub(offset).and_then(|known| bytes.get(known as usize..));
        let Some(new) = new.filter(|new| !new.is_empty()) else { return Ok(held.bytes) };
        create_directory(&self.directory)?;
        let path = self.directory.join(segment.file_name());
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
        let found = file.metadata()?.len();
        if found < held.bytes {
            self.index.insert(segment, AuditExtent { bytes: found, ..held });
            return Err(io::Error::other(format!("{} was cut short", segment.file_name())));
        }
        let extent = AuditExtent { bytes: held.bytes + new.len() as u64, last_ms: held.last_ms.max(last_ms) };
        file.write_all_at(new, held.bytes)?;
        file.set_modified(UNIX_EPOCH + Duration::from_millis(extent.last_ms))?;
        file.sync_all()?;
        if held.bytes == 0 {
            File::open(&self.directory)?.sync_all()?;
        }
        self.index.insert(segment, extent);
        Ok(extent.bytes)
    }

    /// Forgets a segment that is gone or cut short, so that other holders send it again.
    pub fn read(&mut self, segment: AuditSegment, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length as usize];
        let file = File::open(self.directory.join(segment.file_name()));
        file.and_then(|file| file.read_exact_at(&mut bytes, offset)).inspect_err(|error| {
            if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) {
                self.index.remove(&segment);
            }
        })?;
        Ok(bytes)
    }

    pub fn prune(&mut self, limits: AuditLimits, now_ms: u64) -> io::Result<()> {
        for segment in limits.surplus(&self.index, now_ms) {
            match fs::remove_file(self.directory.join(segment.file_name())) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            let extent = self.index.remove(&segment).unwrap_or_default();
            if extent.last_ms >= limits.oldest_ms(now_ms) && !segment.kind.is_counted() {
                tracing::warn!(
                    kind = segment.kind.name(),
                    "audit records are deleted early; raise audit_size"
                );
            }
        }
        Ok(())
    }
}

fn create_directory(directory: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(directory) {
        Ok(()) => File::open(directory.join(".."))?.sync_all(),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

/// Takes a copy of the index instead of the store, so that writes go on during a long search.
pub fn search(directory: &Path, index: &AuditIndex, query: &AuditQuery) -> AuditPage {
    let since_ms = query.since_ms.max(query.after.map_or(0, |id| id.at_ms));
    let mut page = AuditPage::default();
    let mut fault = None;
    for (segment, extent) in index {
        if page.next.map(|id| id.at_ms).or(query.until_ms).is_some_and(|end_ms| segment.first.at_ms > end_ms)
        {
            break;
        }
        let is_earlier = extent.last_ms.saturating_add(TIME_SLACK_MS) < since_ms;
        if is_earlier || query.kind.is_some_and(|kind| kind != segment.kind) {
            continue;
        }
        let name = segment.file_name();
        let bytes = fs::read(directory.join(&name)).unwrap_or_else(|error| {
            fault = Some(format!("{name} cannot be read: {error}"));
            Vec::new()
        });
        // A last line without its end is being written, or a crash has torn it.
        for text in bytes.split_inclusive(|byte| *byte == b'\n').filter(|text| text.ends_with(b"\n")) {
            match serde_json::from_slice::<AuditLine>(text) {
                Ok(line) if query.matches(&line) => page.insert(line, query.limit),
                Ok(_) => {}
                Err(_) => fault = Some(format!("{name} has a damaged line")),
            }
        }
    }
    page.gaps.extend(fault);
    page
}
