//! Lets equal values share one allocation, so that sessions hold less memory and compare them by address.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::{Arc, Weak};

/// Values with the same slot displace each other, which only costs the sharing.
const SLOTS: usize = 1024;

/// Keeps no value alive.
pub struct Interner<T>(Box<[Weak<T>]>);

impl<T> Default for Interner<T> {
    fn default() -> Self {
        Interner(std::iter::repeat_with(Weak::new).take(SLOTS).collect())
    }
}

impl<T: Eq + Hash> Interner<T> {
    /// Replaces `value` by an equal one that is in use, or remembers it.
    pub fn intern(&mut self, value: &mut Arc<T>) {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&**value);
        let slot = &mut self.0[hash as usize % SLOTS];
        match slot.upgrade().filter(|known| known == value) {
            Some(known) => *value = known,
            None => *slot = Arc::downgrade(value),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_values_are_shared_and_none_is_kept_alive() {
        let mut interner = Interner::default();
        let mut values = Vec::new();
        for number in 0..4 * SLOTS {
            let mut pair = [Arc::new(number), Arc::new(number)];
            pair.iter_mut().for_each(|value| interner.intern(value));
            assert!(Arc::ptr_eq(&pair[0], &pair[1]) && *pair[1] == number);
            values.push(pair);
        }
        assert!(values.iter().all(|pair| Arc::strong_count(&pair[0]) == 2));
    }
}
