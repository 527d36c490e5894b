//! The transitions of one database's record. The map checks the version before and the invariants after.

use crate::command::{CommandError, DatabaseChange};
use crate::map::MAX_PREVIOUS;
use crate::{Configuration, Database, Phase, ReplicaId, ReplicaState};

pub(super) fn wrong_phase(database: &Database, what: &str) -> CommandError {
    CommandError::WrongPhase(format!("a database that is {} cannot {what}", database.phase.name()))
}

impl Database {
    /// A member's WAL may go only once a cover has elected another replica, which then holds every acknowledged commit.
    /// The member stays in its configurations, so no election overlooks what it had (safety:repair-before-open).
    fn may_discard_wal_of(&self, replica: ReplicaId) -> bool {
        !self.members().contains(&replica)
            || matches!(self.phase, Phase::Promoting { .. }) && replica != self.current.primary
    }

    /// A replica is set aside to free its node for a barrier. Only a member returns, because what a forced recovery has
    /// given up is final (safety:loss-by-order-only).
    fn may_change_quarantine(&self, replica: ReplicaId, state: ReplicaState) -> bool {
        if state == ReplicaState::Quarantined {
            return matches!(self.phase, Phase::Promoting { .. }) && replica != self.current.primary;
        }
        let is_node_free = self.node_of(replica).is_some_and(|node| self.replicas_on(node).next().is_none());
        state == ReplicaState::Up && self.members().contains(&replica) && is_node_free
    }

    /// Applies one change. After an error the record may be partly changed, and the caller discards it.
    pub(super) fn change(&mut self, change: DatabaseChange) -> Result<(), CommandError> {
        match change {
            // The caller handles these, because they need the whole map.
            DatabaseChange::AllocateReplica { .. }
            | DatabaseChange::Relocate { .. }
            | DatabaseChange::Remove => {
                return Err(wrong_phase(self, "be changed in this way"));
            }
            DatabaseChange::DropReplica { replica } => {
                if !self.may_discard_wal_of(replica) {
                    return Err(CommandError::Unsafe(format!(
                        "{replica} counts in a configuration in force; take it out first"
                    )));
                }
                self.replicas.remove(&replica).ok_or(CommandError::NoSuchReplica(replica))?;
            }
            DatabaseChange::MarkReplica { replica, state } => {
                let is_rewind = matches!(state, ReplicaState::Incomplete { .. });
                if is_rewind && !self.is_following() && !self.may_discard_wal_of(replica) {
                    return Err(CommandError::Unsafe(format!("{replica} counts, and cannot be rewound now")));
                }
                let may_change_quarantine = self.may_change_quarantine(replica, state);
                let marked = self.replicas.get_mut(&replica).ok_or(CommandError::NoSuchReplica(replica))?;
                let changes_quarantine =
                    (marked.state == ReplicaState::Quarantined) != (state == ReplicaState::Quarantined);
                if changes_quarantine && !may_change_quarantine {
                    return Err(CommandError::Unsafe(format!(
                        "{replica} cannot enter or leave quarantine in this way"
                    )));
                }
                // Only passing the floor clears it, and an incomplete replica is not rewound again
                // (safety:rewound-past-floor).
                if matches!(marked.state, ReplicaState::Incomplete { .. })
                    && state != ReplicaState::Up
                    && !changes_quarantine
                {
                    return Err(CommandError::Unsafe(format!(
                        "{replica} is incomplete until it is past its floor"
                    )));
                }
                marked.state = state;
            }
            DatabaseChange::Join { current } => {
                if self.phase != Phase::Stable {
                    return Err(wrong_phase(self, "change its voters"));
                }
                if current.primary != self.current.primary {
                    return Err(CommandError::Unsafe("a change of voters keeps the primary".to_owned()));
                }
                // A lone primary holds no lease, so it must be fenced before another replica may count. It
                // gets its first voter by an election.
                if current.is_lone() || self.current.is_lone() {
                    return Err(CommandError::Unsafe(
                        "a lone primary gets its voters by an election".to_owned(),
                    ));
                }
                self.previous = vec![std::mem::replace(&mut self.current, current)];
                self.epoch = self.epoch.next_config();
                self.phase = Phase::Joint;
            }
            DatabaseChange::Stabilize { lineage } => {
                if !matches!(self.phase, Phase::Creating | Phase::Joint | Phase::Promoting { .. }) {
                    return Err(wrong_phase(self, "become stable"));
                }
                // The barrier has made the members that were set aside redundant (safety:repair-before-open).
                let members = self.members();
                self.replicas.retain(|id, replica| {
                    replica.state != ReplicaState::Quarantined || !members.contains(id)
                });
                self.lineage.extend(lineage);
                self.previous.clear();
                self.phase = Phase::Stable;
            }
            DatabaseChange::Elect { coordinator } => {
                if matches!(self.phase, Phase::Creating | Phase::Dropping | Phase::Following) {
                    return Err(wrong_phase(self, "elect a primary"));
                }
                self.epoch = self.epoch.next_primary();
                self.phase = Phase::Electing { coordinator };
            }
            DatabaseChange::Promote { coordinator, current } => {
                match self.phase {
                    Phase::Electing { coordinator: c } | Phase::QuorumLost { coordinator: c, .. }
                        if c == coordinator => {}
                    _ => return Err(wrong_phase(self, "promote a replica")),
                }
                if current.is_lone() && !self.current.is_lone() {
                    return Err(CommandError::Unsafe("an election keeps at least two copies".to_owned()));
                }
                let members = self.members();
                if current.members().any(|r| self.is_quarantined(r) && !members.contains(&r)) {
                    return Err(CommandError::Unsafe("a quarantined replica never counts".to_owned()));
                }
                let former = std::mem::replace(&mut self.current, current);
                if former.primary != self.current.primary {
                    self.primary_since = self.epoch.term();
                }
                if former != self.current && !self.previous.contains(&former) {
                    self.previous.push(former);
                }
                self.previous.retain(|c| *c != self.current);
                if self.previous.len() > MAX_PREVIOUS {
                    return Err(CommandError::LimitReached("too many interrupted elections".to_owned()));
                }
                self.phase = Phase::Promoting { coordinator };
            }
            DatabaseChange::LoseQuorum { coordinator, missing } => {
                match self.phase {
                    Phase::Electing { coordinator: c } | Phase::QuorumLost { coordinator: c, .. }
                        if c == coordinator => {}
                    _ => return Err(wrong_phase(self, "lose its quorum")),
                }
                self.phase = Phase::QuorumLost { coordinator, missing };
            }
            DatabaseChange::Recover { coordinator, survivor, quarantined } => {
                let Phase::QuorumLost { coordinator: found, .. } = self.phase else {
                    return Err(wrong_phase(self, "be recovered by force"));
                };
                if found != coordinator || !self.replicas.contains_key(&survivor) {
                    return Err(wrong_phase(self, "be recovered by this coordinator or from this replica"));
                }
                // An incomplete member must not count before the loss is recorded, or it could complete a cover
                // (safety:rewound-past-floor).
                if self.members().contains(&survivor)
                    && let Some(member) = self.replicas.get_mut(&survivor)
                    && matches!(member.state, ReplicaState::Incomplete { .. })
                {
                    member.state = ReplicaState::Up;
                }
                for replica in quarantined {
                    self.replicas.get_mut(&replica).ok_or(CommandError::NoSuchReplica(replica))?.state =
                        ReplicaState::Quarantined;
                }
                self.epoch = self.epoch.next_data_loss();
                if self.current.primary != survivor {
                    self.primary_since = self.epoch.term();
                }
                self.current = Configuration::lone(survivor);
                self.previous.clear();
                self.phase = Phase::Electing { coordinator };
            }
            DatabaseChange::HandOver { coordinator, current, end } => {
                if self.phase != (Phase::Electing { coordinator })
                    || !self.previous.is_empty()
                    || current.is_lone()
                {
                    return Err(wrong_phase(self, "be handed over"));
                }
                if current.primary != self.current.primary {
                    self.primary_since = self.epoch.term();
                }
                (self.current, self.phase) = (current, Phase::HandingOver { end });
            }
            DatabaseChange::Sleep { .. } if self.is_falling_asleep() => self.phase = Phase::Asleep,
            DatabaseChange::Sleep { .. } => return Err(wrong_phase(self, "sleep")),
            DatabaseChange::Wake { .. } if self.is_asleep() => self.phase = Phase::Waking,
            DatabaseChange::Wake { .. } => return Err(wrong_phase(self, "wake")),
            DatabaseChange::Switch { coordinator, to } => {
                if self.phase != Phase::Stable {
                    return Err(wrong_phase(self, "switch over"));
                }
                self.phase = Phase::Switching { coordinator, to };
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DatabaseId, Epoch, NodeId, Replica, ServerId};
    use std::collections::{BTreeMap, BTreeSet, HashSet};

    const COORDINATOR: NodeId = NodeId(1);

    fn stable() -> Database {
        let copy = |id| (ReplicaId(id), Replica { node: NodeId(id), state: ReplicaState::Up });
        Database {
            id: DatabaseId(1),
            server: ServerId(1),
            name: "app".to_owned(),
            version: 1,
            epoch: Epoch::new(0, 1, 0),
            phase: Phase::Stable,
            current: Configuration::new(ReplicaId(1), [ReplicaId(2), ReplicaId(3)], 1),
            primary_since: Epoch::new(0, 1, 0),
            previous: Vec::new(),
            replicas: (1..=3).map(copy).collect::<BTreeMap<_, _>>(),
            lineage: Vec::new(),
            operation: None,
            copies: 3,
            options: Default::default(),
        }
    }

    fn changes() -> Vec<DatabaseChange> {
        let [r1, r2, r3] = [1, 2, 3].map(ReplicaId);
        let coordinator = COORDINATOR;
        let mut changes = vec![
            DatabaseChange::Elect { coordinator },
            DatabaseChange::LoseQuorum { coordinator, missing: Vec::new() },
            DatabaseChange::Stabilize { lineage: None },
            DatabaseChange::Switch { coordinator, to: None },
            DatabaseChange::Recover { coordinator, survivor: r2, quarantined: BTreeSet::from([r1]) },
            DatabaseChange::DropReplica { replica: r3 },
            DatabaseChange::MarkReplica { replica: r3, state: ReplicaState::Down { since_ms: 0 } },
        ];
        for current in [
            Configuration::new(r1, [r2, r3], 1),
            Configuration::new(r1, [r3], 1),
            Configuration::new(r2, [r3], 1),
            Configuration::lone(r2),
        ] {
            changes.push(DatabaseChange::Join { current: current.clone() });
            changes.push(DatabaseChange::Promote { coordinator, current });
        }
        changes
    }

    /// A primary recognises an outdated record by epoch and phase. That works because, within an epoch, only
    /// the end of the election changes the voters; all other changes only remove previous configurations.
    #[test]
    fn epoch_and_phase_tell_configurations_apart() {
        let (mut seen, mut last) = (HashSet::from([stable()]), vec![stable()]);
        for _ in 0..6 {
            for before in std::mem::take(&mut last) {
                for change in changes() {
                    let mut after = before.clone();
                    if after.change(change.clone()).is_err() || after.check().is_err() {
                        continue;
                    }
                    let elected = matches!(before.phase, Phase::Electing { .. } | Phase::QuorumLost { .. })
                        && matches!(after.phase, Phase::Promoting { .. });
                    if after.epoch == before.epoch && !elected {
                        assert_eq!(after.current, before.current, "{change:?}");
                        assert!(after.previous.iter().all(|c| before.previous.contains(c)), "{change:?}");
                    }
                    if seen.insert(after.clone()) {
                        last.push(after);
                    }
                }
            }
        }
        assert!(seen.iter().any(|record| record.epoch.data_loss == 1 && record.phase == Phase::Stable));
    }
}
