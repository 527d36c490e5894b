//! What one node can tell about a database at one moment.

use quorate_model::availability::InterruptionCause;
use quorate_model::{Database, NodeId, ReplicaId, ReplicaState};
use quorate_reconfig_agent::agent::ReplicaPulse;

/// An older grant may date from an earlier time as a voter.
const FRESH_GRANT_MS: u64 = 1_000;
/// Shorter waits are only slowness. Longer ones count from their beginning.
const COMMIT_PAUSE_MS: u64 = 1_000;
const BACKEND_WAIT_MS: u64 = 2_000;

#[derive(Default)]
pub struct Evidence<'a> {
    pub pulse: Option<&'a ReplicaPulse>,
    /// Of the gate on this node.
    pub is_open: bool,
    pub is_leased: bool,
    pub granted_ago_ms: Option<u64>,
    /// This node fails its verdict.
    pub is_faulty: bool,
    /// Every node can read [`InterruptionCause::NoLogin`].
    pub counts_logins: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observation {
    Creating,
    /// The primary is here and can commit.
    Writable,
    /// Like `Writable`, but commits have paused for this many milliseconds. The pause counts if an interruption follows.
    Paused(u64),
    /// The primary is here and cannot commit, or one is being elected.
    Blocked(InterruptionCause),
    /// Like `Blocked`, and clients have already waited for this many milliseconds.
    BlockedFor(InterruptionCause, u64),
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
        Some(pulse) if pulse.commit_pause_ms >= COMMIT_PAUSE_MS => InterruptionCause::NoVoter,
        Some(pulse) if evidence.counts_logins && pulse.backend_wait_ms >= BACKEND_WAIT_MS => {
            InterruptionCause::NoLogin
        }
        Some(pulse) if pulse.commit_pause_ms > 0 => return Observation::Paused(pulse.commit_pause_ms),
        Some(_) => return Observation::Writable,
        // A faulty node's map may be old and its silence its own, so it leaves the measuring to the others.
        None if evidence.is_faulty && !is_primary => {
            return Observation::Following { heard_ago_ms: Some(0), is_streaming: false };
        }
        None if database.has_confirmed_primary() && !is_primary => {
            let heard_ago_ms = evidence.granted_ago_ms.filter(|ms| *ms < FRESH_GRANT_MS);
            return Observation::Following {
                heard_ago_ms,
                is_streaming: evidence.pulse.is_some_and(|p| p.is_streaming),
            };
        }
        None => database.interruption_cause(),
    };
    let own_wait_ms = serving.map(|pulse| pulse.commit_pause_ms.max(pulse.backend_wait_ms));
    // A postmaster may refuse logins and end between two samples.
    let ended = evidence.pulse.filter(|_| is_primary);
    let refused_ms = ended.map(|pulse| pulse.backend_wait_ms.min(BACKEND_WAIT_MS));
    match own_wait_ms.or(refused_ms) {
        None | Some(0) => Observation::Blocked(cause),
        Some(waited_ms) => Observation::BlockedFor(cause, waited_ms),
    }
}

fn has_quorum(database: &Database, pulse: &ReplicaPulse) -> bool {
    // A voter that hangs stays connected, but the coordinator marks it.
    let is_live = |voter: &&ReplicaId| {
        pulse.followers.contains(voter)
            && database.replicas.get(voter).is_some_and(|replica| replica.state == ReplicaState::Up)
    };
    database.configurations().any(|c| c.voters.iter().filter(is_live).count() >= c.k as usize)
}
