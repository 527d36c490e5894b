//! The metrics of availability, for the current month. Every node serves the same values.

use metrics::gauge;
use quorate_model::PartitionMap;
use quorate_model::availability::{Month, MonthFigures};
use std::collections::BTreeMap;

/// Share of this month in which a commit was possible, over all databases.
pub const AVAILABILITY: &str = "quorate_availability_ratio";
/// This month's availability of the database with the lowest.
pub const LOWEST_AVAILABILITY: &str = "quorate_lowest_availability_ratio";
/// Interruptions in this month, over all databases.
pub const INTERRUPTIONS: &str = "quorate_interruptions";
/// Databases with an interruption that has not ended.
pub const INTERRUPTED: &str = "quorate_databases_interrupted";

/// Every node serves these series, so only the oldest servers and databases have one.
pub const MAX_SERIES: usize = 100;

/// The series by name, with their values.
#[derive(Default)]
pub struct AvailabilityGauges {
    pub servers: BTreeMap<String, f64>,
    pub databases: BTreeMap<String, f64>,
}

impl AvailabilityGauges {
    pub fn observe(&mut self, map: &PartitionMap, now_ms: u64) {
        let (availability, month) = (&map.availability, Month::of(now_ms));
        if !availability.is_measured() {
            return;
        }
        *self = AvailabilityGauges::default();
        let mut servers: BTreeMap<_, _> =
            map.servers.keys().map(|id| (*id, availability.dropped_figures(*id, month))).collect();
        let (mut lowest, mut interrupted) = (1.0, 0u32);
        for database in map.databases.values() {
            let figures = availability.figures(database, month, now_ms);
            let Some(ratio) = figures.ratio() else { continue };
            *servers.entry(database.server).or_default() += figures;
            lowest = ratio.min(lowest);
            interrupted += u32::from(availability.ongoing(database.id).is_some());
            set(&mut self.databases, map.full_name(database), ratio);
        }
        let mut all = MonthFigures::default();
        for (id, figures) in servers {
            all += figures;
            if let Some((server, ratio)) = map.servers.get(&id).zip(figures.ratio()) {
                set(&mut self.servers, server.name.clone(), ratio);
            }
        }
        gauge!(AVAILABILITY).set(all.ratio().unwrap_or(1.0));
        gauge!(LOWEST_AVAILABILITY).set(lowest);
        gauge!(INTERRUPTIONS).set(all.down.interruptions as f64);
        gauge!(INTERRUPTED).set(interrupted);
    }
}

fn set(series: &mut BTreeMap<String, f64>, name: String, ratio: f64) {
    if series.len() < MAX_SERIES {
        series.insert(name, ratio);
    }
}
