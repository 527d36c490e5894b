//! Measures the CPU time of an instance's processes.

use quorate_throttle::process::{self, ProcessRole, ProcessTimes};
use std::collections::{BTreeMap, BTreeSet};

/// A process that is not the tenant's and uses this much between two samples may be a vacuum or a base backup.
const NOTABLE_MS: u64 = 50;
/// More than a login takes.
const WORKED_MS: u64 = 30;

#[derive(Debug, Default)]
pub struct CpuMeter {
    /// The postmaster, with the time of all processes that it has had.
    total_ms: Option<(u32, u64)>,
    times: BTreeMap<u32, ProcessTimes>,
    helpers: BTreeMap<u32, ProcessRole>,
}

/// Since the last sample.
#[derive(Debug, Default)]
pub struct CpuSample {
    pub spent_ms: u64,
    /// Of the tenant's processes, and of all that have ended.
    pub sessions_ms: u64,
    pub each_ms: BTreeMap<u32, u64>,
    /// Of the tenant's processes.
    pub busy: BTreeSet<u32>,
    pub runnable: usize,
    pub have_worked: BTreeSet<u32>,
    pub helpers: BTreeMap<u32, ProcessRole>,
}

impl CpuMeter {
    /// Blocking.
    pub fn sample(&mut self, postmaster: u32, is_tenants: impl Fn(u32) -> bool) -> CpuSample {
        // Read first: a child that ends in between is then missed once, and never counted twice.
        let own = process::times(postmaster).unwrap_or_default();
        let times = process::measure_all(&process::children(postmaster), process::times);
        let total_ms = own.cpu_ms + own.children_cpu_ms + times.values().map(|of| of.cpu_ms).sum::<u64>();
        let known = self.total_ms.filter(|(pid, _)| *pid == postmaster).map_or(total_ms, |(_, ms)| ms);
        let spent_ms = total_ms.saturating_sub(known);
        self.total_ms = Some((postmaster, known + spent_ms));
        let mut sample = CpuSample { spent_ms, sessions_ms: spent_ms, ..CpuSample::default() };
        for (&pid, now) in &times {
            let ms = now.cpu_ms.saturating_sub(self.times.get(&pid).map_or(0, |before| before.cpu_ms));
            sample.each_ms.insert(pid, ms);
            if is_tenants(pid) {
                sample.busy.extend((ms > 0 || now.is_runnable).then_some(pid));
                sample.have_worked.extend((now.cpu_ms >= WORKED_MS).then_some(pid));
                sample.runnable += usize::from(now.is_runnable);
                continue;
            }
            sample.sessions_ms = sample.sessions_ms.saturating_sub(ms);
            let role =
                self.helpers.get(&pid).copied().or_else(|| process::role((ms >= NOTABLE_MS).then_some(pid)?));
            let helper =
                role.filter(|role| matches!(role, ProcessRole::BaseBackup | ProcessRole::Autovacuum));
            sample.helpers.extend(helper.map(|role| (pid, role)));
        }
        (self.times, self.helpers) = (times, sample.helpers.clone());
        sample
    }
}
