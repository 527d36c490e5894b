//! Runs a cycle over logical servers, so that load which is spread over many databases does not hide. Pure.

use super::{Pressure, ResourceCycle, Sanction, TenantLoad};
use crate::Resource;
use quorate_model::{DatabaseId, ServerId};
use std::collections::BTreeMap;

/// A server's primaries on a machine, or with `true` its secondaries, which are judged more mildly.
type ServerPart = (ServerId, bool);

#[derive(Debug)]
pub struct ServerCycle {
    cycle: ResourceCycle<ServerPart>,
    /// The databases that have added to their server's load while it was throttled.
    throttled: BTreeMap<DatabaseId, Sanction>,
}

impl ServerCycle {
    pub fn new(resource: Resource, cycle_ms: u64) -> ServerCycle {
        ServerCycle { cycle: ResourceCycle::new(resource, cycle_ms), throttled: BTreeMap::new() }
    }

    pub fn sanctions(&self) -> impl Iterator<Item = (DatabaseId, Sanction)> {
        self.throttled.iter().map(|(database, sanction)| (*database, *sanction))
    }

    /// Like [`ResourceCycle::step`]. The databases that are spared are idle even if they are taken together.
    pub fn step(&mut self, now_ms: u64, pressure: Option<Pressure>, loads: &[(ServerId, TenantLoad)]) {
        let mut sums: BTreeMap<ServerPart, (TenantLoad<ServerPart>, u64)> = BTreeMap::new();
        for &(server, TenantLoad { used, promised, only_if_heavy, .. }) in loads {
            let tenant = (server, only_if_heavy);
            let empty = TenantLoad { tenant, used: 0, promised: 0, only_if_heavy };
            let (sum, count) = sums.entry(tenant).or_insert((empty, 0));
            (sum.used, sum.promised, *count) = (sum.used + used, sum.promised + promised, *count + 1);
        }
        self.cycle.step(now_ms, pressure, &Vec::from_iter(sums.values().map(|(sum, _)| *sum)));
        let sanctions = BTreeMap::from_iter(self.cycle.sanctions());
        let throttled = |(server, load): &(ServerId, TenantLoad)| {
            let part = (*server, load.only_if_heavy);
            let sanction = *sanctions.get(&part)?;
            let idle = (self.cycle.idle_up_to(sanction.level) / sums[&part].1).max(load.promised);
            (load.used > idle || self.throttled.contains_key(&load.tenant)).then_some((load.tenant, sanction))
        };
        self.throttled = loads.iter().filter_map(throttled).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Level;
    use crate::cycle::Bearable;

    const KB: u64 = 1 << 10;

    /// The databases are numbered from 0.
    fn step(cycle: &mut ServerCycle, now_ms: u64, uses: &[(u64, u64)]) -> Vec<u64> {
        let load = |(&(server, used), id)| {
            (ServerId(server), TenantLoad { tenant: DatabaseId(id), used, promised: 0, only_if_heavy: false })
        };
        let pressure = Pressure { level: Level::Soft, bearable: Bearable::Percent(50), is_deep: false };
        cycle.step(now_ms, Some(pressure), &Vec::from_iter(uses.iter().zip(0..).map(load)));
        cycle.sanctions().map(|(database, _)| database.0).collect()
    }

    #[test]
    fn ten_light_writers_of_one_server_outweigh_a_heavier_one_of_another() {
        let mut cycle = ServerCycle::new(Resource::LogWriteDelay, 10_000);
        let mut uses = [vec![(1, 900 * KB); 10], vec![(1, KB), (2, 3_000 * KB)]].concat();
        assert_eq!(step(&mut cycle, 10_000, &uses), Vec::from_iter(0..10));
        // The tenant moves its load to the database that was spared.
        uses[..10].fill((1, 0));
        uses[10] = (1, 9_000 * KB);
        assert_eq!(step(&mut cycle, 15_000, &uses), Vec::from_iter(0..11));
    }
}
