//! The steps of [`ServerOwnership`] as the model takes them, and their mutants.

use quorate_model::regions::ownership::{RegionRole, ServerOwnership};

/// The end of the WAL is the set of its commits, one bit for each.
pub type OwnershipRecord = ServerOwnership<u8>;

#[derive(Clone, Copy)]
pub struct OwnershipRules {
    pub name: &'static str,
    /// With the commits that the region has.
    pub hear: fn(&OwnershipRecord, &OwnershipRecord, u8) -> OwnershipRecord,
    pub cancel: fn(&OwnershipRecord) -> Option<OwnershipRecord>,
    pub force: fn(&OwnershipRecord) -> Option<OwnershipRecord>,
    pub after_outage: fn(&OwnershipRecord) -> OwnershipRecord,
    pub keeps_surplus: bool,
}

pub const DAEMON: OwnershipRules = OwnershipRules {
    name: "the daemon's rules",
    hear: |own, theirs, commits| own.hear(theirs, |end| *end == commits),
    cancel: OwnershipRecord::cancel,
    force: OwnershipRecord::force,
    after_outage: OwnershipRecord::after_outage,
    keeps_surplus: true,
};

pub const MUTANTS: [OwnershipRules; 8] = [
    OwnershipRules {
        name: "take an offer back without an answer",
        cancel: |own| {
            matches!(own.role, RegionRole::Closed(Some(_)))
                .then_some(OwnershipRecord { role: RegionRole::Owner, ..*own })
        },
        ..DAEMON
    },
    OwnershipRules {
        name: "take an offer without its WAL",
        hear: |own, theirs, _| own.hear(theirs, |_| true),
        ..DAEMON
    },
    OwnershipRules {
        name: "take a replayed offer",
        hear: |own, theirs, commits| match own.role {
            RegionRole::Follower => {
                (DAEMON.hear)(&OwnershipRecord { attempt: 0, ..own.clone() }, theirs, commits)
            }
            _ => (DAEMON.hear)(own, theirs, commits),
        },
        ..DAEMON
    },
    OwnershipRules {
        name: "open on the answer to an earlier attempt",
        hear: |own, theirs, commits| match theirs.role {
            RegionRole::Follower => {
                (DAEMON.hear)(own, &OwnershipRecord { attempt: u64::MAX, ..theirs.clone() }, commits)
            }
            _ => (DAEMON.hear)(own, theirs, commits),
        },
        ..DAEMON
    },
    OwnershipRules {
        name: "force the generation that was offered",
        force: |own| own.force().map(|forced| OwnershipRecord { generation: own.generation + 1, ..forced }),
        ..DAEMON
    },
    OwnershipRules { name: "return open after an outage", after_outage: OwnershipRecord::clone, ..DAEMON },
    OwnershipRules {
        name: "never answer an offer that is declined",
        hear: |own, theirs, commits| match (DAEMON.hear)(own, theirs, commits) {
            next if next.role == RegionRole::Follower && next.generation == own.generation => own.clone(),
            next => next,
        },
        ..DAEMON
    },
    OwnershipRules { name: "follow without keeping the surplus", keeps_surplus: false, ..DAEMON },
];
