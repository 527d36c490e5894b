//! Runs a cycle over logical servers, so that load which is spread over many databases does not hide. Pure.

use super::{Pressure, ResourceCycle, Sanction, TenantLoad};
use crate::{Level, Resource};
use quorate_model::{DatabaseId, ServerId};
use std::collections::BTreeMap;

/// A server's primaries on a machine, or with `true` its secondaries, which are judged more mildly.
type ServerPart = (ServerId, bool);

#[derive(Debug)]
pub struct ServerCycle {
    cycle: ResourceCycle<ServerPart>,
    /// A database stays here for as long as its server is throttled.
    throttled: BTreeMap<DatabaseId, Sanction>,
}

impl ServerCycle {
    pub fn new(resource: Resource, cycle_ms: u64) -> ServerCycle {
        ServerCycle { cycle: ResourceCycle::new(resource, cycle_ms), throttled: BTreeMap::new() }
    }

    pub fn sanctions(&self) -> impl Iterator<Item = (DatabaseId, Sanction)> {
        self.throttled.iter().map(|(database, sanction)| (*database, *sanction))
    }

    /// Like [`ResourceCycle::step`]. Of a throttled server, the heaviest databases are stopped until the others together are
    /// within its share.
    pub fn step(&mut self, now_ms: u64, pressure: Option<Pressure>, loads: &[(ServerId, TenantLoad)]) {
        let mut parts: BTreeMap<ServerPart, Vec<TenantLoad>> = BTreeMap::new();
        loads
            .iter()
            .for_each(|(server, load)| parts.entry((*server, load.only_if_heavy)).or_default().push(*load));
        let sum = |(&tenant, loads): (&ServerPart, &Vec<TenantLoad>)| TenantLoad {
            tenant,
            used: loads.iter().map(|load| load.used).sum(),
            promised: loads.iter().map(|load| load.promised).sum(),
            only_if_heavy: tenant.1,
        };
        self.cycle.step(now_ms, pressure, &Vec::from_iter(parts.iter().map(sum)));
        let before = std::mem::take(&mut self.throttled);
        for (part, sanction) in self.cycle.sanctions() {
            let excess = |load: &TenantLoad| load.used.saturating_sub(load.promised);
            let (stopped, mut free): (Vec<_>, Vec<_>) =
                parts.remove(&part).into_iter().flatten().partition(|load| before.contains_key(&load.tenant));
            free.sort_by_key(excess);
            let idle = self.cycle.idle_up_to(sanction.level);
            let share = if sanction.level == Level::Hard { idle } else { sanction.share.max(idle) };
            // Somebody must be stopped when it begins.
            let (heaviest, mut used) = (free.pop_if(|_| stopped.is_empty()), 0);
            let beyond = free.into_iter().filter(|load| {
                used += excess(load);
                used > share
            });
            self.throttled.extend(beyond.chain(heaviest).chain(stopped).map(|load| (load.tenant, sanction)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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
    fn a_light_database_is_not_stopped_for_its_sibling() {
        let mut cycle = ServerCycle::new(Resource::DataSpace, 10_000);
        assert_eq!(
            step(&mut cycle, 10_000, &[vec![(1, 90_000 * KB)], vec![(1, 100 * KB); 31]].concat()),
            [0]
        );
    }

    #[test]
    fn ten_light_writers_of_one_server_outweigh_a_heavier_one_of_another() {
        let mut cycle = ServerCycle::new(Resource::LogWriteDelay, 10_000);
        let mut uses = [vec![(1, 900 * KB); 10], vec![(1, KB), (2, 3_000 * KB)]].concat();
        assert_eq!(step(&mut cycle, 10_000, &uses), Vec::from_iter(3..10), "three fit into its share");
        // The tenant moves its load to a database that was spared.
        uses[3..10].fill((1, 0));
        uses[10] = (1, 9_000 * KB);
        assert_eq!(step(&mut cycle, 15_000, &uses), Vec::from_iter(3..11));
    }
}
