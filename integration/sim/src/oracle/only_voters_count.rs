//! Learners, incomplete and dropped replicas never count toward a commit (safety:only-voters-count).

use quorate_model::{Database, Epoch, ReplicaId};

pub fn check(
    newest: Option<&Database>,
    primary: ReplicaId,
    term: Epoch,
    standby: ReplicaId,
) -> Result<(), String> {
    // The successor's election has covered the voters of older terms.
    let Some(record) = newest.filter(|r| r.epoch.same_term(term) && r.current.primary == primary) else {
        return Ok(());
    };
    if record.members().contains(&standby) {
        return Ok(());
    }
    Err(format!(
        "only-voters-count: {}: {primary} counted {standby}, which is in no configuration of version {}",
        record.id, record.version
    ))
}
