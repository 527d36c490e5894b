//! Compares a machine's readings with their thresholds, and says how much load must go.

use crate::Level;

/// A disk below its soft threshold may fill no faster than would reach the hard one in this time.
const SPACE_HORIZON_S: u64 = 600;
/// A shortage is over when this part more than its threshold is free.
const HYSTERESIS_DIVISOR: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    pub soft: u64,
    pub hard: u64,
}

/// The load that the machine can bear.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bearable {
    /// In the resource's unit.
    AtMost(u64),
    /// Of the present load.
    Percent(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pressure {
    pub level: Level,
    pub bearable: Bearable,
    /// So near to the end that throttling lasts as long as it can.
    pub is_deep: bool,
}

impl Pressure {
    /// For a reading that rises with the load, such as a delay.
    pub fn of_excess(reading: u64, thresholds: Thresholds) -> Option<Pressure> {
        let level = [(Level::Hard, thresholds.hard), (Level::Soft, thresholds.soft)]
            .into_iter()
            .find(|(_, at)| reading > *at)?
            .0;
        let bearable = Bearable::Percent((thresholds.soft * 100 / reading).clamp(50, 90));
        Some(Pressure { level, bearable, is_deep: false })
    }

    /// For free disk space. `before` is the last result.
    pub fn of_space(free: u64, thresholds: Thresholds, before: Option<Pressure>) -> Option<Pressure> {
        let level = shortage(free, thresholds, before)?;
        let bearable = Bearable::AtMost(free.saturating_sub(thresholds.hard) / SPACE_HORIZON_S);
        Some(Pressure { level, bearable, is_deep: free < thresholds.soft.midpoint(thresholds.hard) })
    }

    /// For available memory.
    pub fn of_memory(available: u64, thresholds: Thresholds, before: Option<Pressure>) -> Option<Pressure> {
        Some(Pressure {
            level: shortage(available, thresholds, before)?,
            bearable: Bearable::Percent(90),
            is_deep: false,
        })
    }
}

fn shortage(free: u64, thresholds: Thresholds, before: Option<Pressure>) -> Option<Level> {
    let is_short = |level, threshold: u64| {
        let margin = if before.is_some_and(|before| before.level >= level) {
            threshold / HYSTERESIS_DIVISOR
        } else {
            0
        };
        (free < threshold + margin).then_some(level)
    };
    is_short(Level::Hard, thresholds.hard).or(is_short(Level::Soft, thresholds.soft))
}

/// A notice from 90 % of the quota, and no more growth at 100 %. Writes resume a thousandth below it.
pub fn of_quota(size: u64, quota: u64, before: Option<Level>) -> Option<Level> {
    let hard = if before == Some(Level::Hard) { quota - quota / 1_000 } else { quota };
    let soft = quota / 100 * if before.is_some() { 88 } else { 90 };
    [(Level::Hard, hard), (Level::Soft, soft)].into_iter().find(|(_, at)| size >= *at).map(|(level, _)| level)
}
