//! The map's record of a database.

use crate::{
    Configuration, DatabaseId, Epoch, HistoryEntry, NodeId, OperationId, Position, ReplicaId, ServerId,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Database {
    pub id: DatabaseId,
    pub server: ServerId,
    pub name: String,
    /// Compare-and-set token: bumped by every change, so that a decision is carried out only against the record
    /// it was made from (safety:compare-and-set).
    pub version: u64,
    pub epoch: Epoch,
    pub phase: Phase,
    /// The configuration in force, or being brought into force.
    pub current: Configuration,
    /// The term since which `current.primary` has been the primary or the candidate without interruption.
    pub primary_since: Epoch,
    /// Configurations that a fence set must cover besides `current` (safety:fence-covers-all): set in Joint,
    /// Electing, Promoting and QuorumLost, empty in Stable. More than one, when an election interrupted a
    /// change before its barrier.
    pub previous: Vec<Configuration>,
    /// All replicas. Those in no configuration are learners, unless they are quarantined.
    pub replicas: BTreeMap<ReplicaId, Replica>,
    pub lineage: Vec<HistoryEntry>,
    pub operation: Option<OperationId>,
    /// The number of replicas to keep, including the primary.
    pub copies: u32,
    pub options: DatabaseOptions,
}

/// The options of `ALTER DATABASE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DatabaseOptions {
    pub reads: Reads,
    pub commits: Commits,
    pub outcomes: OutcomeTracking,
    pub pool_mode: PoolMode,
    /// Server connections that the sessions of one node may share, in transaction mode.
    pub pool_size: u16,
}

impl Default for DatabaseOptions {
    fn default() -> Self {
        DatabaseOptions {
            reads: Reads::default(),
            commits: Commits::default(),
            outcomes: OutcomeTracking::default(),
            pool_mode: PoolMode::default(),
            pool_size: DEFAULT_POOL_SIZE,
        }
    }
}

/// The same as PgBouncer's `default_pool_size`. It keeps several processors busy, and the pools of four nodes
/// fit into an instance's default `max_connections`.
pub const DEFAULT_POOL_SIZE: u16 = 20;

impl DatabaseOptions {
    pub fn set(&mut self, option: DatabaseOption) {
        match option {
            DatabaseOption::Reads(reads) => self.reads = reads,
            DatabaseOption::Commits(commits) => self.commits = commits,
            DatabaseOption::Outcomes(outcomes) => self.outcomes = outcomes,
            DatabaseOption::PoolMode(mode) => self.pool_mode = mode,
            DatabaseOption::PoolSize(size) => self.pool_size = size,
        }
    }
}

/// When the primary's gate may release a result. See docs/guarantees.md.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Reads {
    /// While it holds a lease of its voters.
    #[default]
    Lease,
    /// After a round trip in which a voter confirms the primary's term. This relies on no clock.
    Confirm,
}

/// What ensures that an acknowledged commit is on a quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Commits {
    /// PostgreSQL waits for the quorum, and the guard refuses statements that would turn that off.
    #[default]
    Guarded,
    /// The gate checks the WAL position that a quorum has acknowledged, regardless of the session's settings.
    Strict,
}

/// Whether the proxy asks the next primary for the outcome of a commit whose reply was lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OutcomeTracking {
    /// The proxy reads the transaction id before each commit.
    #[default]
    Tracked,
    Untracked,
}

/// For how long a client has a server connection of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PoolMode {
    /// As long as it is connected.
    #[default]
    Session,
    /// For one transaction, or longer while the backend holds session state that cannot be restored
    /// elsewhere.
    Transaction,
}

macro_rules! names {
    ($($option:ident: $($variant:ident $name:literal),*;)*) => {$(
        impl $option {
            pub fn name(self) -> &'static str {
                match self { $($option::$variant => $name,)* }
            }

            pub fn named(name: &str) -> Option<$option> {
                [$($option::$variant),*].into_iter().find(|value| value.name() == name)
            }
        }
    )*};
}

names! {
    Reads: Lease "lease", Confirm "confirm";
    Commits: Guarded "guarded", Strict "strict";
    OutcomeTracking: Tracked "tracked", Untracked "untracked";
    PoolMode: Session "session", Transaction "transaction";
}

/// One option, which an operator may change at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum DatabaseOption {
    Reads(Reads),
    Commits(Commits),
    Outcomes(OutcomeTracking),
    PoolMode(PoolMode),
    /// At least 1.
    PoolSize(u16),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Replica {
    pub node: NodeId,
    pub state: ReplicaState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReplicaState {
    Up,
    /// Unavailable since then, in Unix milliseconds by the coordinator's clock. Used only to time its
    /// replacement.
    Down {
        since_ms: u64,
    },
    /// Given up by a forced recovery: it never counts again and is not started. Its data stays on its node until an
    /// operator drops it. A member is only set aside, until a barrier passes or an election needs it again.
    Quarantined,
    /// It discards WAL that is not in the history. It may lack commits that it acknowledged until it is past
    /// `floor`, the former end of its WAL (safety:rewound-past-floor).
    Incomplete {
        floor: Position,
    },
}

impl ReplicaState {
    /// Whether a replica in this state may count in a write quorum or in a fence set
    /// (safety:only-voters-count, safety:rewound-past-floor).
    pub fn may_count(self) -> bool {
        !matches!(self, ReplicaState::Incomplete { .. } | ReplicaState::Quarantined)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Phase {
    /// The first primary is being initialised and copied to the voters. The gate has never been open.
    Creating,
    Stable,
    /// Voters are being changed; commits may be acknowledged under `previous` or `current`.
    Joint,
    Electing {
        coordinator: NodeId,
    },
    Promoting {
        coordinator: NodeId,
    },
    /// The gate drains sessions while `to` receives the rest of the WAL.
    Switching {
        coordinator: NodeId,
        to: Option<ReplicaId>,
    },
    /// No fence set covers. The election waits for replies from `missing`.
    QuorumLost {
        coordinator: NodeId,
        missing: Vec<ReplicaId>,
    },
    Dropping,
    /// Another region owns it. All replicas are standbys and learners, and `current` names none of them. Since 0.9, like
    /// those below.
    Following,
    /// It has stopped for a switch to the other region. Every member has the WAL up to `end`.
    HandingOver {
        end: Position,
    },
    /// No replica runs. The next primary is elected when somebody needs it.
    Asleep,
    /// The replicas are starting, for an election.
    Waking,
}

impl Phase {
    pub fn name(&self) -> &'static str {
        match self {
            Phase::Creating => "creating",
            Phase::Stable => "stable",
            Phase::Joint => "joint",
            Phase::Electing { .. } => "electing",
            Phase::Promoting { .. } => "promoting",
            Phase::Switching { .. } => "switching",
            Phase::QuorumLost { .. } => "quorum lost",
            Phase::Dropping => "dropping",
            Phase::Following => "following",
            Phase::HandingOver { .. } => "handing over",
            Phase::Asleep => "asleep",
            Phase::Waking => "waking",
        }
    }

    pub fn coordinator(&self) -> Option<NodeId> {
        match self {
            Phase::Electing { coordinator }
            | Phase::Promoting { coordinator }
            | Phase::Switching { coordinator, .. }
            | Phase::QuorumLost { coordinator, .. } => Some(*coordinator),
            _ => None,
        }
    }
}

impl Database {
    /// The primary that clients may be sent to: none while one is being elected.
    pub fn primary(&self) -> Option<ReplicaId> {
        match self.phase {
            Phase::Stable | Phase::Joint | Phase::Promoting { .. } | Phase::Switching { .. } => {
                Some(self.current.primary)
            }
            _ => None,
        }
    }

    pub fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        self.replicas.get(&replica).map(|r| r.node)
    }

    pub fn primary_node(&self) -> Option<NodeId> {
        self.node_of(self.primary()?)
    }

    /// The replica whose node directs archiving and scrubs: the primary, or in a following region the oldest copy that
    /// is up.
    pub fn lead_replica(&self) -> Option<ReplicaId> {
        if !self.is_following() {
            return self.primary();
        }
        self.replicas.iter().find(|(_, replica)| replica.state == ReplicaState::Up).map(|(id, _)| *id)
    }

    pub fn lead_node(&self) -> Option<NodeId> {
        self.node_of(self.lead_replica()?)
    }

    /// All configurations that a fence set must cover (safety:fence-covers-all).
    pub fn configurations(&self) -> impl Iterator<Item = &Configuration> {
        std::iter::once(&self.current).chain(self.previous.iter())
    }

    /// Members of any configuration in force. Only their flushes count (safety:valid-configuration,
    /// safety:only-voters-count).
    pub fn members(&self) -> BTreeSet<ReplicaId> {
        self.configurations().flat_map(|c| c.members()).collect()
    }

    /// Whether the fence set covers every configuration in force (safety:fence-covers-all).
    pub fn is_covered_by(&self, fenced: &BTreeSet<ReplicaId>) -> bool {
        let fenced = self.with_repaired(fenced);
        self.configurations().all(|c| c.is_covered_by(&fenced))
    }

    /// The last elected primary answers for the members under repair: a cover has already ended the earlier terms, and
    /// it holds all that they acknowledged (safety:repair-before-open).
    fn with_repaired(&self, fenced: &BTreeSet<ReplicaId>) -> BTreeSet<ReplicaId> {
        let mut all = fenced.clone();
        if fenced.contains(&self.current.primary) {
            all.extend(self.members().into_iter().filter(|r| self.is_under_repair(*r)));
        }
        all
    }

    fn is_under_repair(&self, member: ReplicaId) -> bool {
        self.is_barred(member) || !self.replicas.contains_key(&member)
    }

    pub fn missing_for_cover(&self, fenced: &BTreeSet<ReplicaId>) -> Vec<ReplicaId> {
        let fenced = self.with_repaired(fenced);
        let missing: BTreeSet<ReplicaId> =
            self.configurations().flat_map(|c| c.missing_for_cover(&fenced)).collect();
        missing.into_iter().collect()
    }

    /// Whether a replica is known not to count: see [`ReplicaState::may_count`].
    pub fn is_barred(&self, replica: ReplicaId) -> bool {
        self.replicas.get(&replica).is_some_and(|r| !r.state.may_count())
    }

    /// Whether a voter of the current configuration is incomplete, set aside or dropped. No gate is opened until it
    /// is complete or replaced (safety:repair-before-open).
    pub fn has_voter_under_repair(&self) -> bool {
        self.current.voters.iter().any(|r| self.is_under_repair(*r))
    }

    /// Whether a voter is under repair, or any member is incomplete. Release 0.9 accepts neither.
    pub(crate) fn has_member_under_repair(&self) -> bool {
        !self.is_following()
            && (self.has_voter_under_repair() || self.members().into_iter().any(|r| self.is_barred(r)))
    }

    /// Replicas that may become voters.
    pub fn learners(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        let members = self.members();
        self.copies().filter(move |r| !members.contains(r))
    }

    /// All replicas that are not quarantined.
    pub fn copies(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        self.replicas.iter().filter(|(_, r)| r.state != ReplicaState::Quarantined).map(|(id, _)| *id)
    }

    /// The number of voters that the database should have.
    pub fn wanted_voters(&self) -> usize {
        (self.copies as usize).saturating_sub(1).max(1)
    }

    pub fn is_quarantined(&self, replica: ReplicaId) -> bool {
        self.replicas.get(&replica).is_some_and(|r| r.state == ReplicaState::Quarantined)
    }

    /// The replicas on a node, without quarantined ones.
    pub fn replicas_on(&self, node: NodeId) -> impl Iterator<Item = ReplicaId> + '_ {
        self.copies().filter(move |id| self.node_of(*id) == Some(node))
    }

    /// Whether no voter exists to acknowledge a commit: after a forced recovery, until a second replica is
    /// ready.
    pub fn is_read_only(&self) -> bool {
        self.current.is_lone() && !self.current.is_single() && !self.is_following()
    }

    /// Invariants of the record itself (safety:valid-configuration). Checked after every change.
    pub fn check(&self) -> Result<(), &'static str> {
        if self.is_following() {
            return Ok(());
        }
        if self.copies == 1 {
            let is_whole = self.current.is_single()
                && self.previous.is_empty()
                && self.replicas.keys().eq([&self.current.primary]);
            return is_whole.then_some(()).ok_or("a database that was created with one copy keeps that one");
        }
        for c in self.configurations() {
            if !c.is_valid() {
                return Err("a configuration must have k >= 1 voters besides its primary");
            }
        }
        if !self.replicas.get(&self.current.primary).is_some_and(|primary| primary.state.may_count()) {
            return Err("the primary must be a complete replica");
        }
        if self.epoch.data_loss == 0 && self.configurations().any(Configuration::is_lone) {
            return Err("only a forced recovery leaves a primary without voters");
        }
        let is_closed = matches!(
            self.phase,
            Phase::Electing { .. } | Phase::Promoting { .. } | Phase::QuorumLost { .. } | Phase::Dropping
        );
        if !is_closed && self.members().iter().any(|r| self.is_quarantined(*r)) {
            return Err("a quarantined replica never counts");
        }
        if !is_closed && self.has_member_under_repair() {
            return Err("a replica that is incomplete or dropped cannot be a member of an open database");
        }
        if matches!(self.phase, Phase::Stable | Phase::Creating | Phase::Switching { .. } | Phase::Asleep)
            && !self.previous.is_empty()
        {
            return Err("a settled database has no previous configuration");
        }
        if self.phase == Phase::Joint && self.previous.is_empty() {
            return Err("a joint configuration needs its previous one");
        }
        Ok(())
    }
}
