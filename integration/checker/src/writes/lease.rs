//! The ordering of lease requests, grants, changes of voters and fences.
//!
//! [`crate::leases`] covers clocks. Here a lease is valid or expired, and all expire at the coordinator's
//! later time ([`super::coordinator`]). A primary that still can may renew at once.

use super::state::{GrantInFlight, ModelReplica, WritesState};
use crate::decisions::Mutation;
use quorate_clock::BootTime;
use quorate_model::{Database, Epoch, Phase, ReplicaId};
use quorate_reconfig_agent::agent::MAX_LEASE;
use quorate_reconfig_agent::agent::fencing::FencingState;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The only replica whose gate needs a lease. Other gates release everything: that saves states and is
/// stricter, because their acknowledgements count against this one.
pub const HOLDER: ReplicaId = ReplicaId(1);

/// The expiry of a valid lease. The current time is always zero.
const END: BootTime = MAX_LEASE.as_nanos() as BootTime;

/// The grants that the primary may request, by its node's map. Those received or in flight are left out,
/// because a repeat changes nothing.
pub fn requestable(state: &WritesState) -> BTreeSet<GrantInFlight> {
    let Some(primary) = state.replicas.get(&HOLDER).filter(|r| state.is_on(r)) else {
        return BTreeSet::new();
    };
    let (Some(epoch), Some(record)) = (primary.fencing.leading, state.map_at(primary.node).database()) else {
        return BTreeSet::new();
    };
    let voters = record.configurations().flat_map(|c| c.voters.iter());
    let asked = voters.filter(|by| !primary.fencing.grants.contains_key(by));
    let words = asked.map(|by| GrantInFlight { epoch, by: *by });
    words.filter(|grant| !state.grants.contains(grant)).collect()
}

/// Requests a grant. Release 0.1 addresses a node instead of a replica; the model does the same, so the
/// newest replica on the node answers for the voter.
pub fn request_grant(state: &mut WritesState, grant: GrantInFlight) {
    let Some(primary) = state.replicas.get(&HOLDER) else { return };
    let node = state.map_at(primary.node).database().and_then(|record| record.node_of(grant.by));
    let here = state.replicas.iter().rfind(|(_, r)| Some(r.node) == node && state.is_on(r));
    let Some(newest) = here.map(|(id, _)| *id).and_then(|id| state.replica(id)) else { return };
    if newest.fencing.has_promise_history() && newest.fencing.grant(grant.epoch, END) {
        state.grants.insert(grant);
    }
}

/// A grant arrives.
pub fn receive_grant(state: &mut WritesState, grant: GrantInFlight) {
    state.grants.remove(&grant);
    let Some(node) = state.replicas.get(&HOLDER).map(|primary| primary.node) else { return };
    let map = state.map_at(node).clone();
    let (Some(record), Some(primary)) = (map.database(), state.replica(HOLDER)) else { return };
    if primary.fencing.check_leading(HOLDER, grant.epoch).is_err() {
        return;
    }
    let record = effective_record(primary.mutation, &primary.fencing, record);
    let holds = primary.fencing.record_grant(HOLDER, &record, grant.epoch, grant.by, END);
    primary.lease = holds.or(primary.lease);
}

/// Recomputes the lease, as the agent does after each change of voters and each reconciler pass. The lease
/// that a lone primary grants itself is not modelled.
pub fn recompute(state: &mut WritesState, id: ReplicaId) {
    let Some(replica) = state.replicas.get(&id).filter(|r| r.fencing.leading.is_some()) else { return };
    let map = state.map_at(replica.node).clone();
    let Some(record) = map.database() else { return };
    let lease = replica.fencing.lease(id, &effective_record(replica.mutation, &replica.fencing, record));
    let stays = replica.mutation == Mutation::KeepsLeases && lease.is_none();
    if lease != replica.lease
        && !stays
        && let Some(replica) = state.replica(id)
    {
        replica.lease = lease;
    }
}

/// The record that the primary uses. One mutant treats every record as the newest.
fn effective_record<'a>(
    quirk: Mutation,
    fencing_state: &FencingState,
    record: &'a Database,
) -> Cow<'a, Database> {
    match fencing_state.leading {
        Some(term) if quirk == Mutation::CountsByAnyRecord => {
            let epoch = Epoch { config: u64::MAX, ..term };
            Cow::Owned(Database { epoch, phase: Phase::Stable, ..record.clone() })
        }
        _ => Cow::Borrowed(record),
    }
}

/// All leases expire.
pub fn expire_all(state: &mut WritesState) {
    state.grants.clear();
    for replica in state.replicas.values_mut() {
        let fencing_state = &replica.fencing;
        if replica.lease.is_some() || fencing_state.granted_until > 0 || !fencing_state.grants.is_empty() {
            let replica = Arc::make_mut(replica);
            replica.lease = None;
            replica.fencing.granted_until = 0;
            replica.fencing.forget_grants();
        }
    }
}

/// Whether results would leave the gate of [`HOLDER`] at this moment.
pub fn may_leave(primary: &ModelReplica) -> bool {
    primary.gate.is_open() && primary.lease.is_some()
}
