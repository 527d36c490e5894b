//! Epochs and promises never decrease, and an epoch has at most one primary (safety:one-primary).

use quorate_model::{Database, DatabaseId, Epoch, ReplicaId};
use std::collections::BTreeMap;

/// Compares a new record with the newest known one.
pub fn epoch(known: Option<&Database>, record: &Database) -> Result<(), String> {
    match known {
        Some(known) if known.epoch > record.epoch => Err(format!(
            "one-primary: {}: the record of version {} is of epoch {}, that of version {} of {}",
            record.id, known.version, known.epoch, record.version, record.epoch
        )),
        _ => Ok(()),
    }
}

pub fn promise(replica: ReplicaId, former: Option<Epoch>, epoch: Epoch) -> Result<(), String> {
    match former {
        Some(former) if former > epoch => {
            Err(format!("one-primary: {replica} had promised {former} and now promises {epoch}"))
        }
        _ => Ok(()),
    }
}

/// Records that a gate opened. Opening late for a past term is harmless: without a lease no result leaves
/// (safety:fenced-acks), and without voters nothing is acknowledged. A gate's own terms must not decrease.
pub fn opened(
    opened: &mut BTreeMap<Epoch, ReplicaId>,
    database: DatabaseId,
    replica: ReplicaId,
    term: Epoch,
) -> Result<(), String> {
    let own = opened.iter().rfind(|(_, by)| **by == replica).map(|(epoch, _)| *epoch);
    let first = *opened.entry(term).or_insert(replica);
    if first != replica {
        return Err(format!("one-primary: {database}: both {first} and {replica} opened in term {term}"));
    }
    match own {
        Some(own) if own > term => Err(format!(
            "one-primary: {database}: {replica} opened in term {term} after it had opened in term {own}"
        )),
        _ => Ok(()),
    }
}
