//! Containers whose copies share memory until one of them changes. Every applied entry copies the map, because
//! readers keep the one that they have. Each is stored exactly like the container that it stands for.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

/// A value that rarely changes. A change copies all of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CopyOnWrite<T>(Arc<T>);

impl<T> CopyOnWrite<T> {
    /// Whether both are copies of one value. If not, they may still be equal.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl<T> Deref for CopyOnWrite<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Clone> DerefMut for CopyOnWrite<T> {
    fn deref_mut(&mut self) -> &mut T {
        Arc::make_mut(&mut self.0)
    }
}

impl<T> From<T> for CopyOnWrite<T> {
    fn from(value: T) -> Self {
        CopyOnWrite(Arc::new(value))
    }
}

impl<A, T: FromIterator<A>> FromIterator<A> for CopyOnWrite<T> {
    fn from_iter<I: IntoIterator<Item = A>>(items: I) -> Self {
        T::from_iter(items).into()
    }
}

impl<'a, K, V> IntoIterator for &'a CopyOnWrite<BTreeMap<K, V>> {
    type Item = (&'a K, &'a V);
    type IntoIter = std::collections::btree_map::Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

/// A chunk with more entries is split. Tests split early.
const CHUNK_ENTRIES: usize = if cfg!(test) { 4 } else { 256 };

/// Sorted, and never empty.
type Chunk<K, V> = CopyOnWrite<Vec<(K, V)>>;

/// An ordered map of many entries. A change copies one chunk of them, and the list of chunks.
#[derive(Clone)]
pub struct ChunkedMap<K, V> {
    chunks: CopyOnWrite<Vec<Chunk<K, V>>>,
    len: usize,
}

impl<K, V> ChunkedMap<K, V> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).map(|(key, value)| (key, value))
    }
}

impl<K: Ord + Clone, V: Clone> ChunkedMap<K, V> {
    /// The chunk to which a key belongs, and its place there.
    fn find(&self, key: &K) -> (usize, Result<usize, usize>) {
        let chunk = self.chunks.partition_point(|chunk| chunk[0].0 <= *key).saturating_sub(1);
        (chunk, self.chunks.get(chunk).map_or(Err(0), |chunk| chunk.binary_search_by(|(k, _)| k.cmp(key))))
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        let (chunk, place) = self.find(key);
        place.ok().map(|place| &self.chunks[chunk][place].1)
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (chunk, place) = self.find(key);
        place.ok().map(|place| &mut self.chunks[chunk][place].1)
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let (chunk, place) = match self.find(&key) {
            (chunk, Ok(place)) => return Some(std::mem::replace(&mut self.chunks[chunk][place].1, value)),
            (chunk, Err(place)) => (chunk, place),
        };
        if self.chunks.is_empty() {
            self.chunks.push(Vec::new().into());
        }
        let entries = &mut *self.chunks[chunk];
        entries.insert(place, (key, value));
        if entries.len() > CHUNK_ENTRIES {
            let upper = entries.split_off(CHUNK_ENTRIES / 2);
            entries.shrink_to_fit();
            self.chunks.insert(chunk + 1, upper.into());
        }
        self.len += 1;
        None
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let (chunk, Ok(place)) = self.find(key) else { return None };
        let (_, value) = self.chunks[chunk].remove(place);
        if self.chunks[chunk].is_empty() {
            self.chunks.remove(chunk);
        }
        self.len -= 1;
        Some(value)
    }

    /// The keys from `first` on.
    pub fn keys_from<'a>(&'a self, first: &K) -> impl Iterator<Item = &'a K> + Clone + use<'a, K, V> {
        let (chunk, Ok(place) | Err(place)) = self.find(first);
        self.chunks[chunk..].iter().flat_map(|chunk| chunk.iter()).skip(place).map(|(key, _)| key)
    }

    /// The keys that only one of the maps has, or whose values are not `same`, in order. Shared chunks are not read.
    pub fn differences(&self, other: &Self, same: impl Fn(&V, &V) -> bool) -> Vec<K> {
        let mut keys = Vec::new();
        if self.chunks.is_same(&other.chunks) {
            return keys;
        }
        let (mut ours, mut theirs) = (self.chunks.iter().peekable(), other.chunks.iter().peekable());
        let (mut left, mut right): (&[_], &[_]) = (&[], &[]);
        loop {
            if left.is_empty() && right.is_empty() {
                while ours.peek().zip(theirs.peek()).is_some_and(|(a, b)| a.is_same(b)) {
                    ours.next();
                    theirs.next();
                }
            }
            if left.is_empty() {
                left = ours.next().map_or(&[], |chunk| chunk.as_slice());
            }
            if right.is_empty() {
                right = theirs.next().map_or(&[], |chunk| chunk.as_slice());
            }
            match (left.first(), right.first()) {
                (Some((a, ours)), Some((b, theirs))) if a == b => {
                    keys.extend((!same(ours, theirs)).then(|| a.clone()));
                    (left, right) = (&left[1..], &right[1..]);
                }
                (Some((a, _)), b) if b.is_none_or(|(b, _)| a < b) => {
                    keys.push(a.clone());
                    left = &left[1..];
                }
                (_, Some((b, _))) => {
                    keys.push(b.clone());
                    right = &right[1..];
                }
                (_, None) => return keys,
            }
        }
    }
}

impl<K, V> Default for ChunkedMap<K, V> {
    fn default() -> Self {
        ChunkedMap { chunks: Vec::new().into(), len: 0 }
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for ChunkedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for ChunkedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for ChunkedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for ChunkedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = ChunkedMap::default();
        for (key, value) in entries {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Serialize, V: Serialize> Serialize for ChunkedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeMap;
        let mut map = serializer.serialize_map(Some(self.len))?;
        self.iter().try_for_each(|(key, value)| map.serialize_entry(key, value))?;
        map.end()
    }
}

impl<'de, K: Ord + Clone + Deserialize<'de>, V: Clone + Deserialize<'de>> Deserialize<'de>
    for ChunkedMap<K, V>
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(BTreeMap::deserialize(deserializer)?.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn it_behaves_and_is_stored_like_a_btree_map(
            changes in prop::collection::vec((0..60u8, prop::option::of(0..3u8)), 0..200),
            copied_at in 0..200usize,
        ) {
            let (mut map, mut plain) = (ChunkedMap::default(), BTreeMap::new());
            let mut earlier = (map.clone(), plain.clone());
            for (step, (key, value)) in changes.into_iter().enumerate() {
                if step == copied_at {
                    earlier = (map.clone(), plain.clone());
                }
                match value {
                    Some(value) => prop_assert_eq!(map.insert(key, value), plain.insert(key, value)),
                    None => prop_assert_eq!(map.remove(&key), plain.remove(&key)),
                }
                prop_assert!(map.keys_from(&key).eq(plain.range(key..).map(|(key, _)| key)));
            }
            prop_assert!((0..60).all(|key| map.get(&key) == plain.get(&key)));
            prop_assert!(earlier.0.iter().eq(&earlier.1), "a copy keeps its entries");
            let differing: Vec<u8> = (0..60).filter(|key| plain.get(key) != earlier.1.get(key)).collect();
            prop_assert_eq!(map.differences(&earlier.0, u8::eq), differing);
            let bytes = postcard::to_vec(&CopyOnWrite::from(map.clone())).unwrap();
            prop_assert_eq!(&bytes, &postcard::to_vec(&plain).unwrap());
            prop_assert_eq!(postcard::from_bytes::<ChunkedMap<u8, u8>>(&bytes).unwrap(), map);
        }
    }
}
