//! What a base backup consists of, as lines that a shell can read:
//!
//! ```text
//! directory PATH
//! file BYTES PATH
//! pack NAME BYTES
//! block OFFSET_IN_THE_PACK BYTES OFFSET_IN_THE_FILE SHA256 PATH
//! ```

use super::files::is_plain;
use crate::branch::Branch;
use crate::error::{ArchiveError, ArchiveResult, blocking};
use crate::names::{BaseId, ObjectName};
use std::collections::{BTreeMap, HashMap};
use uuid::Uuid;

/// With 1 % of the pages changed at random, 15 % of these are.
pub const BLOCK_BYTES: usize = 128 << 10;
/// About 200 MB of manifest.
const MAX_BLOCKS: u64 = 1 << 21;
const LARGEST_BLOCK_BYTES: u64 = 16 << 20;
/// Blocks begin at multiples of it, so that any `dd` can copy them.
pub const PACK_UNIT_BYTES: usize = 8192;

pub type BlockHash = [u8; 32];

/// SHA-256. Unlike the crate `sha2`, this library has vector code for processors without SHA instructions.
pub fn block_hash(block: &[u8]) -> BlockHash {
    let mut hash = BlockHash::default();
    hash.copy_from_slice(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, block).as_ref());
    hash
}

/// A large database has larger blocks, so that its manifest stays small.
pub(super) fn block_bytes(database_bytes: u64) -> usize {
    database_bytes.div_ceil(MAX_BLOCKS).next_power_of_two().clamp(BLOCK_BYTES as u64, LARGEST_BLOCK_BYTES)
        as usize
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockUse {
    pub hash: BlockHash,
    /// In the pack.
    pub at: u32,
    pub length: u32,
    /// An index of [`BaseManifest::files`].
    pub file: usize,
    pub offset: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PackUse {
    /// Of the whole pack, before compression.
    pub bytes: u32,
    pub blocks: Vec<BlockUse>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BaseManifest {
    /// Each follows its parent.
    pub directories: Vec<String>,
    pub files: Vec<(String, u64)>,
    pub packs: BTreeMap<Uuid, PackUse>,
}

impl BaseManifest {
    pub async fn load(branch: &Branch, base: BaseId) -> ArchiveResult<BaseManifest> {
        let name = ObjectName::Base(base);
        let text = branch.get(&name).await?;
        let parsed = blocking(move || BaseManifest::parse(std::str::from_utf8(&text).ok()?)).await;
        parsed.ok_or_else(|| ArchiveError::damaged(&branch.path(&name), "it is not a complete manifest"))
    }

    /// Of the restored files.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|(_, bytes)| bytes).sum()
    }

    pub(super) fn text(&self) -> String {
        let mut text = String::from_iter(self.directories.iter().map(|path| format!("directory {path}\n")));
        text.extend(self.files.iter().map(|(path, bytes)| format!("file {bytes} {path}\n")));
        for (id, pack) in &self.packs {
            text += &format!("pack {id} {}\n", pack.bytes);
            text.extend(pack.blocks.iter().map(|BlockUse { hash, at, length, file, offset }| {
                format!("block {at} {length} {offset} {} {}\n", hex::encode(hash), self.files[*file].0)
            }));
        }
        text
    }

    /// Whoever can write to the store can write this, so paths stay inside the data directory, and blocks in their files.
    fn parse(text: &str) -> Option<BaseManifest> {
        let (mut manifest, mut indices, mut pack) = (BaseManifest::default(), HashMap::new(), None);
        let inside = |path: &str| path.split('/').all(is_plain).then(|| path.to_owned());
        let mut missing_bytes: Vec<u64> = Vec::new();
        for line in text.lines() {
            match *Vec::from_iter(line.split(' ')).as_slice() {
                ["directory", path] => manifest.directories.push(inside(path)?),
                ["file", bytes, path] if indices.insert(path, manifest.files.len()).is_none() => {
                    let bytes = bytes.parse().ok()?;
                    manifest.files.push((inside(path)?, bytes));
                    missing_bytes.push(bytes);
                }
                ["pack", id, bytes] => {
                    let used = PackUse { bytes: bytes.parse().ok()?, blocks: Vec::new() };
                    manifest.packs.insert(*pack.insert(id.parse().ok()?), used).is_none().then_some(())?;
                }
                ["block", at, length, offset, hash, path] => {
                    let block = BlockUse {
                        hash: hex::decode(hash).ok()?.try_into().ok()?,
                        at: at.parse().ok()?,
                        length: length.parse().ok()?,
                        file: *indices.get(path)?,
                        offset: offset.parse().ok()?,
                    };
                    let length = u64::from(block.length);
                    (block.offset.checked_add(length)? <= manifest.files[block.file].1).then_some(())?;
                    missing_bytes[block.file] = missing_bytes[block.file].checked_sub(length)?;
                    manifest.packs.get_mut(&pack?)?.blocks.push(block);
                }
                _ => return None,
            }
        }
        missing_bytes.iter().all(|bytes| *bytes == 0).then_some(manifest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn sample() -> BaseManifest {
        let block = |offset, length| BlockUse { hash: [7; 32], at: 8192, length, file: 1, offset };
        BaseManifest {
            directories: vec!["base".to_owned()],
            files: vec![("empty".to_owned(), 0), ("base/1".to_owned(), 131_075)],
            packs: [(
                Uuid::max(),
                PackUse { bytes: 1 << 20, blocks: vec![block(0, 131_072), block(131_072, 3)] },
            )]
            .into(),
        }
    }

    #[test]
    fn the_manifest_of_many_terabytes_is_within_the_limit_of_an_object() {
        let line = format!(
            "block 16777216 16777216 1073741824 {} base/16384/4294967295.999\n",
            hex::encode([0; 32])
        );
        for bytes in (20..46).flat_map(|bits| [1u64 << bits, (1 << bits) + 1]) {
            let text = bytes.div_ceil(block_bytes(bytes) as u64) as usize * line.len();
            assert!(text < crate::codec::CONTENT_LIMIT_BYTES / 3, "{bytes}");
        }
        assert_eq!([0, 256 << 30, 1 << 40].map(block_bytes), [128 << 10, 128 << 10, 512 << 10]);
    }

    #[test]
    fn a_manifest_is_read_back_only_whole_and_inside_its_directory() {
        let text = sample().text();
        assert_eq!(BaseManifest::parse(&text), Some(sample()));
        assert_eq!(BaseManifest::parse(text.trim_end().rsplit_once('\n').unwrap().0), None);
        for outside in ["../1", "/etc/1", "base//1"] {
            assert_eq!(BaseManifest::parse(&text.replace("base/1", outside)), None, "{outside}");
        }
    }

    proptest! {
        #![proptest_config(crate::samples::config())]
        #[test]
        fn an_altered_manifest_is_refused_or_sound(at in any::<prop::sample::Index>(), with in "[0-9a-f ./\nä-]{0,22}") {
            let mut text = sample().text();
            let at = at.index(text.len());
            text.replace_range(at..=at, &with);
            if let Some(manifest) = BaseManifest::parse(&text) {
                prop_assert_eq!(BaseManifest::parse(&manifest.text()), Some(manifest));
            }
        }
    }

    #[test]
    fn recorded_manifest() {
        quorate_recorded::records!("manifest").fixed("manifest", sample().text()).check();
    }
}
