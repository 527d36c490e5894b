//! Checks a page of a relation against the checksum that PostgreSQL has stored in it. Pure.

use quorate_model::Lsn;

pub const PAGE_BYTES: usize = 8192;

/// The page is read as 32 interleaved streams of words. These are their starting values, which are part of the format.
const SEEDS: [u32; 32] = [
    0x5B1F36E9, 0xB8525960, 0x02AB50AA, 0x1DE66D2A, 0x79FF467A, 0x9BB9F8A3, 0x217E7CD2, 0x83E13D2C,
    0xF8D4474F, 0xE39EB970, 0x42C6AE16, 0x993216FA, 0x7B093B5D, 0x98DAFF3C, 0xF718902A, 0x0B1C9CDB,
    0xE58F764B, 0x187636BC, 0x5D7B3BB1, 0xE73DE7DE, 0x92BEC979, 0xCCA6C0B2, 0x304A0979, 0x85AA43D4,
    0x783125BB, 0x6CA8EAA2, 0xE407EAC6, 0x4B5CFC3E, 0x9FBF8C76, 0x15CA20BE, 0xF2CA9FD3, 0x959BD756,
];
const ROW_BYTES: usize = 4 * SEEDS.len();

/// `number` counts from the start of the relation.
pub fn is_intact(page: &[u8; PAGE_BYTES], number: u32) -> bool {
    // A page that was never used has no checksum.
    if page[14..16] == [0, 0] {
        return page.iter().all(|byte| *byte == 0);
    }
    let rows = page.as_chunks::<ROW_BYTES>().0;
    let mut first = rows[0];
    first[8..10].fill(0);
    let mut streams = SEEDS;
    for row in [&first].into_iter().chain(&rows[1..]).chain([&[0; ROW_BYTES]; 2]) {
        for (stream, word) in streams.iter_mut().zip(row.as_chunks::<4>().0) {
            let mixed = *stream ^ u32::from_ne_bytes(*word);
            *stream = mixed.wrapping_mul(16_777_619) ^ (mixed >> 17);
        }
    }
    let folded = streams.iter().fold(number, |all, stream| all ^ stream);
    folded % 65_535 + 1 == u32::from(u16::from_ne_bytes([page[8], page[9]]))
}

/// The end of the last WAL record that changed the page. `None` if there is none: an index that is being built has
/// small numbers there.
pub fn lsn(page: &[u8; PAGE_BYTES]) -> Option<Lsn> {
    const LAST_FAKE: u64 = 1_000;
    let halves = page.as_chunks::<4>().0;
    let lsn = u64::from(u32::from_ne_bytes(halves[0])) << 32 | u64::from(u32::from_ne_bytes(halves[1]));
    (lsn > LAST_FAKE).then_some(Lsn(lsn))
}
