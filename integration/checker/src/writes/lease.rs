//! The ordering of lease requests, grants, changes of voters and fences.
//!
//! [`crate::leases`] covers clocks. Here a lease is valid or expired, and all expire at the coordinator's
//! later time ([`super::coordinator`]). A primary that still can may renew at once.

use super::state::{Replica, State, Word};
use crate::decisions::Quirk;
use quorate_clock::BootTime;
use quorate_model::{Database, Epoch, Phase, ReplicaId};
use quorate_reconfig_agent::agent::MAX_LEASE;
use quorate_reconfig_agent::agent::fencing::Standing;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The only replica whose gate needs a lease. Other gates release everything: that saves states and is
/// stricter, because their acknowledgements count against this one.
pub const ASKS: ReplicaId = ReplicaId(1);

/// The expiry of a valid lease. The current time is always zero.
const END: BootTime = MAX_LEASE.as_nanos() as BootTime;

/// The grants that the primary may request, by its node's map. Those received or in flight are left out,
/// because a repeat changes nothing.
pub fn askable(state: &State) -> BTreeSet<Word> {
    let Some(primary) = state.replicas.get(&ASKS).filter(|r| state.is_on(r)) else { return BTreeSet::new() };
    let (Some(epoch), Some(record)) = (primary.standing.leading, state.map_at(primary.node).database())
    else {
        return BTreeSet::new();
    };
    let voters = record.configurations().flat_map(|c| c.voters.iter());
    let asked = voters.filter(|by| !primary.standing.grants.contains_key(by));
    let words = asked.map(|by| Word { epoch, by: *by });
    words.filter(|grant| !state.words.contains(grant)).collect()
}

/// Requests a grant. Release 0.1 addresses a node instead of a replica; the model does the same, so the
/// newest replica on the node answers for the voter.
pub fn ask(state: &mut State, grant: Word) {
    let Some(primary) = state.replicas.get(&ASKS) else { return };
    let node = state.map_at(primary.node).database().and_then(|record| record.node_of(grant.by));
    let here = state.replicas.iter().rfind(|(_, r)| Some(r.node) == node && state.is_on(r));
    let Some(newest) = here.map(|(id, _)| *id).and_then(|id| state.replica(id)) else { return };
    if newest.standing.remembers() && newest.standing.grant(grant.epoch, END) {
        state.words.insert(grant);
    }
}

/// A grant arrives.
pub fn hear(state: &mut State, grant: Word) {
    state.words.remove(&grant);
    let Some(node) = state.replicas.get(&ASKS).map(|primary| primary.node) else { return };
    let map = state.map_at(node).clone();
    let (Some(record), Some(primary)) = (map.database(), state.replica(ASKS)) else { return };
    if primary.standing.leads(ASKS, grant.epoch).is_err() {
        return;
    }
    let record = seen(primary.quirk, &primary.standing, record);
    let holds = primary.standing.granted(ASKS, &record, grant.epoch, grant.by, END);
    primary.lease = holds.or(primary.lease);
}

/// Recomputes the lease, as the agent does after each change of voters and each reconciler pass. The lease
/// that a lone primary grants itself is not modelled.
pub fn count(state: &mut State, id: ReplicaId) {
    let Some(replica) = state.replicas.get(&id).filter(|r| r.standing.leading.is_some()) else { return };
    let map = state.map_at(replica.node).clone();
    let Some(record) = map.database() else { return };
    let lease = replica.standing.lease(id, &seen(replica.quirk, &replica.standing, record));
    let stays = replica.quirk == Quirk::KeepsLeases && lease.is_none();
    if lease != replica.lease
        && !stays
        && let Some(replica) = state.replica(id)
    {
        replica.lease = lease;
    }
}

/// The record that the primary uses. One mutant treats every record as the newest.
fn seen<'a>(quirk: Quirk, standing: &Standing, record: &'a Database) -> Cow<'a, Database> {
    match standing.leading {
        Some(reign) if quirk == Quirk::CountsByAnyRecord => {
            let epoch = Epoch { config: u64::MAX, ..reign };
            Cow::Owned(Database { epoch, phase: Phase::Stable, ..record.clone() })
        }
        _ => Cow::Borrowed(record),
    }
}

/// All leases expire.
pub fn lapse(state: &mut State) {
    state.words.clear();
    for replica in state.replicas.values_mut() {
        let standing = &replica.standing;
        if replica.lease.is_some() || standing.granted_until > 0 || !standing.grants.is_empty() {
            let replica = Arc::make_mut(replica);
            replica.lease = None;
            replica.standing.granted_until = 0;
            replica.standing.forget_grants();
        }
    }
}

/// Whether results would leave the gate of [`ASKS`] at this moment.
pub fn may_leave(primary: &Replica) -> bool {
    primary.gate.is_open() && primary.lease.is_some()
}
