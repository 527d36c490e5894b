//! Decides from the peers' reports whether this node's state is outdated. Pure.

use crate::rollback::{DurableMark, KnownVoters, StoreSummary};
use quorate_model::NodeId;
use std::collections::BTreeMap;

/// What a peer reports about this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PeerReport {
    pub(crate) incarnation: Option<u64>,
    /// The peer's map contains this node.
    pub(crate) registered: bool,
    /// The peer has a log.
    pub(crate) initialised: bool,
    /// The peer leads the group, so it has every acknowledged entry.
    pub(crate) leads: bool,
    /// What the peer knows this node to have had on disk.
    pub(crate) durable: DurableMark,
    pub(crate) voters: KnownVoters,
}

impl PeerReport {
    /// A peer that knows nothing of an established node has lost its own state, so its report does not count.
    fn has_lost_state(&self, own: StoreSummary) -> bool {
        !own.is_empty && own.incarnation.is_some() && self.incarnation.is_none() && !self.registered
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StartupDecision {
    Intact,
    /// This node has lost votes or acknowledged entries.
    Outdated,
    /// Too few voters with intact state have answered.
    Wait {
        emptied: Vec<NodeId>,
    },
}

/// Decides from the peers' reports. `voters` comes from this node's log.
pub(crate) fn decide(
    me: NodeId,
    own: StoreSummary,
    reports: &BTreeMap<NodeId, PeerReport>,
    voters: &KnownVoters,
) -> StartupDecision {
    let knows_more = |&PeerReport { incarnation, registered, durable, .. }: &PeerReport| {
        incarnation > own.incarnation || durable > own.durable || (own.is_empty && registered)
    };
    if reports.values().any(knows_more) {
        return StartupDecision::Outdated;
    }
    let ignorant: Vec<NodeId> =
        reports.iter().filter(|(_, m)| m.has_lost_state(own)).map(|(node, _)| *node).collect();
    let counts = |node| node == me || reports.get(&node).is_some_and(|m| !m.has_lost_state(own));
    let voters = newest_voters(voters, own, reports);
    // An empty node may have been part of a quorum of the existing group. Either the leader must answer, or
    // enough voters to include another member of any such quorum.
    let exists = reports.values().any(|m| m.initialised);
    let is_led = reports.values().any(|m| m.leads);
    let enough = if own.is_empty && exists && !is_led {
        voters.exceed(|all| all - all / 2, counts)
    } else {
        voters.exceed(|all| all / 2, counts)
    };
    if enough { StartupDecision::Intact } else { StartupDecision::Wait { emptied: ignorant } }
}

/// The voters of the most recent log. After a long absence, a node may know only voters that were replaced.
pub(super) fn newest_voters<'a>(
    local: &'a KnownVoters,
    own: StoreSummary,
    reports: &'a BTreeMap<NodeId, PeerReport>,
) -> &'a KnownVoters {
    let known =
        reports.values().filter(|report| !report.has_lost_state(own) && !report.voters.configs.is_empty());
    known.fold(
        local,
        |newest, report| if report.voters.as_of > newest.as_of { &report.voters } else { newest },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LogId;

    const ME: NodeId = NodeId(1);

    fn memory(incarnation: Option<u64>, initialised: bool, leads: bool) -> PeerReport {
        let (durable, voters) = Default::default();
        PeerReport { incarnation, registered: incarnation.is_some(), initialised, leads, durable, voters }
    }

    fn knows(incarnation: Option<u64>) -> PeerReport {
        memory(incarnation, true, false)
    }

    fn witness(durable: DurableMark, voters: KnownVoters) -> PeerReport {
        PeerReport {
            incarnation: Some(7),
            registered: true,
            initialised: true,
            leads: false,
            durable,
            voters,
        }
    }

    fn mark(term: u64, index: u64) -> DurableMark {
        let vote = crate::types::LeaderId { term, node_id: 2 };
        DurableMark { vote, last: Some(LogId::new(vote, index)) }
    }

    fn voters(index: u64, configs: &[[u64; 3]]) -> KnownVoters {
        KnownVoters { as_of: mark(1, index).last, configs: configs.iter().copied().map(Into::into).collect() }
    }

    fn decided(own: StoreSummary, reports: &[(u64, PeerReport)]) -> StartupDecision {
        let reports = reports.iter().map(|(node, memory)| (NodeId(*node), memory.clone())).collect();
        decide(ME, own, &reports, &voters(5, &[[1, 2, 3]]))
    }

    #[test]
    fn a_log_may_shrink_only_under_a_later_leader() {
        let seen = [(2, witness(mark(1, 9), KnownVoters::default()))];
        let with = |durable| decided(StoreSummary { incarnation: Some(7), is_empty: false, durable }, &seen);
        assert_eq!(with(mark(1, 9)), StartupDecision::Intact);
        assert_eq!(with(mark(1, 8)), StartupDecision::Outdated);
        assert_eq!(with(DurableMark { last: mark(1, 8).last, ..mark(2, 0) }), StartupDecision::Intact);
    }

    #[test]
    fn the_voters_of_the_most_recent_log_are_counted() {
        let own = StoreSummary { incarnation: Some(7), is_empty: false, durable: mark(1, 5) };
        let welcome = |nodes: &[u64], voters: KnownVoters| {
            let reports: Vec<_> =
                nodes.iter().map(|node| (*node, witness(own.durable, voters.clone()))).collect();
            decided(own, &reports) == StartupDecision::Intact
        };
        assert!(welcome(&[4, 5], voters(9, &[[4, 5, 6]])));
        assert!(!welcome(&[2, 3], voters(9, &[[4, 5, 6]])), "they vote no more");
        assert!(!welcome(&[4, 5], voters(4, &[[4, 5, 6]])), "their logs are older");
        assert!(welcome(&[2], voters(9, &[[1, 2, 3], [1, 2, 4]])), "a majority of each set");
        assert!(!welcome(&[3], voters(9, &[[1, 2, 3], [1, 2, 4]])));
    }

    #[test]
    fn a_store_is_used_unless_a_peer_knows_a_later_incarnation() {
        let own = StoreSummary { incarnation: Some(7), is_empty: false, durable: mark(1, 5) };
        assert_eq!(decided(own, &[(2, knows(Some(7)))]), StartupDecision::Intact);
        assert_eq!(
            decided(own, &[(2, knows(Some(6)))]),
            StartupDecision::Intact,
            "the peer missed the announcement"
        );
        assert_eq!(decided(own, &[(2, knows(Some(7))), (4, knows(Some(8)))]), StartupDecision::Outdated);
        assert_eq!(decided(own, &[]), StartupDecision::Wait { emptied: vec![] });
        // The peer has lost its state.
        assert_eq!(decided(own, &[(2, knows(None))]), StartupDecision::Wait { emptied: vec![NodeId(2)] });
    }

    #[test]
    fn an_empty_store_is_used_only_by_a_new_node() {
        let own = StoreSummary { incarnation: None, is_empty: true, durable: DurableMark::default() };
        let (fresh, leader) = (memory(None, false, false), memory(None, true, true));
        assert_eq!(decided(own, &[(2, fresh)]), StartupDecision::Intact, "a new cluster");
        assert_eq!(decided(own, &[(2, knows(None))]), StartupDecision::Wait { emptied: vec![] });
        assert_eq!(decided(own, &[(2, knows(None)), (3, knows(None))]), StartupDecision::Intact);
        assert_eq!(decided(own, &[(2, leader)]), StartupDecision::Intact);
        assert_eq!(decided(own, &[(2, knows(Some(1)))]), StartupDecision::Outdated);
    }
}
