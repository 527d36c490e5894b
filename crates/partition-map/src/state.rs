//! The replicated state: the map and the results of recent proposals. It is a pure function of the log.

use crate::entry::Membership;
use crate::types::{LogId, MapProposal, ProposalId, ProposalResult};
use quorate_model::PartitionMap;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The number of results kept: far more than can be proposed while one proposal is retried.
pub(crate) const OUTCOMES_KEPT: usize = 4096;

/// Results of recent proposals. A repeated proposal gets its first result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Recent {
    outcomes: BTreeMap<ProposalId, ProposalResult>,
    order: VecDeque<ProposalId>,
}

impl Recent {
    fn remember(&mut self, id: ProposalId, outcome: ProposalResult) {
        self.outcomes.insert(id, outcome);
        self.order.push_back(id);
        while self.order.len() > OUTCOMES_KEPT {
            if let Some(oldest) = self.order.pop_front() {
                self.outcomes.remove(&oldest);
            }
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MapState {
    pub(crate) map: Arc<PartitionMap>,
    pub(crate) recent: Recent,
    pub(crate) last_applied: Option<LogId>,
    pub(crate) membership: Membership,
}

impl MapState {
    /// Applies a proposal, unless it is a duplicate.
    pub(crate) fn apply(&mut self, proposal: MapProposal) -> ProposalResult {
        if let Some(outcome) = self.recent.outcomes.get(&proposal.id) {
            return outcome.clone();
        }
        // Copy on write: readers keep the map that they have.
        let outcome = Arc::make_mut(&mut self.map).apply(proposal.command);
        self.recent.remember(proposal.id, outcome.clone());
        outcome
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use quorate_model::{Command, CommandResult, NodeId};

    fn proposal(number: u64, name: &str) -> MapProposal {
        MapProposal {
            id: ProposalId { node: NodeId(1), incarnation: 7, number },
            command: Command::CreateServer {
                name: name.to_owned(),
                admin: "boss".to_owned(),
                verifier: String::new(),
            },
        }
    }

    #[test]
    fn a_proposal_that_comes_twice_is_carried_out_once() {
        let mut state = MapState::default();
        let first = state.apply(proposal(1, "acme"));
        assert!(matches!(first, Ok(CommandResult::Server(_))));
        assert_eq!(state.apply(proposal(1, "acme")), first);
        assert!(state.apply(proposal(2, "acme")).is_err(), "another proposal of the same is refused");
        assert_eq!(state.map.servers.len(), 1);
    }

    #[test]
    fn readers_keep_the_map_they_have() {
        let mut state = MapState::default();
        let before = state.map.clone();
        state.apply(proposal(1, "acme")).unwrap();
        assert!(before.servers.is_empty());
    }

    #[test]
    fn what_is_remembered_is_bounded_and_survives_a_snapshot() {
        let mut state = MapState::default();
        for number in 0..OUTCOMES_KEPT as u64 + 10 {
            let _ = state.apply(proposal(number, "acme"));
        }
        assert_eq!(state.recent.order.len(), OUTCOMES_KEPT);
        assert_eq!(state.recent.outcomes.len(), OUTCOMES_KEPT);
        assert_eq!(MapState::decode(&state.encode().unwrap()).unwrap(), state);
    }
}
