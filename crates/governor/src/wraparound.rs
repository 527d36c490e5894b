//! Stops a tenant's writes before PostgreSQL does, so that transaction ids are left for elections. Pure.

use super::records::Judged;
use quorate_model::{DatabaseId, Wraparound};
use quorate_throttle::{Level, Resource, Verdict};
use std::collections::BTreeMap;

const ALL_IDS: u64 = 1 << 31;

#[derive(Default)]
pub struct WraparoundVerdicts {
    /// When each database's throttling began, by the wall clock.
    since_ms: BTreeMap<DatabaseId, u64>,
}

impl WraparoundVerdicts {
    pub fn step(&mut self, date_ms: u64, all: &[Judged]) -> Vec<(DatabaseId, Verdict)> {
        let before = std::mem::take(&mut self.since_ms);
        let verdict = |judged: &Judged| {
            let (id, left) =
                (judged.tenant.database, judged.ids_left.filter(|left| *left < Wraparound::SOFT_LIMIT)?);
            let since_ms = *self.since_ms.entry(id).or_insert(before.get(&id).copied().unwrap_or(date_ms));
            let (database, node, resource) =
                (judged.tenant.name.clone(), String::new(), Resource::TransactionIds);
            let level = if left < Wraparound::HARD_LIMIT { Level::Hard } else { Level::Soft };
            let (mode, used, share) =
                (resource.mode(level), ALL_IDS - left, ALL_IDS - Wraparound::SOFT_LIMIT);
            Some((id, Verdict { database, node, resource, level, mode, used, share, since_ms, retry_s: 60 }))
        };
        all.iter().filter_map(verdict).collect()
    }
}
