//! The throttling cycle of one resource on one machine. Pure.
//!
//! Above the soft threshold, the heaviest users that exceed their share are throttled until the rest is bearable. Above
//! the hard one, all are that are not idle. Throttling lasts at least one whole cycle, and twice as long each time
//! that a database relapses, so that one that never calms down is seldom let loose.

pub mod pressure;
mod servers;
#[cfg(test)]
mod simulation;

pub use pressure::{Bearable, Pressure, Thresholds};
pub use servers::ServerCycle;

use crate::{Level, Resource};
use quorate_model::DatabaseId;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The longest throttling, in cycles, is two to this power. A database that is quiet for as long starts afresh.
const MAX_DOUBLINGS: u32 = 4;

/// One tenant's use of the resource since the last step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TenantLoad<T = DatabaseId> {
    pub tenant: T,
    pub used: u64,
    /// Nobody is throttled for what he was promised.
    pub promised: u64,
    /// Throttled softly, and only if it is among the heaviest, even above the hard threshold. A machine that holds a mere secondary
    /// must not stop a database that could do without it.
    pub only_if_heavy: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sanction {
    pub level: Level,
    /// When it was imposed, like `share`.
    pub used: u64,
    pub share: u64,
    pub since_ms: u64,
    /// It may be lifted from then on.
    pub until_ms: u64,
}

#[derive(Debug, Default)]
struct Account {
    /// The use of about the last cycle.
    history: u64,
    sanction: Option<Sanction>,
    relapses: u32,
    released_ms: Option<u64>,
}

#[derive(Debug)]
pub struct ResourceCycle<T = DatabaseId> {
    resource: Resource,
    cycle_ms: u64,
    stepped_ms: Option<u64>,
    accounts: BTreeMap<T, Account>,
}

impl<T: Copy + Ord> ResourceCycle<T> {
    pub fn new(resource: Resource, cycle_ms: u64) -> Self {
        ResourceCycle { resource, cycle_ms: cycle_ms.max(1), stepped_ms: None, accounts: BTreeMap::new() }
    }

    pub fn resource(&self) -> Resource {
        self.resource
    }

    pub fn sanctions(&self) -> impl Iterator<Item = (T, Sanction)> {
        self.accounts.iter().filter_map(|(tenant, account)| Some((*tenant, account.sanction?)))
    }

    /// A tenant that uses no more than this counts as idle: stopping it would not help the machine.
    fn idle_up_to(&self, level: Level) -> u64 {
        match (self.resource, level) {
            (Resource::DataSpace, Level::Hard) => 0,
            (Resource::DataSpace, Level::Soft) => 256 << 10,
            (Resource::DataReadDelay, _) => 8 << 20,
            (Resource::Cpu, _) => 50,
            (Resource::Memory, _) => 64 << 20,
            _ => 1 << 20,
        }
    }

    /// `loads` has every tenant of the machine. Times are milliseconds from any fixed instant.
    pub fn step(&mut self, now_ms: u64, pressure: Option<Pressure>, loads: &[TenantLoad<T>]) {
        let elapsed =
            self.stepped_ms.replace(now_ms).map_or(self.cycle_ms, |before| now_ms.saturating_sub(before));
        // Memory is a level, not a rate: only the present counts.
        let weight = u128::from(if self.resource == Resource::Memory {
            self.cycle_ms
        } else {
            elapsed.min(self.cycle_ms)
        });
        let mut known = std::mem::take(&mut self.accounts);
        for load in loads {
            let mut account = known.remove(&load.tenant).unwrap_or_default();
            let cycle = u128::from(self.cycle_ms);
            account.history = ((u128::from(account.history) * (cycle - weight)
                + u128::from(load.used) * weight)
                / cycle) as u64;
            self.release(&mut account, load, now_ms, pressure);
            self.accounts.insert(load.tenant, account);
        }
        let Some(pressure) = pressure else { return };
        for (load, share) in self.heaviest(now_ms, pressure, loads) {
            self.impose(
                load.tenant,
                if load.only_if_heavy { Level::Soft } else { pressure.level },
                share,
                now_ms,
            );
        }
        if pressure.level == Level::Hard {
            let idle = self.idle_up_to(Level::Hard);
            for load in loads.iter().filter(|load| !load.only_if_heavy && load.used > idle.max(load.promised))
            {
                self.impose(load.tenant, Level::Hard, idle.max(load.promised), now_ms);
            }
        }
    }

    fn release(&self, account: &mut Account, load: &TenantLoad<T>, now_ms: u64, pressure: Option<Pressure>) {
        let Some(sanction) = &mut account.sanction else { return };
        // Space does not run short again the moment that its users are let go, as a delay returns.
        let is_over = pressure.is_none() && matches!(self.resource, Resource::DataSpace | Resource::Memory);
        let has_served = now_ms >= sanction.since_ms + self.cycle_ms;
        let is_hard = !load.only_if_heavy && pressure.is_some_and(|pressure| pressure.level == Level::Hard);
        // Each trial of whether it has calmed down costs space.
        let until_ms = match pressure {
            Some(Pressure { is_deep: true, .. }) if is_hard => u64::MAX,
            Some(Pressure { is_deep: true, .. }) => sanction.since_ms + (self.cycle_ms << MAX_DOUBLINGS),
            _ => sanction.until_ms,
        };
        sanction.until_ms = if until_ms == u64::MAX { sanction.until_ms } else { until_ms };
        if is_over && has_served || now_ms >= until_ms {
            // What it used before says nothing about what it wants now.
            (account.sanction, account.released_ms, account.history) = (None, Some(now_ms), 0);
        } else if has_served && pressure.is_some() && !is_hard {
            sanction.level = Level::Soft;
        }
    }

    /// Those that must stop for the rest to be bearable, each with its share.
    fn heaviest<'a>(
        &self,
        now_ms: u64,
        pressure: Pressure,
        loads: &'a [TenantLoad<T>],
    ) -> Vec<(&'a TenantLoad<T>, u64)> {
        let account = |load: &TenantLoad<T>| self.accounts.get(&load.tenant);
        // The reading may still show the load of one that has just been stopped, or let go.
        let is_recent = |a: &Account| {
            a.released_ms == Some(now_ms) || a.sanction.is_some_and(|s| now_ms < s.since_ms + self.cycle_ms)
        };
        if matches!(pressure.bearable, Bearable::Percent(_)) && self.accounts.values().any(is_recent) {
            return Vec::new();
        }
        let mut free: Vec<(&TenantLoad<T>, u64)> = loads
            .iter()
            .filter_map(|load| account(load).filter(|a| a.sanction.is_none()).map(|a| (load, a.history)))
            .collect();
        let mut total: u64 = free.iter().map(|(_, history)| history).sum();
        let bearable = match pressure.bearable {
            Bearable::AtMost(most) => most,
            Bearable::Percent(percent) => (u128::from(total) * u128::from(percent) / 100) as u64,
        };
        let idle = self.idle_up_to(Level::Soft);
        let users = free.iter().filter(|(_, history)| *history > idle).count().max(1);
        let share = |load: &TenantLoad<T>| (bearable / users as u64).max(idle).max(load.promised);
        free.retain(|(load, history)| load.used.min(*history) > share(load));
        free.sort_by_key(|(load, history)| Reverse(history - share(load)));
        let needed = free.into_iter().take_while(|(_, history)| {
            let is_too_much = total > bearable;
            total -= history;
            is_too_much
        });
        needed.map(|(load, _)| (load, share(load))).collect()
    }

    fn impose(&mut self, tenant: T, level: Level, share: u64, now_ms: u64) {
        let Some(account) = self.accounts.get_mut(&tenant) else { return };
        if let Some(sanction) = &mut account.sanction {
            sanction.level = sanction.level.max(level);
            return;
        }
        let relapsed = account.released_ms.is_some_and(|at| now_ms < at + (self.cycle_ms << MAX_DOUBLINGS));
        account.relapses = if relapsed { (account.relapses + 1).min(MAX_DOUBLINGS) } else { 0 };
        let until_ms = now_ms + (self.cycle_ms << account.relapses);
        account.sanction = Some(Sanction { level, used: account.history, share, since_ms: now_ms, until_ms });
    }
}
