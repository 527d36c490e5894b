//! Decodes one WAL record (`src/include/access/xlogrecord.h`, the same from 15 to 18). Pure.
//!
//! ```text
//! header (24) | block headers | main data header | for each block: page image, data | main data
//! ```

use crate::wal::PAGE_BYTES;
use bytes::Buf;
use quorate_model::Timeline;

pub const HEADER_BYTES: usize = 24;
/// The checksum is the header's last field. It covers the body first, then the fields before it.
pub const CHECKSUM_AT: usize = 20;

const RM_XLOG: u8 = 0;
const RM_XACT: u8 = 1;
const RM_HEAP: u8 = 10;

pub struct WalRecord<'a> {
    pub xid: u32,
    /// Where the record before this one starts.
    pub previous: u64,
    pub checksum: u32,
    /// The kind of record, within its resource manager.
    pub info: u8,
    pub manager: u8,
    /// Everything behind the header. Empty for a record too long to be kept.
    body: &'a [u8],
}

/// A page of a relation that a record changes.
#[derive(Default)]
pub struct BlockChange<'a> {
    pub database: u32,
    pub file: u32,
    pub number: u32,
    pub is_main_fork: bool,
    pub data: &'a [u8],
    image: &'a [u8],
    hole_at: usize,
    is_compressed: bool,
}

impl BlockChange<'_> {
    pub fn has_image(&self) -> bool {
        !self.image.is_empty()
    }

    /// The page after the change. `None` for a compressed image.
    pub fn page(&self) -> Option<Vec<u8>> {
        let (head, tail) = self.image.split_at_checked(self.hole_at).filter(|_| !self.is_compressed)?;
        let hole = vec![0; (PAGE_BYTES as usize).checked_sub(self.image.len())?];
        Some([head, &hole, tail].concat())
    }
}

impl<'a> WalRecord<'a> {
    pub fn new(header: &[u8; HEADER_BYTES], body: &'a [u8]) -> WalRecord<'a> {
        WalRecord {
            xid: (&header[4..]).get_u32_ne(),
            previous: (&header[8..]).get_u64_ne(),
            info: header[16] & 0xF0,
            manager: header[17],
            checksum: (&header[CHECKSUM_AT..]).get_u32_ne(),
            body,
        }
    }

    /// The rest of the segment is unused.
    pub fn is_segment_switch(&self) -> bool {
        self.manager == RM_XLOG && self.info == 0x40
    }

    /// At a shutdown, or online.
    pub fn is_checkpoint(&self) -> bool {
        self.manager == RM_XLOG && matches!(self.info, 0x00 | 0x10)
    }

    /// Images of whole pages that were written without the buffer cache, as by `VACUUM FULL`.
    pub fn is_new_page(&self) -> bool {
        self.manager == RM_XLOG && self.info == 0xB0
    }

    pub fn is_commit(&self) -> bool {
        self.manager == RM_XACT && self.info & 0x70 == 0
    }

    /// An ordinary or a heap-only update.
    pub fn is_heap_update(&self) -> bool {
        self.manager == RM_HEAP && matches!(self.info & 0x70, 0x20 | 0x40)
    }

    /// The timeline named by a shutdown checkpoint or an end-of-recovery record. No other record changes it.
    pub fn timeline(&self) -> Option<Timeline> {
        if self.manager != RM_XLOG || !matches!(self.info, 0x00 | 0x90) {
            return None;
        }
        self.decode()?.1.get(8..)?.try_get_u32_ne().ok().map(Timeline)
    }

    /// The changed blocks and the main data. `None` if the body is malformed.
    pub fn decode(&self) -> Option<(Vec<BlockChange<'a>>, &'a [u8])> {
        let mut rest = self.body;
        let mut headers: Vec<(BlockChange<'a>, [usize; 2])> = Vec::new();
        let mut payload = 0;
        while rest.len() > payload {
            match rest.try_get_u8().ok()? {
                255 => payload += usize::from(rest.try_get_u8().ok()?),
                254 => payload += rest.try_get_u32_ne().ok()? as usize,
                // The replication origin and the top-level transaction id.
                253 => rest = rest.get(2..)?,
                252 => rest = rest.get(4..)?,
                0..=32 => {
                    let (block, lengths) = block_header(&mut rest, headers.last().map(|(block, _)| block))?;
                    payload += lengths[0] + lengths[1];
                    headers.push((block, lengths));
                }
                _ => return None,
            }
        }
        if rest.len() != payload {
            return None;
        }
        let blocks = headers.into_iter().map(|(block, [image, data])| {
            Some(BlockChange { image: rest.split_off(..image)?, data: rest.split_off(..data)?, ..block })
        });
        Some((blocks.collect::<Option<_>>()?, rest))
    }
}

/// Reads one block header. Also returns the lengths of the block's image and data.
fn block_header<'a>(
    rest: &mut &[u8],
    before: Option<&BlockChange<'_>>,
) -> Option<(BlockChange<'a>, [usize; 2])> {
    const HAS_IMAGE: u8 = 0x10;
    const SAME_RELATION: u8 = 0x80;
    const IMAGE_HAS_HOLE: u8 = 0x01;
    const IMAGE_COMPRESSED: u8 = 0x1C;
    let flags = rest.try_get_u8().ok()?;
    let mut block = BlockChange { is_main_fork: flags & 0x0F == 0, ..BlockChange::default() };
    let mut lengths = [0, rest.try_get_u16_ne().ok()?.into()];
    if flags & HAS_IMAGE != 0 {
        lengths[0] = rest.try_get_u16_ne().ok()?.into();
        block.hole_at = rest.try_get_u16_ne().ok()?.into();
        let info = rest.try_get_u8().ok()?;
        block.is_compressed = info & IMAGE_COMPRESSED != 0;
        if block.is_compressed && info & IMAGE_HAS_HOLE != 0 {
            rest.try_get_u16_ne().ok()?;
        }
    }
    (block.database, block.file) = if flags & SAME_RELATION != 0 {
        (before?.database, before?.file)
    } else {
        let _tablespace = rest.try_get_u32_ne().ok()?;
        (rest.try_get_u32_ne().ok()?, rest.try_get_u32_ne().ok()?)
    };
    block.number = rest.try_get_u32_ne().ok()?;
    Some((block, lengths))
}
