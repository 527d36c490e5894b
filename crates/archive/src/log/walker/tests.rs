//! The shapes of log that a real server rarely writes. The tests with PostgreSQL show that it writes this format.

use super::*;
use crate::samples::{config, second, segments};
use proptest::prelude::*;

const SEGMENT: u64 = 1 << 20;

fn facts() -> BranchFacts {
    BranchFacts { major: 15, system: 7, segments: segments() }
}

/// Begins at the second segment.
#[derive(Default)]
struct MadeLog {
    bytes: Vec<u8>,
    records: Vec<WalkedRecord>,
    last_start: u64,
    overwrites: bool,
}

impl MadeLog {
    fn end(&self) -> Lsn {
        Lsn(SEGMENT + self.bytes.len() as u64)
    }

    fn begin_page(&mut self, remaining: usize) {
        let page = self.end();
        if page.0.is_multiple_of(PAGE_BYTES) {
            let flags = u16::from(remaining > 0)
                + if std::mem::take(&mut self.overwrites) { PAGE_OVERWRITES } else { 0 };
            let [address, remaining, system] = [page.0, remaining as u64, 7].map(u64::to_le_bytes);
            self.bytes.extend(
                [&[0, 0][..], &flags.to_le_bytes(), &[1, 0, 0, 0], &address, &remaining, &system].concat(),
            );
            self.bytes.resize((segments().skip_header(page).0 - SEGMENT) as usize, 0);
        }
    }

    fn push(&mut self, kind: RecordKind, payload: usize) {
        let (tag, mut body) = match kind {
            RecordKind::Commit(at) => (
                [0x80, 1],
                [&[253, 1, 0, 255, 8][..], &(at.timestamp_micros() - YEAR_2000_US).to_le_bytes()].concat(),
            ),
            RecordKind::Switch => ([0x40, 0], Vec::new()),
            _ => ([0, 10], Vec::new()),
        };
        body.resize(body.len() + payload, 0xAB);
        let length = (HEADER_BYTES + body.len()) as u32;
        let header =
            [&length.to_le_bytes()[..], &[0; 4], &self.last_start.to_le_bytes(), &tag, &[0; 2]].concat();
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&body), &header);
        let record = [&header[..], &checksum.to_le_bytes(), &body].concat();
        self.begin_page(0);
        self.last_start = self.end().0;
        for (index, byte) in record.iter().enumerate() {
            self.begin_page(record.len() - index);
            self.bytes.push(*byte);
        }
        let end =
            if kind == RecordKind::Switch { segments().round_up(self.end()) } else { wal::align(self.end()) };
        self.bytes.resize((end.0 - SEGMENT) as usize, 0);
        self.records.push(WalkedRecord {
            before: self.records.last().map_or(Lsn(SEGMENT), |last| last.end),
            end,
            kind,
        });
    }

    /// Also returns how far the log is whole.
    fn walk(&self, from: u64, to: u64, chunk: usize) -> ArchiveResult<(Vec<WalkedRecord>, Lsn)> {
        let (mut walker, mut found) = (RecordWalker::new(facts(), Lsn(from)), Vec::new());
        for part in self.bytes[(from - SEGMENT) as usize..(to - SEGMENT) as usize].chunks(chunk) {
            walker.feed(part, |record| found.push(record))?;
        }
        Ok((found, walker.whole_until()))
    }
}

#[test]
fn a_walk_can_begin_inside_a_switch() {
    let mut log = MadeLog::default();
    // It ends 8 bytes before its segment does.
    log.push(RecordKind::Other, SEGMENT as usize - 40 - 127 * 24 - 24 - 8);
    log.push(RecordKind::Switch, 0);
    log.push(RecordKind::Commit(second(1)), 0);
    assert_eq!(log.records[1].end, Lsn(3 * SEGMENT));
    assert_eq!(log.walk(2 * SEGMENT, log.end().0, 999).unwrap(), (log.records[2..].to_vec(), log.end()));
}

#[test]
fn a_record_that_was_given_up_in_a_crash_is_passed() {
    let mut log = MadeLog::default();
    log.push(RecordKind::Other, 9);
    let last_start = log.last_start;
    log.push(RecordKind::Commit(second(1)), 20_000);
    log.bytes.truncate(2 * PAGE_BYTES as usize);
    log.records.pop();
    (log.last_start, log.overwrites) = (last_start, true);
    log.push(RecordKind::Other, 9);
    assert_eq!(log.walk(SEGMENT, log.end().0, 999).unwrap().0, log.records);
}

fn any_log() -> impl Strategy<Value = MadeLog> {
    let record = prop_oneof![
        9 => (0..99usize).prop_map(|payload| (RecordKind::Commit(second(payload as i64)), payload)),
        9 => (0..9000usize).prop_map(|payload| (RecordKind::Other, payload)),
        1 => Just((RecordKind::Other, 600_000)),
        1 => Just((RecordKind::Switch, 0)),
    ];
    prop::collection::vec(record, 1..20).prop_map(|records| {
        let mut log = MadeLog::default();
        records.into_iter().for_each(|(kind, payload)| log.push(kind, payload));
        log
    })
}

impl std::fmt::Debug for MadeLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.records.fmt(f)
    }
}

proptest! {
    #![proptest_config(config())]
    #[test]
    fn any_stretch_in_any_chunks_gives_its_whole_records(
        log in any_log(), to in any::<prop::sample::Index>(), from in any::<prop::sample::Index>(), chunk in 3..20_000usize,
    ) {
        let to = SEGMENT + 1 + to.index(log.bytes.len()) as u64;
        let from = SEGMENT * (1 + from.index((to / SEGMENT) as usize) as u64);
        let (mut found, whole_until) = log.walk(from, to, chunk).unwrap();
        found.retain(|record| record.end.0 <= to);
        let whole = || log.records.iter().copied().filter(|record| record.end.0 <= to);
        prop_assert_eq!(found, Vec::from_iter(whole().filter(|record| record.before.0 >= from)));
        prop_assert_eq!(whole_until, whole().map(|record| record.end).fold(Lsn(from), Lsn::max));
    }

    #[test]
    fn an_altered_byte_invents_no_record(mut log in any_log(), at in 0..20_000usize, flip in 1..=255u8) {
        let at = at % log.bytes.len();
        log.bytes[at] ^= flip;
        if let Ok((found, _)) = log.walk(SEGMENT, log.end().0, 4096) {
            prop_assert!(found.iter().all(|record| log.records.contains(record)));
        }
    }
}
