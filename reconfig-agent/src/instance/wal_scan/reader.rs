//! Reads whole, checksummed records from `pg_wal`, across pages, segments and timelines.

use crate::instance::error::InstanceError;
use crate::instance::no_links;
use crate::instance::segment_size::segments;
use crate::instance::wal::{self, PAGE_BYTES, Segments};
use bytes::Buf;
use quorate_model::{Lsn, Timeline};
use quorate_pg_files::record::{CHECKSUM_AT, HEADER_BYTES, WalRecord};
use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// More than 33 page images, the most that one record carries. Of longer records only the header is kept.
const KEPT_BYTES: usize = 512 << 10;
/// Page flag: the page continues a record.
const CONTINUES: u16 = 0x1;
/// Page flag: a server gave up the record that this page should have continued.
const OVERWRITES: u16 = 0x8;

pub struct WalReader {
    directory: PathBuf,
    log: Segments,
    /// Behind the last whole record.
    end: Lsn,
    /// Of the last whole record: its timeline and its start.
    timeline: Timeline,
    last_start: Option<Lsn>,
    /// The segment numbers and timelines of the files.
    files: BTreeSet<(u64, Timeline)>,
    open: Option<((u64, Timeline), File)>,
    page: Vec<u8>,
    page_of: Option<(u64, Timeline)>,
    header: [u8; HEADER_BYTES],
    body: Vec<u8>,
}

enum Assembly {
    Whole {
        start: Lsn,
        end: Lsn,
    },
    /// The WAL ends on the page at this address.
    Broken(Lsn),
}

impl WalReader {
    pub fn new(directory: PathBuf, from: Lsn, timeline: Timeline) -> Result<WalReader, InstanceError> {
        Ok(WalReader {
            log: segments(&directory)?,
            directory,
            end: from,
            timeline,
            last_start: None,
            files: BTreeSet::new(),
            open: None,
            page: vec![0; PAGE_BYTES as usize],
            page_of: None,
            header: [0; HEADER_BYTES],
            body: Vec::new(),
        })
    }

    pub fn end(&self) -> (Lsn, Timeline) {
        (self.end, self.timeline)
    }

    /// Passes each further record, with its end, to `visit`. All of them are durable when this returns. True if an
    /// incomplete record follows that reaches into a later segment.
    pub fn read_to_end(
        &mut self,
        mut visit: impl FnMut(&WalRecord<'_>, Lsn) -> Result<(), InstanceError>,
    ) -> Result<bool, InstanceError> {
        self.list().map_err(InstanceError::file("listing", &self.directory))?;
        let from = self.end;
        loop {
            match self.next().map_err(|e| InstanceError::file("reading", &self.directory)(e))? {
                Assembly::Whole { start, end } => {
                    let record = WalRecord::new(&self.header, &self.body);
                    self.last_start = Some(start);
                    self.timeline = record.timeline().unwrap_or(self.timeline);
                    self.end = if record.is_segment_switch() { self.log.round_up(end) } else { end };
                    visit(&record, self.end)?;
                }
                Assembly::Broken(at) => {
                    // The receiver flushes a segment before it opens the next; the last one may only be written.
                    if let Some((_, file)) = self.open.take().filter(|_| self.end > from) {
                        file.sync_data().map_err(InstanceError::file("flushing", &self.directory))?;
                    }
                    return Ok(self.log.number(at) > self.log.number(self.end));
                }
            }
        }
    }

    fn list(&mut self) -> std::io::Result<()> {
        self.page_of = None;
        self.files.clear();
        for entry in no_links::read_dir(&self.directory)? {
            let name = entry?.file_name();
            let name = name.to_string_lossy();
            self.files.extend(self.log.number_of_file(&name).zip(wal::timeline_of_file(&name)));
        }
        Ok(())
    }

    /// Like recovery, prefers the newest timeline. A new timeline's first segment may be only partly received, though,
    /// and then the record is in an older one.
    fn next(&mut self) -> std::io::Result<Assembly> {
        let (mut newest, mut farthest) = (Timeline(u32::MAX), self.end);
        loop {
            match self.assemble(newest)? {
                Assembly::Broken(at) => farthest = farthest.max(at),
                whole => return Ok(whole),
            }
            let timelines = self.files.iter().map(|(_, timeline)| *timeline);
            match timelines.filter(|timeline| (self.timeline..newest).contains(timeline)).max() {
                Some(older) => newest = older,
                None => return Ok(Assembly::Broken(farthest)),
            }
        }
    }

    /// Reads the record at `self.end` into `header` and `body`, from files of timelines up to `newest`.
    fn assemble(&mut self, newest: Timeline) -> std::io::Result<Assembly> {
        let mut start = self.log.skip_header(self.end);
        let (mut at, mut length, mut done, mut checksum) = (start.0, 0, 0, 0);
        loop {
            let address = at - at % PAGE_BYTES;
            let broken = Ok(Assembly::Broken(Lsn(address)));
            if !self.load(address, newest)? {
                return broken;
            }
            let flags = (&self.page[2..]).get_u16_ne();
            let remaining = (&self.page[16..]).get_u32_ne() as usize;
            let bytes = &self.page[(at - address) as usize..];
            if done == 0 || flags & OVERWRITES != 0 {
                (start, length, done, checksum) = (Lsn(at), (&bytes[..]).get_u32_ne() as usize, 0, 0);
                self.body.clear();
                if length < HEADER_BYTES {
                    return broken;
                }
            } else if flags & CONTINUES == 0 || remaining != length - done {
                return broken;
            }
            let bytes = &bytes[..bytes.len().min(length - done)];
            let (header, body) = bytes.split_at(HEADER_BYTES.saturating_sub(done).min(bytes.len()));
            self.header[done.min(HEADER_BYTES)..][..header.len()].copy_from_slice(header);
            checksum = crc32c::crc32c_append(checksum, body);
            if length <= KEPT_BYTES {
                self.body.extend_from_slice(body);
            }
            done += bytes.len();
            at += bytes.len() as u64;
            let record = WalRecord::new(&self.header, &[]);
            if done >= HEADER_BYTES && self.last_start.is_some_and(|last| last.0 != record.previous) {
                return broken;
            }
            if done == length {
                let is_valid =
                    crc32c::crc32c_append(checksum, &self.header[..CHECKSUM_AT]) == record.checksum;
                return if is_valid {
                    Ok(Assembly::Whole { start, end: wal::align(Lsn(at)) })
                } else {
                    broken
                };
            }
            at = self.log.skip_header(Lsn(at)).0;
        }
    }

    /// Loads the page at `address`. False if no file holds it; a recycled file holds pages with other addresses.
    fn load(&mut self, address: u64, newest: Timeline) -> std::io::Result<bool> {
        let number = self.log.number(Lsn(address));
        let Some(&key) = self.files.range((number, self.timeline)..=(number, newest)).next_back() else {
            return Ok(false);
        };
        if self.page_of != Some((address, key.1)) {
            let file = match self.open.take() {
                Some((open, file)) if open == key => file,
                _ => no_links::open(&self.directory.join(self.log.name(key.1, Lsn(address))))?,
            };
            file.read_exact_at(&mut self.page, self.log.offset(Lsn(address)))?;
            self.open = Some((key, file));
            self.page_of = Some((address, key.1));
        }
        Ok((&self.page[8..]).get_u64_ne() == address)
    }
}
