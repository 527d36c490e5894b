//! The questions that other crates ask about a database's state. Management crates never name [`Phase`](crate::Phase).
//!
//! A question that covers several phases matches them all, so a new phase does not compile until each has an answer.
//! `apply` asks some of these questions: changing an answer changes how old log entries replay.
#![deny(clippy::wildcard_enum_match_arm)]

use super::ActivityState;
use crate::Phase::*;
use crate::availability::InterruptionCause;
use crate::imports::{FROZEN_UNTIL, IMPORT_SOURCE};
use crate::regions::servers::GeoServer;
use crate::sleep::{WAKE_LIMIT_MS, WOKEN_AT};
use crate::tenants::REFUSES_LOGINS;
use crate::{Database, DatabaseId, NodeId, PartitionMap, Position, ReplicaId};

/// Existence, home and activity, as far as the record alone tells them.
impl Database {
    #[inline]
    pub fn is_creating(&self) -> bool {
        matches!(self.phase, Creating)
    }

    #[inline]
    pub fn is_dropping(&self) -> bool {
        matches!(self.phase, Dropping)
    }

    /// Whether another region owns the database.
    #[inline]
    pub fn is_following(&self) -> bool {
        matches!(self.phase, Following)
    }

    #[inline]
    pub fn is_asleep(&self) -> bool {
        matches!(self.phase, Asleep)
    }

    /// Falling asleep is stored as a switchover to the primary itself.
    #[inline]
    pub fn is_falling_asleep(&self) -> bool {
        matches!(self.phase, Switching { to, .. } if to == Some(self.current.primary))
    }

    /// Whether the creation has ended, and no drop has begun.
    pub fn is_established(&self) -> bool {
        match self.phase {
            Creating | Dropping => false,
            Stable | Joint | Following | HandingOver { .. } | Asleep | Waking => true,
            Electing { .. } | Promoting { .. } | Switching { .. } | QuorumLost { .. } => true,
        }
    }

    /// Whether the database accepts logins in this region, or will again after a failover or a wake.
    pub fn is_in_service(&self) -> bool {
        match self.phase {
            Creating | Dropping | Following => false,
            Stable | Joint | HandingOver { .. } | Asleep | Waking => true,
            Electing { .. } | Promoting { .. } | Switching { .. } | QuorumLost { .. } => true,
        }
    }

    /// Whether the database is in service, or will be once it is created.
    pub fn is_served_here(&self) -> bool {
        self.is_in_service() || self.is_creating()
    }

    /// Whether the replicas' instances are meant to run.
    pub fn runs_postgres(&self) -> bool {
        match self.phase {
            Dropping | Asleep => false,
            Creating | Stable | Joint | Following | HandingOver { .. } | Waking => true,
            Electing { .. } | Promoting { .. } | Switching { .. } | QuorumLost { .. } => true,
        }
    }

    /// Whether the instances in this region archive WAL and take backups, given an archive.
    pub fn may_archive(&self) -> bool {
        self.is_in_service() && self.runs_postgres()
    }

    /// Whether the replicas count against `awake_memory`.
    pub fn uses_awake_memory(&self) -> bool {
        match self.phase {
            Dropping | Following | Asleep => false,
            Creating | Stable | Joint | HandingOver { .. } | Waking => true,
            Electing { .. } | Promoting { .. } | Switching { .. } | QuorumLost { .. } => true,
        }
    }

    /// Whether nothing is changing the database, so that a replica may be moved.
    pub fn is_at_rest(&self) -> bool {
        match self.phase {
            Stable | Following | Asleep => self.operation.is_none(),
            Creating | Joint | Dropping | HandingOver { .. } | Waking => false,
            Electing { .. } | Promoting { .. } | Switching { .. } | QuorumLost { .. } => false,
        }
    }

    /// Whether the database is closed by an order rather than by a failure.
    pub fn is_in_planned_change(&self) -> bool {
        match self.phase {
            Creating | Switching { .. } | Dropping | HandingOver { .. } => true,
            Stable | Joint | Following | Asleep | Waking => false,
            Electing { .. } | Promoting { .. } | QuorumLost { .. } => false,
        }
    }

    /// Whether the replica counts as one of the database's copies. A follower's replicas are in no configuration.
    pub fn counts_copy(&self, replica: ReplicaId) -> bool {
        self.is_following() || self.current.contains(replica)
    }

    /// Where the WAL ends, once the database has stopped for a switch of regions.
    pub fn handover_end(&self) -> Option<Position> {
        if let HandingOver { end } = self.phase { Some(end) } else { None }
    }
}

/// The state of the primary and its voters.
impl Database {
    #[inline]
    pub fn is_stable(&self) -> bool {
        matches!(self.phase, Stable)
    }

    #[inline]
    pub fn is_changing_voters(&self) -> bool {
        matches!(self.phase, Joint)
    }

    #[inline]
    pub fn is_electing(&self) -> bool {
        matches!(self.phase, Electing { .. })
    }

    #[inline]
    pub fn has_lost_quorum(&self) -> bool {
        matches!(self.phase, QuorumLost { .. })
    }

    /// Whether the primary has passed a barrier, so that its timeline is in every later history (safety:archived-prefix).
    pub fn has_confirmed_primary(&self) -> bool {
        match self.phase {
            Stable | Joint | Switching { .. } => true,
            Creating | Dropping | Following | HandingOver { .. } | Asleep | Waking => false,
            Electing { .. } | Promoting { .. } | QuorumLost { .. } => false,
        }
    }

    /// Whether the primary is confirmed, and is not about to stop.
    pub fn is_settled(&self) -> bool {
        match self.phase {
            Stable | Joint => true,
            Creating | Dropping | Following | HandingOver { .. } | Asleep | Waking => false,
            Electing { .. } | Promoting { .. } | Switching { .. } | QuorumLost { .. } => false,
        }
    }

    /// Whether a change of the primary or the voters is under way that ends without an operator.
    pub fn is_reconfiguring(&self) -> bool {
        match self.phase {
            Joint | Electing { .. } | Promoting { .. } | Switching { .. } => true,
            Creating | Stable | Dropping | Following | HandingOver { .. } | Asleep | Waking => false,
            QuorumLost { .. } => false,
        }
    }

    /// The primary, or the replica that is meant to become it after a creation or a sleep. `None` during an election.
    pub fn designated_primary(&self) -> Option<ReplicaId> {
        match self.phase {
            Electing { .. } | QuorumLost { .. } | Dropping | Following | HandingOver { .. } => None,
            Creating | Stable | Joint | Asleep | Waking => Some(self.current.primary),
            Promoting { .. } | Switching { .. } => Some(self.current.primary),
        }
    }

    /// What an interruption is attributed to if no gate is open now.
    pub fn interruption_cause(&self) -> InterruptionCause {
        match self.phase {
            Switching { .. } | HandingOver { .. } => InterruptionCause::Switchover,
            QuorumLost { .. } => InterruptionCause::QuorumLost,
            Creating | Stable | Joint | Dropping | Following | Asleep | Waking => InterruptionCause::Failover,
            Electing { .. } | Promoting { .. } => InterruptionCause::Failover,
        }
    }
}

/// Questions that need more than the record.
impl PartitionMap {
    /// Whether a database with a replica on the node is electing or promoting a primary.
    pub fn has_election_on(&self, node: NodeId) -> bool {
        self.databases.on_node(node).any(|database| match database.phase {
            Electing { .. } | Promoting { .. } => true,
            Creating | Stable | Joint | Dropping | Following | Asleep | Waking => false,
            HandingOver { .. } | Switching { .. } | QuorumLost { .. } => false,
        })
    }

    /// Whether the database is in the map, and no drop has begun.
    pub fn database_exists(&self, id: DatabaseId) -> bool {
        self.databases.get(&id).is_some_and(|database| !database.is_dropping())
    }

    /// Whether the database was dropped, and its data is kept for `UNDROP DATABASE`.
    pub fn keeps_dropped(&self, id: DatabaseId) -> bool {
        self.tenants.dropped.contains_key(&id)
    }

    /// Whether the database is kept with commits that the other region may lack.
    pub fn keeps_surplus(&self, id: DatabaseId) -> bool {
        self.tenants.dropped.get(&id).is_some_and(|kept| kept.is_surplus())
    }

    pub fn is_importing(&self, database: DatabaseId) -> bool {
        self.database_fact(database, IMPORT_SOURCE).is_some()
    }

    pub fn is_frozen(&self, database: DatabaseId) -> bool {
        self.database_value(database, &FROZEN_UNTIL).is_some()
    }

    /// Whether sessions that are logged in get new backends.
    pub fn gives_backends(&self, database: DatabaseId) -> bool {
        let is_replaced = self.keeps_dropped(database) && self.upgrade_of(database).is_some();
        !self.is_frozen(database) && !is_replaced && !self.has_flag(database, &REFUSES_LOGINS)
    }

    /// Whether the database is to stop for a planned switch.
    pub fn is_draining(&self, database: &Database) -> bool {
        self.geo_of(database).is_some_and(GeoServer::is_draining)
    }

    /// Whether the database must not serve until the other region has answered (safety:returns-closed).
    pub fn is_closed(&self, database: &Database) -> bool {
        self.geo_of(database).is_some_and(GeoServer::is_closed)
    }

    /// Whether the database is closed only because it sleeps, falls asleep or wakes. A slow wake is an outage instead.
    pub fn is_dormant(&self, database: &Database, now_ms: u64) -> bool {
        match self.activity(database) {
            ActivityState::Asleep => {
                self.waits_for_memory(database, now_ms).is_none_or(|waited_ms| waited_ms < WAKE_LIMIT_MS)
            }
            ActivityState::FallingAsleep => true,
            ActivityState::Waking => self.is_waking(database, now_ms),
            ActivityState::Awake | ActivityState::Stopped => false,
        }
    }

    /// Whether a wake is under way, and has not exceeded [`WAKE_LIMIT_MS`].
    pub fn is_waking(&self, database: &Database, now_ms: u64) -> bool {
        self.activity(database) == ActivityState::Waking
            && self.database_value(database.id, &WOKEN_AT).is_some_and(|at_ms| now_ms < at_ms + WAKE_LIMIT_MS)
    }

    /// Whether the database is dormant, or still asleep because its wake finds no memory.
    pub fn is_closed_for_sleep(&self, database: &Database, now_ms: u64) -> bool {
        database.is_asleep() || self.is_dormant(database, now_ms)
    }
}
