//! An acknowledged commit is in the log of every later activated primary of the same data-loss epoch
//! (safety:durable-commits).

use crate::wal::Record;
use quorate_model::{DatabaseId, Epoch, ReplicaId};
use std::collections::BTreeMap;

pub fn check(
    database: DatabaseId,
    pinned: &BTreeMap<usize, u64>,
    opened: &BTreeMap<Epoch, ReplicaId>,
    (primary, term): (ReplicaId, Epoch),
    log: &[Record],
) -> Result<(), String> {
    // "Later" means a newer term. A paused node may resume and open for a past term. That is harmless: it
    // gets no acknowledgements, and no result leaves without a lease (safety:fenced-acks,
    // safety:fresh-reads).
    if opened.keys().next_back().is_some_and(|newest| *newest > term) {
        return Ok(());
    }
    let missing = pinned.iter().find(|(at, serial)| log.get(**at).map(|r| r.serial) != Some(**serial));
    match missing {
        Some((at, serial)) => {
            let found = log.get(*at).map(|r| r.serial);
            Err(format!(
                "durable-commits: {database}: a client saw record {serial} at position {at}; the new primary {primary} has {found:?} there"
            ))
        }
        None => Ok(()),
    }
}
