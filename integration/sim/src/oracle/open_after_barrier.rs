//! A gate is open only when the epoch row is on a write quorum (safety:open-after-barrier).

use quorate_model::{Database, Epoch, ReplicaId};
use std::collections::BTreeMap;

/// `rows` has the highest row that each replica ever flushed, even if it lost its disk afterwards.
pub fn check(
    newest: Option<&Database>,
    rows: &BTreeMap<ReplicaId, Epoch>,
    primary: ReplicaId,
    term: Epoch,
) -> Result<(), String> {
    // A newer term may have been recorded meanwhile; its fence closes this gate.
    let Some(record) = newest.filter(|r| r.epoch.same_term(term) && r.current.primary == primary) else {
        return Ok(());
    };
    // A lone primary has no write quorum: it acknowledges nothing.
    let needed = if record.current.is_lone() { 0 } else { record.current.k as usize };
    let has = |r: &ReplicaId| rows.get(r).is_some_and(|row| row.term() >= term);
    let voters = record.current.voters.iter().filter(|r| has(r)).count();
    if has(&primary) && voters >= needed {
        return Ok(());
    }
    Err(format!(
        "open-after-barrier: {}: the gate of {primary} opened in term {term} while {voters} voters had its epoch row and {needed} are needed",
        record.id
    ))
}
