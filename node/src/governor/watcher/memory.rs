//! Keeps each of a tenant's backends within `session_memory`.
//!
//! The kernel refuses a large allocation at once. A backend that grows step by step is stopped here, while it still has
//! the memory to abort its transaction: see [`process::limit_memory`].

use quorate_proxy::{BackendActivity, Interruption};
use quorate_throttle::process;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;
use tokio::time::Instant;

/// A backend that has not shrunk this long after its cancel holds the memory in its caches, and is ended.
const PATIENCE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct MemoryWatch {
    limit: Option<u64>,
    limited: BTreeSet<u32>,
    /// The postmaster's children that are not the tenant's.
    pub spared: BTreeSet<u32>,
    over_since: BTreeMap<u32, Instant>,
}

impl MemoryWatch {
    pub fn is_in_use(&self) -> bool {
        self.limit.is_some()
    }

    /// Whether some backend may be beyond the limit. It asks only the kernel.
    pub async fn is_exceeded(&self, postmaster: u32) -> bool {
        let Some(limit) = self.limit else { return false };
        let spared = self.spared.clone();
        let look = move || {
            process::children(postmaster)
                .into_iter()
                .any(|pid| !spared.contains(&pid) && process::data_bytes(pid) > Some(limit))
        };
        tokio::task::spawn_blocking(look).await.unwrap_or(false)
    }

    /// Returns the backends to stop with their sizes, and whether all limits could be set. The gate limits a new backend
    /// at once; this reaches older ones and parallel workers.
    pub fn step<'a>(
        &mut self,
        limit: Option<u64>,
        backends: &'a [BackendActivity],
    ) -> (Vec<(&'a BackendActivity, u64, Interruption)>, io::Result<()>) {
        let has_changed = std::mem::replace(&mut self.limit, limit) != limit;
        let (limited, over_since) = (std::mem::take(&mut self.limited), std::mem::take(&mut self.over_since));
        let (mut victims, mut outcome) = (Vec::new(), Ok(()));
        for backend in backends.iter().filter(|_| has_changed || limit.is_some()) {
            let pid = backend.pid;
            let Some(size) = process::data_bytes(pid) else { continue };
            let is_over = limit.is_some_and(|limit| size > limit);
            if has_changed || is_over || over_since.contains_key(&pid) || !limited.contains(&pid) {
                outcome = outcome.and(
                    process::limit_memory(pid, limit)
                        .or_else(|error| process::times(pid).map_or(Ok(()), |_| Err(error))),
                );
            }
            self.limited.insert(pid);
            if is_over {
                let since = *self
                    .over_since
                    .entry(pid)
                    .or_insert(over_since.get(&pid).copied().unwrap_or_else(Instant::now));
                victims.push((
                    backend,
                    size,
                    if since.elapsed() < PATIENCE { Interruption::Cancel } else { Interruption::Terminate },
                ));
            }
        }
        (victims, outcome)
    }
}
