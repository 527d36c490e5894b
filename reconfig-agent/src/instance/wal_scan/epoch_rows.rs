//! The row of `quorate.epoch`, as SQL would see it, from the table's pages and the WAL records that change them.
//!
//! The epoch never decreases, so the visible row is the highest version whose transaction committed. Commits matter:
//! a replica that counted an uncommitted row would outrank one with a longer WAL that answers by SQL.
//!
//! The table is recognised by the shape of its rows, which needs no catalog and survives `VACUUM FULL`. Formats:
//! `bufpage.h`, `htup_details.h`, `heapam_xlog.h` and `clog.c`, the same from 15 to 18.

use super::unexpected;
use crate::instance::error::InstanceError;
use crate::instance::no_links;
use crate::instance::wal::PAGE_BYTES;
use bytes::Buf;
use quorate_model::{Epoch, Lsn};
use quorate_pg_files::record::{BlockChange, WalRecord};
use std::collections::{BTreeMap, HashMap};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The oid of the database `postgres`, fixed since PostgreSQL 15.
const DATABASE_OID: u32 = 5;
/// Files with lower numbers were created by initdb.
const FIRST_USER_FILE: u32 = 16384;
/// Room for 800,000 dead row versions. Larger files belong to other tables.
const TABLE_LIMIT_BYTES: u64 = 64 << 20;
/// At 64 commits a word. A scan that grows past this fails, and the next starts from a later checkpoint.
const COMMIT_WORDS_LIMIT: usize = 1 << 21;
const COLUMNS: u16 = 5;
const TUPLE_HEADER_BYTES: usize = 24;
/// `true` with its padding, three `int8` and a `uuid`.
const ROW_BYTES: usize = 48;

/// Whether the record may write a version of the epoch row.
pub fn may_update(record: &WalRecord<'_>) -> bool {
    let is_ours = |block: &BlockChange<'_>| block.database == DATABASE_OID && block.file >= FIRST_USER_FILE;
    record.is_heap_update() && record.decode().is_none_or(|(blocks, _)| blocks.iter().any(is_ours))
}

struct RowVersion {
    xid: u32,
    /// The tuple's hint bits say that `xid` committed, or the tuple is frozen.
    is_known_committed: bool,
    data: [u8; ROW_BYTES],
}

impl RowVersion {
    /// `None` unless it has the shape of the epoch row.
    fn new(xid: u32, mut infomasks: &[u8], data: &[u8]) -> Option<RowVersion> {
        const XMIN_COMMITTED: u16 = 0x100;
        const HAS_NULLS_OR_VARIABLE_WIDTH: u16 = 0x3;
        let (columns, flags) = (infomasks.try_get_u16_ne().ok()? & 0x7FF, infomasks.try_get_u16_ne().ok()?);
        let fits = columns == COLUMNS
            && flags & HAS_NULLS_OR_VARIABLE_WIDTH == 0
            && data.starts_with(&[1, 0, 0, 0, 0, 0, 0, 0]);
        let is_known_committed = flags & XMIN_COMMITTED != 0;
        fits.then_some(RowVersion { xid, is_known_committed, data: data.try_into().ok()? })
    }

    fn epoch(&self) -> Epoch {
        let mut columns = &self.data[8..];
        Epoch::new(columns.get_u64_ne() as _, columns.get_u64_ne() as _, columns.get_u64_ne() as _)
    }
}

#[derive(Default)]
struct HeapPage {
    /// Records up to here are already in the page.
    lsn: Lsn,
    /// By line pointer.
    rows: BTreeMap<u16, RowVersion>,
}

impl HeapPage {
    /// `None` if the page holds no epoch row. A torn page is no error: the WAL has an image that replaces it.
    fn parse(page: &[u8]) -> Option<HeapPage> {
        const PAGE_HEADER_BYTES: usize = 24;
        const POINTER_IN_USE: u32 = 1;
        let mut header = page.get(..PAGE_HEADER_BYTES)?;
        let lsn = Lsn(u64::from(header.get_u32_ne()) << 32 | u64::from(header.get_u32_ne()));
        let (lower, special) = ((&page[12..]).get_u16_ne(), (&page[16..]).get_u16_ne());
        // Only index pages have a special space.
        let pointers =
            page.get(PAGE_HEADER_BYTES..lower.into()).filter(|_| PAGE_BYTES == u64::from(special))?;
        let row = |mut pointer: &[u8]| {
            let pointer = Some(pointer.get_u32_ne()).filter(|bits| bits >> 15 & 3 == POINTER_IN_USE)?;
            let tuple = page.get((pointer & 0x7FFF) as usize..)?.get(..(pointer >> 17) as usize)?;
            let (header, data) = tuple.split_at_checked(TUPLE_HEADER_BYTES)?;
            RowVersion::new((&header[..]).get_u32_ne(), &header[18..], data)
        };
        let rows =
            (1..).zip(pointers.as_chunks::<4>().0).filter_map(|(at, pointer)| Some((at, row(pointer)?)));
        Some(HeapPage { lsn, rows: rows.collect() }).filter(|page| !page.rows.is_empty())
    }
}

#[derive(Default)]
pub struct EpochRows {
    commit_log: PathBuf,
    /// By file and block number.
    pages: BTreeMap<(u32, u32), HeapPage>,
    /// A bitmap of the commits since the checkpoint. Earlier ones are in `pg_xact`.
    commits: HashMap<u32, u64>,
}

impl EpochRows {
    /// Reads the pages on disk, which hold every change before the last checkpoint.
    pub fn load(data: &Path) -> Result<EpochRows, InstanceError> {
        let mut rows = EpochRows { commit_log: data.join("pg_xact"), ..EpochRows::default() };
        let directory = data.join(format!("base/{DATABASE_OID}"));
        rows.load_files(&directory).map_err(InstanceError::file("reading", &directory))?;
        Ok(rows)
    }

    fn load_files(&mut self, directory: &Path) -> io::Result<()> {
        for entry in no_links::read_dir(directory)? {
            let entry = entry?;
            let file = entry.file_name().to_string_lossy().parse().unwrap_or(0);
            if file >= FIRST_USER_FILE && entry.metadata()?.len() <= TABLE_LIMIT_BYTES {
                for (number, page) in (0..).zip(
                    no_links::read(&directory.join(entry.file_name()))?
                        .as_chunks::<{ PAGE_BYTES as usize }>()
                        .0,
                ) {
                    self.pages.extend(HeapPage::parse(page).map(|page| ((file, number), page)));
                }
            }
        }
        Ok(())
    }

    pub fn replay(&mut self, record: &WalRecord<'_>, end: Lsn) -> Result<(), InstanceError> {
        if record.is_commit() {
            *self.commits.entry(record.xid / 64).or_default() |= 1 << (record.xid % 64);
            let is_full = self.commits.len() > COMMIT_WORDS_LIMIT;
            return if is_full { Err(unexpected("too many commits for one scan")) } else { Ok(()) };
        }
        let (blocks, main) = record.decode().ok_or_else(|| unexpected("a malformed record"))?;
        for (index, block) in blocks.iter().enumerate() {
            if block.database != DATABASE_OID || block.file < FIRST_USER_FILE || !block.is_main_fork {
                continue;
            }
            let key = (block.file, block.number);
            if block.has_image() {
                let Some(page) = block.page() else {
                    // The epoch row is written without compression. Hint bits and pruning add no row.
                    if record.is_new_page() || record.is_heap_update() && self.pages.contains_key(&key) {
                        return Err(unexpected("a compressed page image"));
                    }
                    continue;
                };
                self.pages.remove(&key);
                self.pages.extend(HeapPage::parse(&page).map(|page| (key, page)));
            } else if index == 0
                && record.is_heap_update()
                && self.pages.get(&key).is_none_or(|p| p.lsn < end)
            {
                let is_applied = self.update(record.xid, block, main).is_some();
                if !is_applied && self.pages.keys().any(|(file, _)| *file == block.file) {
                    return Err(unexpected("an update of the epoch row that cannot be followed"));
                }
            }
        }
        Ok(())
    }

    /// Adds the new version of an updated row. The record omits leading and trailing bytes that did not change.
    fn update(&mut self, xid: u32, block: &BlockChange<'_>, main: &[u8]) -> Option<()> {
        const PREFIX_FROM_OLD: u8 = 1 << 5;
        const SUFFIX_FROM_OLD: u8 = 1 << 6;
        let main = main.get(..14)?;
        let (old_at, flags, new_at) = ((&main[4..]).get_u16_ne(), main[7], (&main[12..]).get_u16_ne());
        let mut data = block.data;
        let mut kept =
            |flag| if flags & flag == 0 { Some(0) } else { data.try_get_u16_ne().ok().map(usize::from) };
        let (prefix, suffix) = (kept(PREFIX_FROM_OLD)?, kept(SUFFIX_FROM_OLD)?);
        // Two infomasks, the header's length, and one byte of padding.
        let (header, changed) = data.split_at_checked(6)?;
        let key = (block.file, block.number);
        let old =
            self.pages.get(&key).and_then(|page| page.rows.get(&old_at)).map_or(&[][..], |old| &old.data);
        let new = [old.get(..prefix)?, changed, &old[old.len().checked_sub(suffix)?..]].concat();
        let row = RowVersion::new(xid, header, &new)?;
        self.pages.entry(key).or_default().rows.insert(new_at, row);
        Some(())
    }

    pub fn highest_committed(&self) -> Result<Epoch, InstanceError> {
        let mut rows: Vec<&RowVersion> = self.pages.values().flat_map(|page| page.rows.values()).collect();
        rows.sort_by_key(|row| std::cmp::Reverse(row.epoch()));
        for row in rows {
            if row.is_known_committed
                || self.is_committed(row.xid).map_err(InstanceError::file("reading", &self.commit_log))?
            {
                return Ok(row.epoch());
            }
        }
        Err(unexpected("no committed epoch row"))
    }

    fn is_committed(&self, xid: u32) -> io::Result<bool> {
        /// 32 pages, at two bits a transaction.
        const XIDS_PER_FILE: u32 = 1 << 20;
        const COMMITTED: u8 = 1;
        if self.commits.get(&(xid / 64)).is_some_and(|word| word >> (xid % 64) & 1 == 1) {
            return Ok(true);
        }
        let mut byte = [0];
        let file = no_links::open(&self.commit_log.join(format!("{:04X}", xid / XIDS_PER_FILE)));
        match file.and_then(|file| file.read_exact_at(&mut byte, (xid % XIDS_PER_FILE / 4).into())) {
            Ok(()) => Ok(byte[0] >> (xid % 4 * 2) & 3 == COMMITTED),
            // No checkpoint has written that page yet.
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => Ok(false),
            Err(e) => Err(e),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    const HEAP: u8 = 10;
    const XACT: u8 = 1;

    fn replay(rows: &mut EpochRows, manager: u8, xid: u32, body: &[u8]) -> Result<(), InstanceError> {
        let mut header = [0; 24];
        header[4..8].copy_from_slice(&xid.to_ne_bytes());
        (header[16], header[17]) = (if manager == HEAP { 0x20 } else { 0 }, manager);
        rows.replay(&WalRecord::new(&header, body), Lsn(1))
    }

    /// The body of an update that puts the row of this term at line pointer `at`.
    fn update(term: u64, at: u8) -> Vec<u8> {
        let mut body = vec![0, 0x20, 54, 0];
        body.extend([1663, DATABASE_OID, 16385, 0].into_iter().flat_map(u32::to_ne_bytes));
        body.extend([255, 14, 5, 0, 0, 0, 24, 0]);
        body.extend([1, 0, term, 0, 0, 0].into_iter().flat_map(u64::to_ne_bytes));
        body.extend([0; 12].into_iter().chain([at, 0]));
        body
    }

    #[test]
    fn the_highest_committed_version_counts() {
        let mut random = StdRng::seed_from_u64(1);
        let (mut rows, mut expected) = (EpochRows::default(), None);
        for term in 1..=200 {
            let xid = random.random();
            replay(&mut rows, HEAP, xid, &update(term.into(), term)).unwrap();
            if random.random() {
                replay(&mut rows, XACT, xid, &[]).unwrap();
                expected = Some(Epoch::new(0, term.into(), 0));
            }
            assert_eq!(rows.highest_committed().ok(), expected);
        }
    }

    #[test]
    fn damaged_records_and_pages_never_panic() {
        let mut random = StdRng::seed_from_u64(2);
        let (mut rows, mut refused) = (EpochRows::default(), 0);
        let mut page = vec![0; PAGE_BYTES as usize];
        page[16..18].copy_from_slice(&8192u16.to_ne_bytes());
        page[12] = 64;
        for _ in 0..20_000 {
            let mut body = update(1, 1);
            for _ in 0..random.random_range(1..4) {
                let at = random.random_range(0..body.len());
                body[at] = random.random();
            }
            refused += u32::from(replay(&mut rows, HEAP, 7, &body).is_err());
            random.fill(&mut page[24..64]);
            assert!(HeapPage::parse(&page).is_none());
        }
        assert!((1..20_000).contains(&refused), "{refused}");
    }
}
