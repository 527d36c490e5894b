//! Keeps one task running for each replica, database or peer.

use crate::driver::TaskFuture;
use std::collections::{BTreeMap, BTreeSet};
use tokio_util::task::AbortOnDropHandle;

/// Dropping the set cancels its tasks. To restart a task when something changes, make that part of its key.
pub struct KeyedTasks<K> {
    tasks: BTreeMap<K, AbortOnDropHandle<()>>,
}

impl<K> Default for KeyedTasks<K> {
    fn default() -> KeyedTasks<K> {
        KeyedTasks { tasks: BTreeMap::new() }
    }
}

impl<K: Ord> KeyedTasks<K> {
    /// Leaves one running task for each wanted key, and cancels the others.
    pub fn sync(&mut self, wanted: impl IntoIterator<Item = K>, mut start: impl FnMut(&K) -> TaskFuture) {
        let wanted: BTreeSet<K> = wanted.into_iter().collect();
        self.retain(|key| wanted.contains(key));
        for key in wanted {
            self.ensure(key, &mut start);
        }
    }

    /// Starts a task for `key`, unless one is running.
    pub fn ensure(&mut self, key: K, start: impl FnOnce(&K) -> TaskFuture) {
        if !self.is_running(&key) {
            let handle = AbortOnDropHandle::new(start(&key).spawn());
            self.tasks.insert(key, handle);
        }
    }

    /// Cancels the tasks of unwanted keys, and forgets those that have ended.
    pub fn retain(&mut self, mut is_wanted: impl FnMut(&K) -> bool) {
        self.tasks.retain(|key, handle| !handle.is_finished() && is_wanted(key));
    }

    pub fn cancel(&mut self, key: &K) {
        self.tasks.remove(key);
    }

    pub fn is_running(&self, key: &K) -> bool {
        self.tasks.get(key).is_some_and(|handle| !handle.is_finished())
    }

    /// Waits until all tasks have ended by themselves.
    pub async fn join(&mut self) {
        while let Some((_, handle)) = self.tasks.pop_first() {
            let _ = handle.await;
        }
    }
}
