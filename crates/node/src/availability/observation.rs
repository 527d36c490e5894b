//! What one node can tell about a database at one moment.

use quorate_model::availability::InterruptionCause;
use quorate_model::{Database, NodeId, ReplicaId, ReplicaState};
use quorate_reconfig_agent::agent::ReplicaPulse;

/// An older grant may date from an earlier time as a voter.
const FRESH_GRANT_MS: u64 = 1_000;

pub struct Evidence<'a> {
    pub pulse: Option<&'a ReplicaPulse>,
    /// Of the gate on this node.
    pub is_open: bool,
    pub is_leased: bool,
    pub granted_ago_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observation {
    Creating,
    /// The primary is here and can commit.
    Writable,
    /// The primary is here and cannot commit, or one is being elected.
    Blocked(InterruptionCause),
    /// The primary is elsewhere. It may have asked for a lease a moment ago.
    Following {
        heard_ago_ms: Option<u64>,
        is_streaming: bool,
    },
}

pub fn of(me: NodeId, database: &Database, evidence: &Evidence<'_>) -> Observation {
    let is_primary = database.node_of(database.current.primary) == Some(me);
    let serving = evidence.pulse.filter(|pulse| pulse.leads && evidence.is_open);
    // The gate comes before the phase, because this node's map may be behind.
    let cause = match serving {
        // The owner measures a database that is in two regions.
        _ if database.is_creating() || database.is_following() => return Observation::Creating,
        Some(_) if database.is_read_only() => InterruptionCause::ForcedRecovery,
        Some(pulse) if !evidence.is_leased || !has_quorum(database, pulse) => InterruptionCause::NoVoter,
        Some(pulse) if pulse.is_disk_unwritable => InterruptionCause::Disk,
        Some(_) => return Observation::Writable,
        None if database.has_confirmed_primary() && !is_primary => {
            let heard_ago_ms = evidence.granted_ago_ms.filter(|ms| *ms < FRESH_GRANT_MS);
            return Observation::Following {
                heard_ago_ms,
                is_streaming: evidence.pulse.is_some_and(|p| p.is_streaming),
            };
        }
        None => database.interruption_cause(),
    };
    Observation::Blocked(cause)
}

fn has_quorum(database: &Database, pulse: &ReplicaPulse) -> bool {
    // A voter that hangs stays connected, but the coordinator marks it.
    let is_live = |voter: &&ReplicaId| {
        pulse.followers.contains(voter)
            && database.replicas.get(voter).is_some_and(|replica| replica.state == ReplicaState::Up)
    };
    database.configurations().any(|c| c.voters.iter().filter(is_live).count() >= c.k as usize)
}
