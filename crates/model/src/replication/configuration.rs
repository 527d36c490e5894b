//! Configurations and their quorums. See docs/internals/safety.md.
//!
//! A commit needs the primary and any `k` voters. A fence set *covers* a configuration when it meets every such
//! write quorum: then nothing more can be acknowledged in it, and everything that was is held by a member of the
//! fence set.

use crate::ids::ReplicaId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The members of a database, and how many of them a commit needs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Configuration {
    pub primary: ReplicaId,
    /// Standbys whose flushes count; never the primary. Empty for a single copy, and after a forced recovery, when no
    /// commit can be acknowledged until a second replica exists (safety:valid-configuration).
    pub voters: BTreeSet<ReplicaId>,
    /// How many voters a commit needs beside the primary; 1 <= k, and k <= voters when there are any
    /// (safety:valid-configuration). Zero only for a single copy.
    pub k: u32,
}

impl Configuration {
    pub fn new(primary: ReplicaId, voters: impl IntoIterator<Item = ReplicaId>, k: u32) -> Self {
        Configuration { primary, voters: voters.into_iter().collect(), k }
    }

    /// The first is the primary, and a commit needs one of the others. `None` of fewer than two.
    pub fn of(replicas: impl IntoIterator<Item = ReplicaId>) -> Option<Self> {
        Configuration::of_any(replicas).filter(|all| !all.is_lone())
    }

    /// Like [`Configuration::of`], but one replica is a lone primary.
    pub fn of_any(replicas: impl IntoIterator<Item = ReplicaId>) -> Option<Self> {
        let mut replicas = replicas.into_iter();
        Some(Configuration::new(replicas.next()?, replicas, 1))
    }

    /// A primary without voters: it serves reads, and every commit waits.
    pub fn lone(primary: ReplicaId) -> Self {
        Configuration { primary, voters: BTreeSet::new(), k: 1 }
    }

    /// The only copy of a database for development. It commits alone.
    pub fn single(primary: ReplicaId) -> Self {
        Configuration { k: 0, ..Configuration::lone(primary) }
    }

    pub fn is_single(&self) -> bool {
        self.k == 0 && self.is_lone()
    }

    pub fn is_lone(&self) -> bool {
        self.voters.is_empty()
    }

    /// Checks the part of the membership invariant that concerns a single configuration
    /// (safety:valid-configuration).
    pub fn is_valid(&self) -> bool {
        let enough = self.k as usize <= self.voters.len() || self.is_lone() && self.k == 1;
        self.k >= 1 && enough && !self.voters.contains(&self.primary)
    }

    pub fn contains(&self, replica: ReplicaId) -> bool {
        self.primary == replica || self.voters.contains(&replica)
    }

    pub fn members(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        std::iter::once(self.primary).chain(self.voters.iter().copied())
    }

    /// Whether the fence set `fenced` meets every write quorum: it holds the primary, or so many voters that
    /// fewer than `k` are left (`|F| >= voters - k + 1`).
    pub fn is_covered_by(&self, fenced: &BTreeSet<ReplicaId>) -> bool {
        if fenced.contains(&self.primary) {
            return true;
        }
        let fenced_voters = self.voters.intersection(fenced).count();
        fenced_voters + self.k as usize > self.voters.len()
    }

    /// The members whose replies could still complete the cover; empty when it is complete.
    pub fn missing_for_cover(&self, fenced: &BTreeSet<ReplicaId>) -> Vec<ReplicaId> {
        if self.is_covered_by(fenced) {
            return Vec::new();
        }
        self.members().filter(|r| !fenced.contains(r)).collect()
    }

    /// Until when the primary holds the lease of this configuration: the `k`-th latest of its voters' grants,
    /// because every fence set that covers without the primary meets every `k` voters. `None` with fewer grants.
    pub fn lease_until(&self, granted_until: impl Fn(ReplicaId) -> Option<u64>) -> Option<u64> {
        self.reached_by_quorum(granted_until)
    }

    /// The highest value that `k` voters have reached: the `k`-th highest of all. `None` when fewer have any.
    pub fn reached_by_quorum(&self, value: impl Fn(ReplicaId) -> Option<u64>) -> Option<u64> {
        let mut values: Vec<u64> = self.voters.iter().filter_map(|r| value(*r)).collect();
        values.sort_unstable_by(|a, b| b.cmp(a));
        values.get((self.k as usize).checked_sub(1)?).copied()
    }

    /// The primary's `synchronous_standby_names`. Never empty (safety:explicit-sync-names): a lone primary
    /// gets a name that no walreceiver uses, so its commits wait.
    pub fn sync_names(&self) -> String {
        if self.is_single() {
            return SINGLE_SYNC_NAMES.to_owned();
        }
        if self.is_lone() {
            return SENTINEL_SYNC_NAMES.to_owned();
        }
        let names: Vec<String> = self.voters.iter().map(|r| r.standby_name()).collect();
        format!("ANY {} ({})", self.k, names.join(", "))
    }
}

/// What a replica uses for `synchronous_standby_names` when no configuration names it primary: a sentinel that
/// no tunnel ever presents, so that a stray commit waits instead of being acknowledged
/// (safety:explicit-sync-names).
pub const SENTINEL_SYNC_NAMES: &str = "ANY 1 (quorate_nobody)";

/// How such a database is marked.
pub const SINGLE_COPY: &str = "one replica, for development only: it has no failover and no backups";

/// Stands for the empty `synchronous_standby_names` of a single copy, which must not arise by accident.
pub const SINGLE_SYNC_NAMES: &str = "single copy";

/// The value that PostgreSQL gets for these names.
pub fn sync_names_setting(names: &str) -> &str {
    if names == SINGLE_SYNC_NAMES { "" } else { names }
}

/// Revokes `UPDATE` on `pg_settings` in the current database. PostgreSQL grants it to `PUBLIC`, and such an
/// update is a SET whose text need not name the setting (`WHERE name LIKE 'synch%'`). The change is recorded
/// as an initial privilege, so that dumps omit it. It does not wait for the quorum: a new primary that lacks
/// it runs it again.
pub const CLOSE_SETTINGS_VIEW: &str = "DO $do$ BEGIN
    IF pg_catalog.has_table_privilege('public', 'pg_catalog.pg_settings', 'UPDATE') THEN
        PERFORM pg_catalog.set_config('synchronous_commit', 'local', true),
            pg_catalog.set_config('allow_system_table_mods', 'on', true);
        REVOKE UPDATE ON pg_catalog.pg_settings FROM PUBLIC;
        UPDATE pg_catalog.pg_init_privs i SET initprivs = c.relacl FROM pg_catalog.pg_class c
            WHERE c.oid = 'pg_catalog.pg_settings'::pg_catalog.regclass
            AND i.objoid = c.oid AND i.classoid = 'pg_catalog.pg_class'::pg_catalog.regclass AND i.objsubid = 0;
    END IF;
END $do$";

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &[u64]) -> BTreeSet<ReplicaId> {
        ids.iter().copied().map(ReplicaId).collect()
    }

    fn subsets(of: &[ReplicaId]) -> impl Iterator<Item = BTreeSet<ReplicaId>> + '_ {
        (0..1u32 << of.len())
            .map(move |bits| (0..of.len()).filter(|i| bits >> i & 1 == 1).map(|i| of[i]).collect())
    }

    #[test]
    fn three_copies_one_ack() {
        let c = Configuration::new(ReplicaId(1), [ReplicaId(2), ReplicaId(3)], 1);
        assert!(c.is_covered_by(&set(&[1])));
        assert!(c.is_covered_by(&set(&[2, 3])));
        assert!(!c.is_covered_by(&set(&[2])), "the mutant F={{S1}} must not pass");
        assert!(!c.is_covered_by(&set(&[])));
        assert_eq!(c.sync_names(), "ANY 1 (r2, r3)");
        assert_eq!(c.missing_for_cover(&set(&[2])), vec![ReplicaId(1), ReplicaId(3)]);
    }

    /// Nothing is ever acknowledged in it, so nothing needs to be covered.
    #[test]
    fn a_lone_primary_acknowledges_nothing() {
        let c = Configuration::lone(ReplicaId(1));
        assert!(c.is_valid());
        assert!(c.is_covered_by(&set(&[])));
        assert_eq!(c.sync_names(), SENTINEL_SYNC_NAMES);
        assert_eq!(c.lease_until(|_| Some(7)), None);
        assert!(!Configuration::new(ReplicaId(1), [], 2).is_valid());
    }

    /// Checks by brute force that a set covers exactly when it meets every write quorum
    /// (safety:quorum-intersection).
    #[test]
    fn cover_meets_every_write_quorum() {
        for voters in 1..=4u64 {
            for k in 1..=voters as u32 {
                let c = Configuration::new(ReplicaId(0), (1..=voters).map(ReplicaId), k);
                let all: Vec<ReplicaId> = c.members().collect();
                let quorums: Vec<_> =
                    subsets(&all).filter(|q| q.contains(&c.primary) && q.len() > k as usize).collect();
                for fenced in subsets(&all) {
                    let meets_all = quorums.iter().all(|q| !q.is_disjoint(&fenced));
                    assert_eq!(c.is_covered_by(&fenced), meets_all, "{c:?} {fenced:?}");
                }
            }
        }
    }
}
