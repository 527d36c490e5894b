//! Follows PostgreSQL's log record by record as its bytes arrive, checks it, and finds commits and restore points.
//!
//! It keeps only the head of a record, because a tenant can write one of a gigabyte. Pure.

use crate::branch::BranchFacts;
use crate::error::{ArchiveError, ArchiveResult};
use crate::names::{Moment, PointDigest, moment};
use bytes::Buf;
use quorate_model::Lsn;
use quorate_pg_files::record::{CHECKSUM_AT, HEADER_BYTES, WalRecord};
use quorate_pg_files::wal::{self, PAGE_BYTES};

/// The header, and a restore point with its name.
const HEAD_BYTES: usize = 128;
const PAGE_CONTINUES: u16 = 0x1;
/// After a crash, the server has given up the record that this page should have continued.
const PAGE_OVERWRITES: u16 = 0x8;
const YEAR_2000_US: i64 = 946_684_800_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordKind {
    Commit(Moment),
    Point(PointDigest),
    /// The rest of the segment is unused.
    Switch,
    Other,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalkedRecord {
    /// A log that ends here does not hold it, but all before it.
    pub before: Lsn,
    pub end: Lsn,
    pub kind: RecordKind,
}

#[derive(Default)]
struct OpenRecord {
    start: u64,
    /// Zero until its first four bytes are there.
    length: usize,
    done: usize,
    head: Vec<u8>,
    checksum: u32,
    /// It began before the walk did, so only the length of its rest is known.
    is_rest: bool,
}

pub struct RecordWalker {
    facts: BranchFacts,
    began: u64,
    at: u64,
    page_header: Vec<u8>,
    open: Option<OpenRecord>,
    last_start: Option<u64>,
    /// Of the last two records. Padding may still lie between `at` and the last.
    ends: [u64; 2],
    /// The rest with which the walk began was short enough to be that of a switch.
    may_be_switched: bool,
}

impl RecordWalker {
    /// `from` is the start of a segment.
    pub fn new(facts: BranchFacts, from: Lsn) -> RecordWalker {
        let (page_header, open, last_start, may_be_switched) = Default::default();
        RecordWalker {
            facts,
            began: from.0,
            at: from.0,
            page_header,
            open,
            last_start,
            ends: [from.0; 2],
            may_be_switched,
        }
    }

    /// Where the next byte belongs.
    pub fn position(&self) -> Lsn {
        Lsn(self.at)
    }

    /// The end of the last record of which every byte has come.
    pub fn whole_until(&self) -> Lsn {
        Lsn(self.ends[usize::from(self.ends[1] <= self.at)])
    }

    /// After an error the walker must be discarded.
    pub fn feed(&mut self, mut bytes: &[u8], mut visit: impl FnMut(WalkedRecord)) -> ArchiveResult<()> {
        while !bytes.is_empty() {
            let page = self.at - self.at % PAGE_BYTES;
            let body = self.facts.segments.skip_header(Lsn(page)).0;
            let until = |end: u64| &bytes[..bytes.len().min((end - self.at) as usize)];
            let taken = if self.at < self.ends[1] {
                Ok(until(self.ends[1]).len())
            } else if self.at < body {
                let part = until(body);
                self.page_header.extend_from_slice(part);
                if self.at + part.len() as u64 == body { self.enter_page(page) } else { Ok(()) }
                    .map(|()| part.len())
            } else {
                self.extend_record(until(page + PAGE_BYTES), &mut visit)
            };
            let taken = taken.map_err(|why| ArchiveError::BadLog { at: Lsn(self.at), why })?;
            self.at += taken as u64;
            bytes = &bytes[taken..];
        }
        Ok(())
    }

    fn enter_page(&mut self, page: u64) -> Result<(), &'static str> {
        let header = std::mem::take(&mut self.page_header);
        let (flags, remaining) = ((&header[2..]).get_u16_ne(), (&header[16..]).get_u32_ne() as usize);
        if (&header[8..]).get_u64_ne() != page {
            return Err("the page belongs elsewhere");
        }
        if header.get(24..32).is_some_and(|mut system| system.get_u64_ne() != self.facts.system) {
            return Err("the segment is of another database");
        }
        if flags & PAGE_OVERWRITES != 0 {
            self.open = None;
        }
        match (&self.open, flags & PAGE_CONTINUES != 0) {
            (None, false) => {}
            (None, true) if page == self.began && remaining > 0 => {
                self.open = Some(OpenRecord { length: remaining, is_rest: true, ..OpenRecord::default() });
            }
            (Some(record), true) if remaining == record.length - record.done => {}
            _ => return Err("the page does not continue the one before"),
        }
        Ok(())
    }

    /// Returns how many of the bytes it has taken.
    fn extend_record(
        &mut self,
        bytes: &[u8],
        visit: &mut impl FnMut(WalkedRecord),
    ) -> Result<usize, &'static str> {
        let mut record = self.open.take().unwrap_or(OpenRecord { start: self.at, ..OpenRecord::default() });
        let wanted = if record.length == 0 { 4 } else { record.length };
        let part = &bytes[..bytes.len().min(wanted - record.done)];
        record.head.extend_from_slice(&part[..part.len().min(HEAD_BYTES - record.head.len())]);
        let in_header = HEADER_BYTES.saturating_sub(record.done).min(part.len());
        record.checksum = crc32c::crc32c_append(record.checksum, &part[in_header..]);
        record.done += part.len();
        let end = Lsn(self.at + part.len() as u64);
        if record.length == 0 && record.done == 4 {
            record.length = record.head.as_slice().get_u32_ne() as usize;
            if std::mem::take(&mut self.may_be_switched) && record.length == 0 {
                self.close(self.facts.segments.round_up(end));
                return Ok(part.len());
            } else if record.length < HEADER_BYTES {
                return Err("no record begins there");
            }
        }
        if record.done != record.length {
            self.open = Some(record);
        } else if record.is_rest {
            self.may_be_switched = record.length < HEADER_BYTES;
            self.close(wal::align(end));
        } else {
            visit(self.finish(&record, end)?);
        }
        Ok(part.len())
    }

    fn finish(&mut self, record: &OpenRecord, end: Lsn) -> Result<WalkedRecord, &'static str> {
        let (header, body) = record.head.split_first_chunk().ok_or("no record begins there")?;
        let head = WalRecord::new(header, &[]);
        if crc32c::crc32c_append(record.checksum, &header[..CHECKSUM_AT]) != head.checksum {
            return Err("the record's checksum is wrong");
        }
        if self.last_start.replace(record.start).is_some_and(|last| last != head.previous) {
            return Err("the record does not follow the one before");
        }
        let kind = kind_of(&head, body).ok_or("a commit or restore point has an unknown form")?;
        let end =
            if kind == RecordKind::Switch { self.facts.segments.round_up(end) } else { wal::align(end) };
        let before = Lsn(self.ends[1]);
        self.close(end);
        Ok(WalkedRecord { before, end, kind })
    }

    fn close(&mut self, end: Lsn) {
        self.ends = [self.ends[1], end.0];
    }
}

/// The numbers are those of `rmgrlist.h`, `xact.h` and `pg_control.h`, the same from 15 to 18.
fn kind_of(head: &WalRecord<'_>, body: &[u8]) -> Option<RecordKind> {
    Some(match (head.manager, head.info) {
        (0, 0x40) => RecordKind::Switch,
        (0, 0x70) => {
            RecordKind::Point(PointDigest::of(main_data(body)?.get(8..)?.split(|byte| *byte == 0).next()?))
        }
        // Of an ordinary and of a prepared transaction.
        (1, info) if matches!(info & 0x70, 0x00 | 0x30) => {
            RecordKind::Commit(moment(main_data(body)?.try_get_i64_ne().ok()?.saturating_add(YEAR_2000_US)))
        }
        _ => RecordKind::Other,
    })
}

/// Of a record that changes no page.
fn main_data(mut rest: &[u8]) -> Option<&[u8]> {
    loop {
        rest = match rest.first()? {
            255 => return rest.get(2..),
            254 => return rest.get(5..),
            // A replication origin, and a top-level transaction id.
            253 => rest.get(3..)?,
            252 => rest.get(5..)?,
            _ => return None,
        };
    }
}

#[cfg(test)]
mod tests;
