//! A file of the history is a series of blocks. Each has a header of little-endian 64-bit words, and a body:
//!
//! | Word | Contents |
//! |---|---|
//! | 0 | The format's mark |
//! | 1 to 10 | The block's [`WaitSeconds`], so that a ranking need not read its body |
//! | 11 | The body's length |
//! | 12 | The CRC-32C of the body in the upper half, and that of the words before in the lower |
//!
//! The body is an [`HourRecord`] in postcard, compressed with zstd. Appends are not flushed, so a crash may cut a file short.

use crate::record::HourRecord;
use crate::sample::WaitSeconds;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

const MARK: u64 = u64::from_le_bytes(*b"QHIST\0\0\x01");
const HEADER_BYTES: usize = 13 * 8;
/// The length of a file whose blocks were deleted for the size limit. It has only a hole, and takes no space.
pub(super) const DELETED_BYTES: u64 = 1;
const MAX_BODY_BYTES: u64 = 64 << 20;

/// What a file's intact blocks hold.
pub(super) struct FileContents<T> {
    pub blocks: Vec<T>,
    /// The file is damaged, or was emptied for the size limit.
    pub is_lost: bool,
}

struct BlockHeader {
    waits: WaitSeconds,
    body_bytes: u64,
    body_crc: u32,
}

pub(super) fn encode<T: HourRecord>(record: &T) -> io::Result<Vec<u8>> {
    let plain = postcard::to_vec(record).map_err(io::Error::other)?;
    let body = zstd::bulk::compress(&plain, zstd::DEFAULT_COMPRESSION_LEVEL)?;
    let words = [MARK].into_iter().chain(record.waits().0).chain([body.len() as u64]);
    let mut block = Vec::from_iter(words.flat_map(u64::to_le_bytes));
    block.extend(crc32c::crc32c(&block).to_le_bytes());
    block.extend(crc32c::crc32c(&body).to_le_bytes());
    block.extend(body);
    Ok(block)
}

fn decode_header(bytes: &[u8; HEADER_BYTES]) -> Option<BlockHeader> {
    let words = Vec::from_iter(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes));
    let [MARK, ref waits @ .., body_bytes, crcs] = words[..] else { return None };
    let is_intact = crcs as u32 == crc32c::crc32c(&bytes[..HEADER_BYTES - 8]) && body_bytes <= MAX_BODY_BYTES;
    let waits = WaitSeconds(waits.try_into().ok()?);
    is_intact.then_some(BlockHeader { waits, body_bytes, body_crc: (crcs >> 32) as u32 })
}

/// Calls `read` with each header and the offset of its body, until one fails. A file that is missing has no blocks.
fn walk<T>(path: &Path, mut read: impl FnMut(&File, BlockHeader, u64) -> Option<T>) -> FileContents<T> {
    let mut blocks = Vec::new();
    let (file, length) = match File::open(path).and_then(|file| file.metadata().map(|of| (file, of.len()))) {
        Ok(opened) => opened,
        Err(error) => return FileContents { blocks, is_lost: error.kind() != io::ErrorKind::NotFound },
    };
    let mut at = 0;
    let mut bytes = [0; HEADER_BYTES];
    while file.read_exact_at(&mut bytes, at).is_ok() {
        let Some(header) = decode_header(&bytes) else { return FileContents { blocks, is_lost: true } };
        let body_at = at + HEADER_BYTES as u64;
        at = body_at + header.body_bytes;
        if at > length {
            break;
        }
        let Some(block) = read(&file, header, body_at) else { return FileContents { blocks, is_lost: true } };
        blocks.push(block);
    }
    FileContents { is_lost: blocks.is_empty(), blocks }
}

pub(super) fn read<T: HourRecord>(path: &Path) -> FileContents<T> {
    let mut decompressor = zstd::bulk::Decompressor::default();
    walk(path, |file, header, at| {
        let mut body = vec![0; header.body_bytes as usize];
        file.read_exact_at(&mut body, at).ok().filter(|()| crc32c::crc32c(&body) == header.body_crc)?;
        let plain_bytes = zstd::zstd_safe::get_frame_content_size(&body).ok()??.min(MAX_BODY_BYTES);
        postcard::from_bytes(&decompressor.decompress(&body, plain_bytes as usize).ok()?).ok()
    })
}

pub(super) fn read_waits(path: &Path) -> FileContents<WaitSeconds> {
    walk(path, |_, header, _| Some(header.waits))
}

/// A failed write leaves no part of the block, because that would hide the later ones.
pub(super) fn append<T: HourRecord>(path: &Path, record: &T) -> io::Result<()> {
    let block = encode(record)?;
    let mut file = OpenOptions::new().create(true).append(true).open(path)?;
    let length = file.metadata()?.len();
    if length == DELETED_BYTES {
        return Ok(());
    }
    file.write_all(&block).inspect_err(|_| drop(file.set_len(length)))
}

/// Leaves a file that tells readers that this hour is missing, not quiet.
pub(super) fn delete_blocks(path: &Path) -> io::Result<()> {
    fs::remove_file(path)?;
    File::create(path)?.set_len(DELETED_BYTES)
}

/// Makes one block of a file's blocks, which drops an end that was cut short. A damaged file stays as it is.
pub(super) fn compact<T: HourRecord>(path: &Path) -> io::Result<()> {
    let lengths = walk(path, |_, header, at| Some(at + header.body_bytes));
    if lengths.is_lost || lengths.blocks == [fs::metadata(path)?.len()] {
        return Ok(());
    }
    let contents = read::<T>(path);
    if contents.is_lost {
        return Ok(());
    }
    let new = path.with_extension("new");
    let block = encode(&T::merged(contents.blocks))?;
    let written = File::create(&new).and_then(|mut file| {
        file.write_all(&block)?;
        // A power cut must not leave an empty file in the place of a whole hour.
        file.sync_data()?;
        fs::rename(&new, path)
    });
    written.inspect_err(|_| drop(fs::remove_file(&new)))
}
