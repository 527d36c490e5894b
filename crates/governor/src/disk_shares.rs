//! Shares a slow disk among logical servers. Pure.
//!
//! All servers get the same limit on their WAL rate. It is halved while flushes are slow, and rises while they are fast.

use super::records::{Judged, Tenant};
use quorate_model::{DatabaseId, ReplicaId, ServerId};
use quorate_throttle::{Level, Mode, Resource, Verdict};
use std::collections::{BTreeMap, BTreeSet};

/// Bytes a second. No server is limited to less.
const LEAST_RATE: u64 = 256 << 10;
/// Steps come more often while the disk is nearly full, and are then combined.
const LEAST_STEP_MS: u64 = 900;
/// The time over which a rate is averaged.
const AVERAGE_MS: u64 = 4_000;
/// How long a database counts as committing, or as a heavy writer. A large statement may wait this long for its turn.
const MEMORY_MS: u64 = 30_000;
/// The pause between two measured flushes while there are heavy writers.
pub const PROBE_PAUSE_MS: u64 = 100;
/// The limit falls if flushes are slow for more than this part of the time. Some wait behind a large commit even on a
/// disk that has time to spare.
const OVERLOADED_PERCENT: u64 = 40;
/// The limit rises if flushes are slow for less than this part of the time.
const CALM_PERCENT: u64 = 25;
/// The limit ends after this long without an overload.
const CALM_MS: u64 = 120_000;
/// Slow flushes that are less than this far apart belong to one overload.
const OVERLOAD_GAP_MS: u64 = 3_000;
/// If the lowest limit does not help for this long, the writers are not the cause.
const FUTILE_MS: u64 = 10_000;
/// A limit that a writer exceeds, as an index build does, counts as futile after this many times as long.
const OVERRUN_PATIENCE_FACTOR: u64 = 6;
/// After a futile limit, nobody is limited until the disk has been fast for this long.
const RECOVERY_MS: u64 = 10_000;
/// After a futile limit, the next one is tried this much later at the latest.
const LONGEST_REST_MS: u64 = 600_000;

#[derive(Clone, Copy, Debug, Default)]
struct WalWriter {
    /// The replica here, and the end of its WAL.
    position: Option<(ReplicaId, u64)>,
    /// Bytes a second.
    average_rate: u64,
    /// The average, or the last step's rate if that is higher. A new load then counts in full at once.
    rate: u64,
    commits_until_ms: u64,
    heavy_until_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct RateLimit {
    /// Bytes a second for each server.
    rate: u64,
    /// The rate at which the disk last became slow.
    overload_rate: u64,
    /// How long the limit has not helped.
    futile_ms: u64,
    /// When the limit began, by the wall clock.
    since_ms: u64,
}

impl RateLimit {
    fn raise(&mut self, heaviest_rate: u64) {
        // Return at once to half the overload rate. Deeper cuts were needed only to drain the disk's backlog.
        self.rate = self.rate.max(self.overload_rate / 2);
        if heaviest_rate > self.rate / 4 * 3 {
            // The limit rises slowly near the rate that overloaded the disk, because reaching that rate again delays commits.
            let is_near = (70..130).contains(&(self.rate * 100 / self.overload_rate.max(1)));
            self.rate += self.rate / if is_near { 50 } else { 10 };
        }
    }
}

/// The pause with which autovacuum writes about half as much as a database with this WAL rate. It is coarse, because each
/// change reloads the instance's settings.
pub fn vacuum_delay_ms(wal_rate: u64) -> u64 {
    /// What autovacuum may write between two pauses, with PostgreSQL's default costs.
    const BYTES_A_ROUND: u64 = 80 << 10;
    /// From PostgreSQL's default to its default before version 12. A longer pause would last too long on 15, where a
    /// worker keeps its pause until its table is done.
    const RANGE_MS: (u64, u64) = (2, 20);
    (2 * BYTES_A_ROUND * 1_000 / wal_rate.max(1)).next_power_of_two().clamp(RANGE_MS.0, RANGE_MS.1)
}

pub struct DiskShares {
    /// A flush that takes longer is slow.
    threshold_ms: u64,
    writers: BTreeMap<DatabaseId, WalWriter>,
    limit: Option<RateLimit>,
    /// The flushes since the last step.
    flush_ms: Vec<u64>,
    stepped_ms: u64,
    last_slow_ms: u64,
    rest_until_ms: u64,
}

impl DiskShares {
    pub fn new(threshold_ms: u64) -> DiskShares {
        DiskShares {
            threshold_ms,
            writers: BTreeMap::new(),
            limit: None,
            flush_ms: Vec::new(),
            stepped_ms: 0,
            last_slow_ms: 0,
            rest_until_ms: 0,
        }
    }

    /// `now_ms` never goes back; `date_ms` is the wall clock.
    pub fn step(&mut self, now_ms: u64, date_ms: u64, flush_ms: &[u64], all: &[Judged]) {
        self.flush_ms.extend(flush_ms);
        let elapsed_ms = now_ms - self.stepped_ms;
        if elapsed_ms < LEAST_STEP_MS {
            return;
        }
        self.stepped_ms = now_ms;
        self.measure_rates(elapsed_ms, all);
        let heaviest_rate = self.mark_heavy_writers(all);
        let flushes = std::mem::take(&mut self.flush_ms);
        if self.heavy_writers().is_empty() || now_ms >= self.last_slow_ms + CALM_MS {
            self.limit = None;
        }
        let Some(slow_percent) = self.slow_percent(&flushes) else { return };
        if slow_percent > OVERLOADED_PERCENT {
            let was_limited = self.limit.is_some();
            self.on_slow_flushes(heaviest_rate, elapsed_ms, date_ms);
            if self.limit.is_some() && !was_limited {
                // Writers that are far below the new limit must not be reported as slowed.
                self.writers.values_mut().for_each(|writer| writer.heavy_until_ms = 0);
                self.mark_heavy_writers(all);
            }
        } else if slow_percent < CALM_PERCENT && now_ms > self.last_slow_ms + OVERLOAD_GAP_MS {
            self.limit.iter_mut().for_each(|limit| limit.raise(heaviest_rate));
            if now_ms >= self.last_slow_ms + RECOVERY_MS {
                self.rest_until_ms = 0;
                self.limit.iter_mut().for_each(|limit| limit.futile_ms = 0);
            }
        }
    }

    /// The part of the time in which flushes were slow. Counting them would not do: few fit into a slow second.
    fn slow_percent(&self, flush_ms: &[u64]) -> Option<u64> {
        if self.heavy_writers().is_empty() {
            return None;
        }
        let time = |took: &u64| took + PROBE_PAUSE_MS;
        let slow_ms: u64 = flush_ms.iter().filter(|took| **took > self.threshold_ms).map(time).sum();
        (100 * slow_ms).checked_div(flush_ms.iter().map(time).sum())
    }

    fn measure_rates(&mut self, elapsed_ms: u64, all: &[Judged]) {
        let mut known = std::mem::take(&mut self.writers);
        for judged in all {
            let mut writer = known.remove(&judged.tenant.database).unwrap_or_default();
            let position = judged.wal_end.map(|end| (judged.tenant.replica, end));
            let written = match (writer.position, position) {
                (Some((before, from)), Some((now, to))) if before == now => to.saturating_sub(from),
                _ => 0,
            };
            let weight = elapsed_ms.min(AVERAGE_MS);
            let rate = written * 1_000 / elapsed_ms;
            writer.average_rate = (writer.average_rate * (AVERAGE_MS - weight) + rate * weight) / AVERAGE_MS;
            writer.rate = writer.average_rate.max(rate);
            writer.position = position;
            if written > 0 {
                writer.commits_until_ms = self.stepped_ms + MEMORY_MS;
            }
            self.writers.insert(judged.tenant.database, writer);
        }
    }

    /// Returns the highest rate of any server.
    fn mark_heavy_writers(&mut self, all: &[Judged]) -> u64 {
        let now_ms = self.stepped_ms;
        let mut servers: BTreeMap<ServerId, Vec<(&Tenant, u64)>> = BTreeMap::new();
        for Judged { tenant, .. } in all {
            let writer = self.writers[&tenant.database];
            if now_ms < writer.commits_until_ms {
                servers.entry(tenant.server).or_default().push((tenant, writer.rate));
            }
        }
        let least_heavy = self.limit.map_or(LEAST_RATE, |limit| limit.rate / 4);
        let mut heavy = BTreeSet::new();
        let mut heaviest_rate = 0;
        let mut has_neighbour = servers.len() > 1;
        for databases in servers.values() {
            let total: u64 = databases.iter().map(|(_, rate)| rate).sum();
            heaviest_rate = heaviest_rate.max(total);
            for (tenant, rate) in databases {
                if total > least_heavy && *rate >= total / databases.len() as u64 / 2 {
                    heavy.insert(tenant.database);
                } else {
                    // A database with limits is also protected from those of its own server.
                    has_neighbour |= tenant.has_limits() && databases.len() > 1;
                }
            }
        }
        for (database, writer) in &mut self.writers {
            if !has_neighbour {
                writer.heavy_until_ms = 0;
            } else if heavy.contains(database) {
                writer.heavy_until_ms = now_ms + MEMORY_MS;
            }
        }
        heaviest_rate
    }

    fn on_slow_flushes(&mut self, heaviest_rate: u64, elapsed_ms: u64, date_ms: u64) {
        let now_ms = self.stepped_ms;
        let is_new_overload = now_ms > self.last_slow_ms + OVERLOAD_GAP_MS;
        self.last_slow_ms = now_ms;
        if is_new_overload {
            self.limit.iter_mut().for_each(|limit| limit.overload_rate = limit.rate);
        }
        // One slow second is no overload yet.
        if is_new_overload || now_ms < self.rest_until_ms {
            return;
        }
        let first = RateLimit {
            rate: heaviest_rate.max(LEAST_RATE),
            overload_rate: heaviest_rate,
            futile_ms: 0,
            since_ms: date_ms,
        };
        let limit = self.limit.get_or_insert(first);
        if heaviest_rate > limit.rate + limit.rate / 4 {
            // Statements that began before the last cut run at full speed, so another cut would come too early.
            limit.futile_ms += elapsed_ms / OVERRUN_PATIENCE_FACTOR;
        } else if limit.rate / 2 > LEAST_RATE {
            limit.rate /= 2;
        } else {
            limit.rate = LEAST_RATE;
            limit.futile_ms += elapsed_ms;
        }
        if limit.futile_ms >= FUTILE_MS {
            self.limit = None;
            self.rest_until_ms = now_ms + LONGEST_REST_MS;
        }
    }

    /// The databases that write much while others commit on the same disk.
    pub fn heavy_writers(&self) -> BTreeSet<DatabaseId> {
        let heavy = self.writers.iter().filter(|(_, writer)| self.stepped_ms < writer.heavy_until_ms);
        heavy.map(|(database, _)| *database).collect()
    }

    /// A server's heavy writers divide its limit equally.
    pub fn verdicts(&self, all: &[Judged]) -> Vec<(DatabaseId, Verdict)> {
        let Some(limit) = self.limit else { return Vec::new() };
        let heavy = self.heavy_writers();
        let slowed =
            Vec::from_iter(all.iter().map(|judged| &judged.tenant).filter(|of| heavy.contains(&of.database)));
        let verdict = |tenant: &Tenant| Verdict {
            database: tenant.name.clone(),
            node: String::new(),
            resource: Resource::LogWriteDelay,
            level: Level::Soft,
            mode: Mode::None,
            used: self.writers[&tenant.database].average_rate,
            share: limit.rate / slowed.iter().filter(|other| other.server == tenant.server).count() as u64,
            since_ms: limit.since_ms,
            retry_s: 1,
        };
        slowed.iter().map(|tenant| (tenant.database, verdict(tenant))).collect()
    }
}

#[cfg(test)]
mod tests;
