//! Measures a replica's files, for its quota, its server's budget and for the disk's cycle.

use super::{PACE, WatchRound, Watched, wal_end};
use crate::files::FileSizes;
use crate::records::Tenant;
use quorate_clock::unix_ms;
use quorate_model::{Lsn, Term};
use quorate_tasks::run_blocking;
use quorate_throttle::cycle::pressure::of_quota;
use quorate_throttle::{Level, Resource, Verdict};
use std::time::Duration;
use tokio::time::Instant;

const FASTEST_PACE: Duration = Duration::from_millis(5);
/// No database is expected to grow by more in a millisecond.
const FASTEST_BYTES_PER_MS: u64 = 512 << 10;
/// It takes about this long to stop a statement, so a growing database is stopped that much earlier.
const LEAD_MS: u64 = 30;
/// Even a database that seems idle is measured: a vacuum shrinks it, and unlogged tables write no log.
const IDLE_PACE: Duration = Duration::from_secs(5);
/// For how long new log counts as growth after its directory has grown.
const LOG_GROWS_FOR: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct SizeWatch {
    measured: Option<(Instant, Option<Lsn>)>,
    was_complete: bool,
    took: Duration,
    bytes_per_ms: u64,
    log_grew: Option<Instant>,
    /// Of the quota and the budget, each with the time at which its level began.
    verdicts: [Option<(Verdict, Instant)>; 2],
}

impl SizeWatch {
    /// Returns the pause until the next step.
    pub async fn step(&mut self, watched: &Watched, round: &WatchRound) -> Duration {
        let Tenant { objective, budget, server, database, is_primary, .. } = round.tenant;
        let limits = [objective.get(Term::Storage), budget.get(Term::Storage)];
        if limits == [None; 2] && round.attention.space_every.is_none() {
            if self.verdicts != [None, None] {
                watched.board.post_quota(database, Vec::new());
            }
            if watched.usage.lock().shown(Resource::DatabaseSize) != round.reported_bytes {
                watched.report(|usage| _ = usage.shown.insert(Resource::DatabaseSize, round.reported_bytes));
            }
            *self = SizeWatch::default();
            return PACE;
        }
        let position = wal_end(&watched.agent, &round.tenant);
        let is_idle = |(at, before): (Instant, _)| {
            at.elapsed() < IDLE_PACE && before == position && round.gate.requests().0 == 0
        };
        if self.measured.is_some_and(is_idle) {
            self.bytes_per_ms = 0;
        } else {
            self.measure(watched, position).await;
        }
        let size = watched.files.lock().database;
        let of_siblings: u64 = watched.board.with_siblings(|siblings| {
            siblings
                .primaries(server)
                .filter(|other| other.database != database)
                .map(|other| other.size_bytes)
                .sum()
        });
        let (before, mut pause) =
            (self.verdicts.clone(), round.attention.space_every.unwrap_or(PACE).min(PACE));
        for (at, (resource, size)) in
            [(Resource::DatabaseSize, size), (Resource::BudgetStorage, size + of_siblings)]
                .into_iter()
                .enumerate()
        {
            self.verdicts[at] =
                limits[at].and_then(|limit| self.judge(watched, round, resource, (size, limit), &before[at]));
            let is_open = is_primary
                && self.verdicts[at].as_ref().is_none_or(|(verdict, _)| verdict.level != Level::Hard);
            if let Some(limit) = limits[at].filter(|_| is_open) {
                pause = pause.min(Duration::from_millis(limit.saturating_sub(size) / FASTEST_BYTES_PER_MS));
            }
        }
        if self.verdicts != before {
            watched.board.post_quota(
                database,
                self.verdicts.iter().flatten().map(|(verdict, _)| verdict.clone()).collect(),
            );
        }
        // A database with very many files must not keep a processor busy.
        pause.max(FASTEST_PACE).max(3 * self.took)
    }

    async fn measure(&mut self, watched: &Watched, position: Option<Lsn>) {
        let paths = watched.instance.paths().clone();
        let timed = move || {
            let began = std::time::Instant::now();
            (FileSizes::of(&paths.data, &paths.wal()), began.elapsed())
        };
        let (now, took) = run_blocking(timed).await;
        // The least of recent times, because one that was preempted says nothing about the number of files.
        self.took = if self.measured.is_some() {
            took.min(self.took + self.took / 8 + Duration::from_micros(10))
        } else {
            took
        };
        let before = std::mem::replace(&mut *watched.files.lock(), now.clone());
        let (mut grown, last) = (0, self.measured.replace((Instant::now(), position)));
        let was_complete = std::mem::replace(&mut self.was_complete, watched.instance.is_complete());
        // A copy that is being built grows without its tenant's doing.
        if let Some((at, _)) = last.filter(|_| was_complete) {
            grown = (now.database + now.temp).saturating_sub(before.database + before.temp);
            let rate =
                now.database.saturating_sub(before.database) / (at.elapsed().as_millis() as u64).max(1);
            self.bytes_per_ms = self.bytes_per_ms.midpoint(rate);
            self.log_grew = (now.log > before.log).then(Instant::now).or(self.log_grew);
        }
        watched.report(|usage| {
            usage.grown_bytes += grown;
            usage.log_grows = self.log_grew.is_some_and(|at| at.elapsed() < LOG_GROWS_FOR);
            usage.shown.insert(Resource::DatabaseSize, now.database);
        });
    }

    fn judge(
        &self,
        watched: &Watched,
        round: &WatchRound,
        resource: Resource,
        (used, share): (u64, u64),
        before: &Option<(Verdict, Instant)>,
    ) -> Option<(Verdict, Instant)> {
        let (before, retry_s) =
            (before.as_ref().filter(|(verdict, _)| verdict.share == share), watched.board.config.cycle_s);
        let is_serving = before.is_some_and(|(verdict, since)| {
            verdict.level == Level::Hard && since.elapsed().as_secs() < retry_s
        });
        let expected = used + self.bytes_per_ms * LEAD_MS;
        let level = if is_serving {
            Level::Hard
        } else {
            of_quota(expected, share, before.map(|(verdict, _)| verdict.level))?
        };
        let going_on = before.filter(|(verdict, _)| verdict.level == level);
        let (since_ms, since) =
            going_on.map_or_else(|| (unix_ms(), Instant::now()), |(verdict, at)| (verdict.since_ms, *at));
        let (database, node, mode) = (round.tenant.name.clone(), String::new(), resource.mode(level));
        Some((Verdict { database, node, resource, level, mode, used, share, since_ms, retry_s }, since))
    }
}
