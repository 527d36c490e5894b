//! An object's content is one zstd frame with a checksum, and inside `age` if the database has keys. All of it blocks.

use crate::error::{ArchiveError, ArchiveResult};
use crate::keys::Keyring;

/// Of the largest segment.
pub const CONTENT_LIMIT_BYTES: usize = 1 << 30;
const LEVEL: i32 = 1;

pub fn encode(object: &str, plain: &[u8], keys: Option<&Keyring>) -> ArchiveResult<Vec<u8>> {
    if plain.len() > CONTENT_LIMIT_BYTES {
        return Err(ArchiveError::Source(format!("{object} would be larger than 1 GiB")));
    }
    let compress = || {
        let mut compressor = zstd::bulk::Compressor::new(LEVEL)?;
        compressor.include_checksum(true)?;
        compressor.compress(plain)
    };
    let packed = compress().map_err(|error| ArchiveError::damaged(object, error))?;
    match keys {
        Some(keys) => keys.encrypt(&packed),
        None => Ok(packed),
    }
}

pub fn decode(object: &str, stored: &[u8], keys: Option<&Keyring>) -> ArchiveResult<Vec<u8>> {
    let opened = keys.map(|keys| keys.decrypt(object, stored)).transpose()?;
    let packed = opened.as_deref().unwrap_or(stored);
    let size = zstd::zstd_safe::get_frame_content_size(packed).ok().flatten();
    let size = size.filter(|size| *size <= CONTENT_LIMIT_BYTES as u64);
    let size = size.ok_or_else(|| ArchiveError::damaged(object, "it does not begin as a zstd frame does"))?;
    zstd::bulk::decompress(packed, size as usize).map_err(|error| ArchiveError::damaged(object, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_altered_or_cut_object_gives_other_content() {
        let (plain, keys) = ("a row, ".repeat(99).into_bytes(), Keyring::generate());
        for keys in [None, Some(&keys)] {
            let stored = encode("x", &plain, keys).unwrap();
            assert_eq!(decode("x", &stored, keys).unwrap(), plain);
            for at in 0..stored.len() {
                let mut altered = stored.clone();
                altered[at] ^= 1;
                assert!(decode("x", &altered, keys).ok().is_none_or(|found| found == plain), "byte {at}");
                assert!(decode("x", &stored[..at], keys).is_err(), "cut at {at}");
            }
        }
    }

    #[test]
    fn a_rotated_keyring_opens_old_objects_but_not_the_other_way_round() {
        let old = Keyring::generate();
        let new = old.rotated();
        assert!(decode("x", &encode("x", b"row", Some(&old)).unwrap(), Some(&new)).is_ok());
        let refused = decode("x", &encode("x", b"row", Some(&new)).unwrap(), Some(&old));
        assert!(matches!(refused, Err(ArchiveError::NoKey(_))));
    }
}
