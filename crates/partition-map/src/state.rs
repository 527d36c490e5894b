//! The replicated state: the map and the results of recent proposals. It is a pure function of the log.

use crate::types::{LogId, MapProposal, Membership, ProposalId, ProposalResult};
use quorate_model::access::AccessBook;
use quorate_model::backups::BackupBook;
use quorate_model::tenants::TenantBook;
use quorate_model::{ClusterId, Fleet, Objectives, PartitionMap, Roster};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The number of results kept: far more than can be proposed while one proposal is retried.
pub(crate) const OUTCOMES_KEPT: usize = 4096;
/// The first byte of a snapshot.
const FORMAT: u8 = 2;
/// The state, then the cluster's id. An id exists only once all nodes read this format.
const FORMAT_WITH_CLUSTER: u8 = 3;
/// The state, then an optional id, settings and facts. Those exist only once all nodes read this format.
const FORMAT_WITH_FACTS: u8 = 4;
/// The same, then the roster, which is empty until all nodes read this format.
const FORMAT_WITH_ROSTER: u8 = 5;
/// The same, then tiers and objectives, likewise.
const FORMAT_WITH_OBJECTIVES: u8 = 6;
/// The same, then what release 0.6 adds, likewise.
const FORMAT_WITH_FLEET: u8 = 7;
/// The same, then what release 0.7 adds, likewise.
const FORMAT_WITH_ACCESS: u8 = 8;
/// The same, then what release 0.8 adds, likewise.
const FORMAT_WITH_BACKUPS: u8 = 9;

/// Results of recent proposals. A repeated proposal gets its first result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Recent {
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

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MapState {
    pub(crate) map: Arc<PartitionMap>,
    recent: Recent,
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

    pub(crate) fn encode(&self) -> Result<Vec<u8>, postcard::Error> {
        let map = &self.map;
        let beside = (map.cluster, &map.cluster_settings, &map.node_facts, &map.database_facts);
        let all = (self, beside, &map.roster, &map.objectives, &map.fleet, &map.availability);
        if map.backups != BackupBook::default() {
            return postcard::to_extend(
                &(all, &map.access, &map.tenants, &map.backups),
                vec![FORMAT_WITH_BACKUPS],
            );
        }
        if *map.access != AccessBook::default() || map.tenants != TenantBook::default() {
            return postcard::to_extend(&(all, &map.access, &map.tenants), vec![FORMAT_WITH_ACCESS]);
        }
        if map.fleet != Fleet::default() || map.availability.is_measured() {
            return postcard::to_extend(&all, vec![FORMAT_WITH_FLEET]);
        }
        if map.objectives != Objectives::default() {
            return postcard::to_extend(
                &(self, beside, &map.roster, &map.objectives),
                vec![FORMAT_WITH_OBJECTIVES],
            );
        }
        if map.roster != Roster::default() {
            return postcard::to_extend(&(self, beside, &map.roster), vec![FORMAT_WITH_ROSTER]);
        }
        if map.has_facts() {
            return postcard::to_extend(&(self, beside), vec![FORMAT_WITH_FACTS]);
        }
        match map.cluster {
            None => postcard::to_extend(self, vec![FORMAT]),
            Some(cluster) => postcard::to_extend(&(self, cluster), vec![FORMAT_WITH_CLUSTER]),
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        match bytes.split_first() {
            Some((&FORMAT, rest)) => postcard::from_bytes(rest).map_err(|e| e.to_string()),
            Some((&FORMAT_WITH_CLUSTER, rest)) => {
                let (mut state, cluster): (MapState, ClusterId) =
                    postcard::from_bytes(rest).map_err(|e| e.to_string())?;
                Arc::make_mut(&mut state.map).cluster = Some(cluster);
                Ok(state)
            }
            Some((&format @ (FORMAT_WITH_FACTS..=FORMAT_WITH_BACKUPS), rest)) => {
                let ((mut state, beside), rest): ((MapState, _), _) =
                    postcard::take_from_bytes(rest).map_err(|e| e.to_string())?;
                let map = Arc::make_mut(&mut state.map);
                if format == FORMAT_WITH_ROSTER {
                    map.roster = postcard::from_bytes(rest).map_err(|e| e.to_string())?;
                } else if format == FORMAT_WITH_OBJECTIVES {
                    (map.roster, map.objectives) = postcard::from_bytes(rest).map_err(|e| e.to_string())?;
                } else if format == FORMAT_WITH_FLEET {
                    (map.roster, map.objectives, map.fleet, map.availability) =
                        postcard::from_bytes(rest).map_err(|e| e.to_string())?;
                } else if format == FORMAT_WITH_ACCESS {
                    (map.roster, map.objectives, map.fleet, map.availability, map.access, map.tenants) =
                        postcard::from_bytes(rest).map_err(|e| e.to_string())?;
                } else if format == FORMAT_WITH_BACKUPS {
                    (
                        map.roster,
                        map.objectives,
                        map.fleet,
                        map.availability,
                        map.access,
                        map.tenants,
                        map.backups,
                    ) = postcard::from_bytes(rest).map_err(|e| e.to_string())?;
                }
                (map.cluster, map.cluster_settings, map.node_facts, map.database_facts) = beside;
                Ok(state)
            }
            Some((other, _)) => Err(format!("a snapshot of format {other}, not {FORMAT_WITH_BACKUPS}")),
            None => Err("an empty snapshot".to_owned()),
        }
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
        // Earlier releases read it as long as there is no id.
        assert_eq!(state.encode().unwrap()[0], 2);
        Arc::make_mut(&mut state.map).cluster = Some(ClusterId(7));
        assert_eq!(MapState::decode(&state.encode().unwrap()).unwrap(), state);
        // Release 0.2 reads it as long as there are no facts.
        assert_eq!(state.encode().unwrap()[0], 3);
        let facts = |value: &str| quorate_model::Facts::from([("name".to_owned(), value.to_owned())]);
        let map = Arc::make_mut(&mut state.map);
        map.cluster_settings = facts("cluster");
        map.node_facts.insert(NodeId(1), facts("node"));
        map.database_facts.insert(quorate_model::DatabaseId(2), facts("database"));
        assert_eq!(MapState::decode(&state.encode().unwrap()).unwrap(), state);
        // Release 0.3 reads it as long as the roster is empty.
        assert_eq!(state.encode().unwrap()[0], 4);
        Arc::make_mut(&mut state.map).roster.removed.insert(NodeId(9));
        assert_eq!(MapState::decode(&state.encode().unwrap()).unwrap(), state);
        // Release 0.4 reads it as long as there are no tiers or objectives.
        assert_eq!(state.encode().unwrap()[0], 5);
        Arc::make_mut(&mut state.map).objectives.tiers.insert("gold".to_owned(), facts("tier"));
        assert_eq!(MapState::decode(&state.encode().unwrap()).unwrap(), state);
        // Release 0.5 reads it as long as nothing was drained, planned or measured.
        assert_eq!(state.encode().unwrap()[0], 6);
        let mut measuring = state.clone();
        let begin = quorate_model::availability::AvailabilityCommand::Begin { now_ms: 1 };
        Arc::make_mut(&mut measuring.map).apply(Command::Availability(begin)).unwrap();
        assert_eq!(MapState::decode(&measuring.encode().unwrap()).unwrap(), measuring);
        Arc::make_mut(&mut state.map).fleet.resting.insert(quorate_model::DatabaseId(2), 1);
        assert_eq!(MapState::decode(&state.encode().unwrap()).unwrap(), state);
        // Release 0.6 reads it as long as no order was recorded.
        assert_eq!(state.encode().unwrap()[0], 7);
        Arc::make_mut(&mut state.map)
            .access
            .tls
            .insert(quorate_model::ServerId(1), quorate_model::TlsRule::Bound);
        assert_eq!(MapState::decode(&state.encode().unwrap()).unwrap(), state);
        // Release 0.7 reads it as long as nothing is archived.
        assert_eq!(state.encode().unwrap()[0], 8);
        Arc::make_mut(&mut state.map).backups.servers.insert(quorate_model::ServerId(1), facts("archive"));
        assert_eq!(MapState::decode(&state.encode().unwrap()).unwrap(), state);
        assert!(MapState::decode(&[10, 0]).is_err());
        assert!(MapState::decode(&[]).is_err());
    }
}
