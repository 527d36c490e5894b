//! Turns promises and limits into groups with weights, in hundredths of a CPU, and quotas. Pure.

use quorate_model::{ReplicaId, ServerId};
use std::collections::{BTreeMap, BTreeSet};

/// Thousandths of a CPU, so that a server without a promise never stands still.
const LEAST_UNPROMISED: u64 = 50;
const LEAST_QUOTA: u64 = 10;

/// A parent sorts before its children.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CpuGroup {
    Daemon,
    Background,
    System(ServerId),
    Server(ServerId),
    Sessions(ServerId, ReplicaId),
    Autovacuum(ServerId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CpuShare {
    pub weight: u64,
    pub max_millicores: Option<u64>,
}

/// A replica's promise and limit, in thousandths of a CPU.
#[derive(Clone, Copy, Debug)]
pub struct CpuClaim {
    pub server: ServerId,
    pub replica: ReplicaId,
    pub is_primary: bool,
    pub promised: Option<u64>,
    pub max_millicores: Option<u64>,
}

impl CpuGroup {
    pub(super) fn path(self) -> String {
        match self {
            CpuGroup::Daemon => "daemon".to_owned(),
            CpuGroup::Background => "background".to_owned(),
            CpuGroup::System(server) => format!("s{}-system", server.0),
            CpuGroup::Server(server) => format!("s{}-sessions", server.0),
            CpuGroup::Sessions(server, replica) => format!("s{}-sessions/{replica}", server.0),
            CpuGroup::Autovacuum(server) => format!("s{}-sessions/autovacuum", server.0),
        }
    }
}

impl CpuShare {
    /// In the range of `cpu.weight`.
    fn new(millicores: u64, max_millicores: Option<u64>) -> CpuShare {
        CpuShare { weight: (millicores / 10).clamp(1, 10_000), max_millicores }
    }
}

/// What is not promised is divided equally among the background and the servers with a database that has no promise. So
/// a promise's part of all weights is about its part of the machine or more.
pub fn shares(
    millicores: u64,
    claims: &[CpuClaim],
    budget: impl Fn(ServerId) -> Option<u64>,
) -> BTreeMap<CpuGroup, CpuShare> {
    let primaries = || claims.iter().filter(|claim| claim.is_primary);
    let rest = millicores.saturating_sub(primaries().filter_map(|claim| claim.promised).sum());
    let unpromised = primaries().filter(|claim| claim.promised.is_none()).map(|claim| claim.server);
    let each = (rest / (BTreeSet::from_iter(unpromised).len() as u64 + 1)).clamp(LEAST_UNPROMISED, 1_000);
    // Every tenant's results and WAL pass through the daemon, and so do the heartbeats.
    let mut shares = BTreeMap::from([
        (CpuGroup::Daemon, CpuShare::new(4 * millicores, None)),
        (CpuGroup::Background, CpuShare::new(each, None)),
    ]);
    let mut servers: BTreeMap<ServerId, Vec<&CpuClaim>> = BTreeMap::new();
    claims.iter().for_each(|claim| servers.entry(claim.server).or_default().push(claim));
    for (server, all) in servers {
        let primaries = || all.iter().filter(|claim| claim.is_primary);
        let without = primaries().filter(|claim| claim.promised.is_none()).count() as u64;
        let total = primaries().filter_map(|claim| claim.promised).sum::<u64>() + each * without.min(1);
        let (promised, budget) = (all.iter().filter_map(|claim| claim.promised).sum::<u64>(), budget(server));
        shares.insert(CpuGroup::System(server), CpuShare::new(promised.max(1_000), None));
        shares.insert(CpuGroup::Server(server), CpuShare::new(total, budget));
        // A vacuum runs the tenant's index expressions, but must not starve behind its sessions.
        shares.insert(CpuGroup::Autovacuum(server), CpuShare::new(total, None));
        // Secondaries have their groups too, for the first sessions after a failover.
        for claim in &all {
            let share = CpuShare::new(claim.promised.unwrap_or(each / without.max(1)), claim.max_millicores);
            shares.insert(CpuGroup::Sessions(server, claim.replica), share);
        }
    }
    shares
}

/// Drops a database's quota where its server's is no larger. Version 1 would refuse the server's.
pub fn nest_quotas(shares: &mut BTreeMap<CpuGroup, CpuShare>) {
    let outer = shares.clone();
    for (group, share) in shares {
        if let CpuGroup::Sessions(server, _) = group
            && let Some(budget) = outer.get(&CpuGroup::Server(*server)).and_then(|share| share.max_millicores)
        {
            share.max_millicores.take_if(|own| *own >= budget);
        }
    }
}

/// The next quota for a tenant that has `used` this much under `quota`. Parallel workers begin in their postmaster's
/// group, and short ones end there, so their time is taken from the sessions' quota.
pub fn corrected_quota(quota: u64, limit: u64, used: u64) -> u64 {
    let exact = quota.saturating_mul(limit).checked_div(used).unwrap_or(limit).min(limit);
    // Half a step, because the measurement lags.
    quota
        .saturating_mul(exact)
        .isqrt()
        .saturating_add((exact > quota).into())
        .clamp(LEAST_QUOTA.min(limit), limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(server: u64, replica: u64, promised: Option<u64>) -> CpuClaim {
        let (server, replica) = (ServerId(server), ReplicaId(replica));
        CpuClaim { server, replica, is_primary: true, promised, max_millicores: None }
    }

    fn weights(millicores: u64, claims: &[CpuClaim]) -> Vec<u64> {
        let all = shares(millicores, claims, |_| None).into_iter();
        let top = all.filter(|(group, _)| matches!(group, CpuGroup::Background | CpuGroup::Server(_)));
        top.map(|(_, share)| share.weight).collect()
    }

    #[test]
    fn servers_weigh_the_same_however_many_databases_they_have() {
        let claims = Vec::from_iter((0..10).map(|id| claim(1, id, None)).chain([claim(2, 10, None)]));
        assert_eq!(weights(2_000, &claims), [66, 66, 66]);
    }

    #[test]
    fn the_background_and_those_without_a_promise_divide_the_rest() {
        let claims = [claim(1, 1, Some(1_000)), claim(2, 2, Some(250)), claim(2, 3, None), claim(3, 4, None)];
        assert_eq!(weights(2_000, &claims), [25, 100, 50, 25]);
        assert_eq!(weights(64_000, &[claim(1, 1, Some(50)), claim(2, 2, None)]), [100, 5, 100]);
        assert_eq!(weights(2_000, &[claim(1, 1, Some(2_000)), claim(2, 2, None)]), [5, 200, 5]);
    }

    #[test]
    fn no_quota_is_above_the_one_around_it() {
        let claims = [(1, 800), (2, 300)]
            .map(|(id, most)| CpuClaim { max_millicores: Some(most), ..claim(1, id, None) });
        let mut shares = shares(2_000, &claims, |_| Some(500));
        nest_quotas(&mut shares);
        assert_eq!(Vec::from_iter(shares.values().filter_map(|share| share.max_millicores)), [500, 300]);
    }

    #[test]
    fn a_quota_shrinks_until_the_workers_fit_and_returns_without_them() {
        let settle =
            |quota, factor: u64| (0..8).fold(quota, |quota, _| corrected_quota(quota, 400, quota * factor));
        assert!((95..=105).contains(&settle(400, 4)), "{}", settle(400, 4));
        assert!(settle(100, 1) > 390 && settle(100, 0) > 390);
    }
}
