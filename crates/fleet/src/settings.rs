//! The thresholds and budgets of placement, read once for the many decisions of a [`crate::Layout`].

use quorate_model::facts::FactKey;
use quorate_model::{PartitionMap, SettingOwner, settings};

/// A fact of a node: the bytes of its replicas' disk that the file system keeps for itself.
pub const RESERVED_DISK_FACT: FactKey<u64> = FactKey::for_node("machine.disk_reserved_bytes");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FleetSettings {
    pub is_automatic: bool,
    pub balance_count: u32,
    pub balance_primaries_percent: u32,
    pub balance_load_percent: u32,
    pub balance_quiet_s: u32,
    pub balance_rest_s: u32,
    pub swaps_at_once: u32,
    pub moves_at_once: u32,
    pub rebuilds_per_node: u32,
    pub disk_limit_percent: u32,
}

impl FleetSettings {
    pub fn of(map: &PartitionMap) -> FleetSettings {
        let value = |setting| map.integer_setting(SettingOwner::Cluster, setting);
        FleetSettings {
            is_automatic: map.setting(SettingOwner::Cluster, &settings::BALANCE).text == "automatic",
            balance_count: value(&settings::BALANCE_COUNT),
            balance_primaries_percent: value(&settings::BALANCE_PRIMARIES_PERCENT),
            balance_load_percent: value(&settings::BALANCE_LOAD_PERCENT),
            balance_quiet_s: value(&settings::BALANCE_QUIET_S),
            balance_rest_s: value(&settings::BALANCE_REST_S),
            swaps_at_once: value(&settings::SWAPS_AT_ONCE),
            moves_at_once: value(&settings::MOVES_AT_ONCE),
            rebuilds_per_node: value(&settings::REBUILDS_PER_NODE),
            disk_limit_percent: value(&settings::DISK_LIMIT_PERCENT),
        }
    }
}
