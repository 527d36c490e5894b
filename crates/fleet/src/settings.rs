//! The thresholds and budgets that `ALTER CLUSTER` sets. They are text in the map's cluster settings.

use quorate_model::PartitionMap;
use std::ops::{Index, RangeInclusive};

/// The name of the setting that is `automatic` or `manual`.
pub const BALANCE_MODE: &str = "balance";
/// A fact of a node: the bytes of its replicas' disk that the file system keeps for itself.
pub const RESERVED_DISK_FACT: &str = "machine.disk_reserved_bytes";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FleetSetting {
    Count,
    PrimariesPercent,
    LoadPercent,
    Quiet,
    Rest,
    SwapsAtOnce,
    MovesAtOnce,
    RebuildsPerNode,
    DiskLimitPercent,
    KeepDropped,
}

impl FleetSetting {
    pub const ALL: [Self; 10] = [
        Self::Count,
        Self::PrimariesPercent,
        Self::LoadPercent,
        Self::Quiet,
        Self::Rest,
        Self::SwapsAtOnce,
        Self::MovesAtOnce,
        Self::RebuildsPerNode,
        Self::DiskLimitPercent,
        Self::KeepDropped,
    ];

    /// Name, default, range and meaning.
    fn row(self) -> (&'static str, u32, RangeInclusive<u32>, &'static str) {
        match self {
            Self::Count => (
                "balance_count",
                3,
                1..=100_000,
                "primaries or copies by which a node must differ from its share",
            ),
            Self::PrimariesPercent => {
                ("balance_primaries_percent", 10, 1..=1_000, "by how much its primaries must differ as well")
            }
            Self::LoadPercent => (
                "balance_load_percent",
                20,
                1..=1_000,
                "by how much its copies, processors or data must differ",
            ),
            Self::Quiet => (
                "balance_quiet_s",
                120,
                1..=604_800,
                "nothing moves by itself for this long after a node came or went",
            ),
            Self::Rest => (
                "balance_rest_s",
                3_600,
                0..=604_800,
                "automatic balancing leaves a database alone for this long after a step",
            ),
            Self::SwapsAtOnce => ("swaps_at_once", 4, 1..=1_000, "switchovers of plans, drains and removals"),
            Self::MovesAtOnce => {
                ("moves_at_once", 2, 1..=1_000, "their moves; one into and one out of a node")
            }
            Self::RebuildsPerNode => (
                "rebuilds_per_node",
                2,
                1..=100,
                "lost copies that a node receives at once, and that it sends",
            ),
            Self::DiskLimitPercent => {
                ("disk_limit_percent", 80, 1..=100, "no copy is placed that would fill a disk beyond this")
            }
            Self::KeepDropped => (
                "keep_dropped_s",
                604_800,
                0..=u32::MAX,
                "UNDROP DATABASE works for this long, if disks allow",
            ),
        }
    }

    pub fn name(self) -> &'static str {
        self.row().0
    }

    pub fn default_value(self) -> u32 {
        self.row().1
    }

    pub fn range(self) -> RangeInclusive<u32> {
        self.row().2
    }

    pub fn meaning(self) -> &'static str {
        self.row().3
    }
}

/// The values in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FleetSettings {
    pub is_automatic: bool,
    values: [u32; FleetSetting::ALL.len()],
}

impl FleetSettings {
    pub fn of(map: &PartitionMap) -> FleetSettings {
        let value = |setting: FleetSetting| {
            let set = map.cluster_settings.get(setting.name()).and_then(|text| text.parse().ok());
            set.filter(|value| setting.range().contains(value)).unwrap_or(setting.default_value())
        };
        FleetSettings {
            is_automatic: map.cluster_settings.get(BALANCE_MODE).is_some_and(|mode| mode == "automatic"),
            values: FleetSetting::ALL.map(value),
        }
    }
}

impl Index<FleetSetting> for FleetSettings {
    type Output = u32;

    fn index(&self, setting: FleetSetting) -> &u32 {
        &self.values[setting as usize]
    }
}
