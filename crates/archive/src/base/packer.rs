//! Sorts the blocks of a backup into those that the store has and those that go into new packs. Blocks while the store is behind.

use super::manifest::{BLOCK_BYTES, BaseManifest, BlockHash, BlockUse, PACK_UNIT_BYTES, PackUse, block_hash};
use crate::error::{ArchiveError, ArchiveResult};
use std::collections::{BTreeMap, HashMap};
use tokio::sync::mpsc;
use uuid::Uuid;

const PACK_BYTES: usize = 16 << 20;

pub struct FullPack {
    pub id: Uuid,
    pub bytes: Vec<u8>,
    pub contents: PackUse,
}

pub struct Packer {
    manifest: BaseManifest,
    /// The pack of each block, and its offset there.
    known: HashMap<BlockHash, (Uuid, u32)>,
    sizes: HashMap<Uuid, u32>,
    open: FullPack,
    full: mpsc::Sender<FullPack>,
}

impl Packer {
    pub fn new<'a>(
        stored: impl IntoIterator<Item = (&'a Uuid, &'a PackUse)>,
        full: mpsc::Sender<FullPack>,
    ) -> Packer {
        let (mut known, mut sizes) = (HashMap::new(), HashMap::new());
        for (id, pack) in stored {
            let used = BTreeMap::from_iter(pack.blocks.iter().map(|block| (block.at, block.length)));
            // A restore fetches whole packs, so one that is mostly outdated is given up.
            if 2 * used.values().map(|length| u64::from(*length)).sum::<u64>() >= u64::from(pack.bytes) {
                known.extend(pack.blocks.iter().map(|block| (block.hash, (*id, block.at))));
                sizes.insert(*id, pack.bytes);
            }
        }
        Packer { manifest: BaseManifest::default(), known, sizes, open: empty_pack(), full }
    }

    pub fn add_directory(&mut self, path: String) {
        self.manifest.directories.push(path);
    }

    pub fn begin_file(&mut self, path: &str) {
        self.manifest.files.push((path.to_owned(), 0));
    }

    pub fn add_file(&mut self, path: &str, bytes: &[u8]) -> ArchiveResult<()> {
        self.begin_file(path);
        bytes.chunks(BLOCK_BYTES).try_for_each(|block| self.add_block(block))
    }

    /// Appends to the file that was begun last. Only a file's last block is short.
    pub fn add_block(&mut self, bytes: &[u8]) -> ArchiveResult<()> {
        quorate_clock::background::pace();
        if self.full.is_closed() {
            return Err(given_up());
        }
        let Some(file) = self.manifest.files.len().checked_sub(1).filter(|_| !bytes.is_empty()) else {
            return Ok(());
        };
        let hash = block_hash(bytes);
        let (pack, at) = *self.known.entry(hash).or_insert_with(|| {
            let at = self.open.bytes.len();
            self.open.bytes.extend_from_slice(bytes);
            self.open.bytes.resize(self.open.bytes.len().next_multiple_of(PACK_UNIT_BYTES), 0);
            (self.open.id, at as u32)
        });
        let size = &mut self.manifest.files[file].1;
        let block = BlockUse { hash, at, length: bytes.len() as u32, file, offset: *size };
        *size += bytes.len() as u64;
        self.manifest.packs.entry(pack).or_default().blocks.push(block);
        if self.open.bytes.len() >= PACK_BYTES { self.send() } else { Ok(()) }
    }

    fn send(&mut self) -> ArchiveResult<()> {
        let mut pack = std::mem::replace(&mut self.open, empty_pack());
        let blocks = self.manifest.packs.get(&pack.id).map(|used| used.blocks.clone()).unwrap_or_default();
        pack.contents = PackUse { bytes: pack.bytes.len() as u32, blocks };
        self.sizes.insert(pack.id, pack.bytes.len() as u32);
        self.full.blocking_send(pack).map_err(|_| given_up())
    }

    pub fn finish(mut self) -> ArchiveResult<BaseManifest> {
        if !self.open.bytes.is_empty() {
            self.send()?;
        }
        self.manifest.packs.iter_mut().for_each(|(id, pack)| pack.bytes = self.sizes[id]);
        Ok(self.manifest)
    }
}

/// Not named by its content: retention may be deleting an old pack of the same.
fn empty_pack() -> FullPack {
    FullPack {
        id: Uuid::new_v4(),
        bytes: Vec::with_capacity(PACK_BYTES + BLOCK_BYTES),
        contents: PackUse::default(),
    }
}

fn given_up() -> ArchiveError {
    ArchiveError::Source("the backup was given up".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a block. Also returns how many were sent.
    fn pack(former: Option<&BaseManifest>, letters: &str) -> (BaseManifest, usize) {
        let (full, mut sent) = mpsc::channel(1);
        let mut packer = Packer::new(former.into_iter().flat_map(|former| &former.packs), full);
        packer
            .add_file("f", &Vec::from_iter(letters.bytes().flat_map(|letter| vec![letter; BLOCK_BYTES])))
            .unwrap();
        (packer.finish().unwrap(), sent.try_recv().map_or(0, |pack| pack.bytes.len() / BLOCK_BYTES))
    }

    #[test]
    fn known_blocks_are_shared_until_their_pack_is_mostly_outdated() {
        let (first, sent) = pack(None, "abcda");
        assert_eq!((sent, pack(Some(&first), "dcba").1), (4, 0));
        let (second, sent) = pack(Some(&first), "aaaxyz");
        assert_eq!((sent, second.packs.len()), (3, 2));
        let (third, sent) = pack(Some(&second), "aaaxyz");
        assert!(sent == 1 && first.packs.keys().all(|pack| !third.packs.contains_key(pack)));
    }
}
