//! The settings under their names of release 0.8.
#![allow(deprecated)]

use quorate_model::settings::{self, Setting};
use std::ops::RangeInclusive;

#[deprecated(note = "use `quorate_model::settings::BALANCE`")]
pub const BALANCE_MODE: &str = settings::BALANCE.name;

#[deprecated(note = "use the constants in `quorate_model::settings`")]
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

    fn setting(self) -> &'static Setting {
        match self {
            Self::Count => &settings::BALANCE_COUNT,
            Self::PrimariesPercent => &settings::BALANCE_PRIMARIES_PERCENT,
            Self::LoadPercent => &settings::BALANCE_LOAD_PERCENT,
            Self::Quiet => &settings::BALANCE_QUIET_S,
            Self::Rest => &settings::BALANCE_REST_S,
            Self::SwapsAtOnce => &settings::SWAPS_AT_ONCE,
            Self::MovesAtOnce => &settings::MOVES_AT_ONCE,
            Self::RebuildsPerNode => &settings::REBUILDS_PER_NODE,
            Self::DiskLimitPercent => &settings::DISK_LIMIT_PERCENT,
            Self::KeepDropped => &settings::KEEP_DROPPED_S,
        }
    }

    pub fn name(self) -> &'static str {
        self.setting().name
    }

    pub fn default_value(self) -> u32 {
        self.setting().default.parse().unwrap_or_default()
    }

    pub fn range(self) -> RangeInclusive<u32> {
        self.setting().range()
    }

    pub fn meaning(self) -> &'static str {
        self.setting().help
    }
}
