//! Marks data directories that must never be started again.
//!
//! After a failed flush the kernel may drop the dirty pages and report the next flush as successful. An
//! interrupted rewind leaves a mix of two histories. Marker files record both, and the replica is rebuilt
//! under a new id. The failed disk may refuse the marker, so the daemon also remembers the failure and
//! retries the write.
//!
//! PostgreSQL reports a failed flush only in its server log. Tenants can write there too (`RAISE LOG`), so
//! the severity is read only from its fixed position.

use super::error::InstanceError;
use super::files::{self, Durability};
use super::log_filter::SESSION_MARK;
use super::paths::{Paths, RESTORED_MARK};
use super::{Inner, Instance};
use quorate_tasks::{Backoff, NextRun, Task, TaskResult};
use std::sync::Arc;
use std::time::Duration;

const INTERRUPTED: &str = "a rewind was begun and did not end";

/// How much of the server log's end is searched. Every terminated session may log a message after the
/// failure.
pub const LOG_SEARCH_BYTES: u64 = 1024 * 1024;

const MARK_RETRY: Duration = Duration::from_secs(1);

impl Instance {
    /// Whether the data may come from an older copy of the disk. A mark that cannot be read counts.
    pub fn may_be_restored(&self) -> bool {
        self.inner.paths.root.join(RESTORED_MARK).try_exists().unwrap_or(true)
    }

    pub async fn clear_restored(&self) -> Result<(), InstanceError> {
        let mark = self.inner.paths.root.join(RESTORED_MARK);
        files::blocking("removing a mark", move || files::remove_durably(&mark)).await
    }

    /// Why the data must not be used, if so.
    pub fn unusable_reason(&self) -> Option<String> {
        if let Some(failure) = &*self.inner.storage_failure.lock() {
            return Some(failure.clone());
        }
        // An unreadable marker counts as present: its disk may be the one that failed.
        let paths = &self.inner.paths;
        let unreadable = |e: std::io::Error| format!("the mark of its failure cannot be read: {e}");
        match paths.rewinding.try_exists() {
            Ok(false) => {}
            Ok(true) => return Some(INTERRUPTED.to_owned()),
            Err(e) => return Some(unreadable(e)),
        }
        match paths.distrusted.try_exists() {
            Ok(false) => None,
            Ok(true) => Some(
                std::fs::read_to_string(&paths.distrusted)
                    .map_or_else(unreadable, |text| text.trim().to_owned()),
            ),
            Err(e) => Some(unreadable(e)),
        }
    }
}

impl Inner {
    /// Its storage failed: this instance is never started again, by this daemon or the next.
    pub async fn storage_failed(self: &Arc<Self>, failure: String) {
        tracing::error!(database = %self.database, replica = %self.replica, failure, "the storage failed; the replica is not started again");
        *self.storage_failure.lock() = Some(failure.clone());
        if let Err(error) = self.write_mark(failure).await {
            tracing::error!(replica = %self.replica, %error, "the storage failure marker could not be written yet");
            Task::new("instance.mark_unusable")
                .subject(self.replica)
                .woken_by("storage failure")
                .first_run_after(MARK_RETRY)
                .backoff(Backoff::new(MARK_RETRY, MARK_RETRY))
                .repeat(self.clone(), |inner| Box::pin(inner.retry_mark()))
                .spawn();
        }
    }

    async fn write_mark(&self, failure: String) -> Result<(), InstanceError> {
        let paths = self.paths.clone();
        files::blocking("marking the replica", move || paths.mark_unusable(&failure)).await
    }

    /// Fails until the marker is written or the data is gone.
    async fn retry_mark(&self) -> TaskResult {
        let is_gone = matches!(self.paths.root.try_exists(), Ok(false));
        let failure = self.storage_failure.lock().clone();
        if let Some(failure) = failure.filter(|_| !is_gone) {
            self.write_mark(failure).await?;
            tracing::info!(replica = %self.replica, "the mark of its failed storage is written now");
        }
        Ok(NextRun::Never)
    }
}

impl Paths {
    /// Blocking.
    pub(super) fn mark_unusable(&self, reason: &str) -> Result<(), InstanceError> {
        files::replace(&self.distrusted, &format!("{reason}\n"), Durability::Durable, None)
    }

    /// Removes the markers after the data was wiped. Blocking.
    pub(super) fn forget_faults(&self) -> Result<(), InstanceError> {
        files::remove(&self.rewinding)?;
        files::remove(&self.rewound)?;
        files::remove(&self.distrusted)
    }
}

/// Splits a server log line into severity and text.
///
/// The severity directly follows the prefix `%m [%p] `. A session cannot forge it: its messages have their
/// own severity there, and continuation lines start with a tab.
pub fn message(line: &str) -> Option<(&str, &str)> {
    let (prefix, said) = line.split_once("] ")?;
    let (time, pid) = prefix.split_once(" [")?;
    let is_prefix = time.starts_with(|c: char| c.is_ascii_digit()) && pid.bytes().all(|b| b.is_ascii_digit());
    said.split_once(":  ").filter(|_| is_prefix)
}

/// Finds the PANIC that reports a storage failure. A full disk does not count, because flushed data is
/// intact.
pub fn storage_failure(log: &str) -> Option<&str> {
    const SIGNS: [&str; 3] = ["could not fsync", "could not fdatasync", "Input/output error"];
    let panics = log
        .lines()
        .filter_map(message)
        .filter(|(level, _)| level.trim_start_matches(SESSION_MARK) == "PANIC");
    panics.map(|(_, said)| said.trim()).find(|said| SIGNS.iter().any(|sign| said.contains(sign)))
}

/// Why a postmaster has ended, in its own words. Those of sessions quote what clients chose, so only their PANIC counts.
pub fn last_words(log: &str, postmaster: u32) -> Option<String> {
    let last = |levels: &[&str]| log.lines().filter_map(message).rfind(|(level, _)| levels.contains(level));
    // Parallel workers and autovacuum run tenants' functions too, and have no mark.
    let is_own = |line: &&str| {
        line.split_once("] ").is_some_and(|(prefix, _)| prefix.ends_with(&format!("[{postmaster}")))
    };
    let last_own = || log.lines().filter(is_own).filter_map(message).rfind(|(level, _)| *level == "LOG");
    let found = last(&["FATAL", "PANIC", &format!("{SESSION_MARK}PANIC")]).or_else(last_own);
    match found {
        Some((level, said)) => Some(format!("{}:  {said}", level.trim_start_matches(SESSION_MARK))),
        // Before it has read its configuration, it writes without a prefix.
        None => log.lines().rfind(|line| line.starts_with(char::is_alphabetic)).map(str::to_owned),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_does_not_choose_the_reason_of_an_exit() {
        let of_session = "2026 UTC [9] session FATAL:  role \"other.tenant\" does not exist\n\
            2026 UTC [9] session LOG:  a\n\tother.tenant\n2026 UTC [10] LOG:  a parallel worker of other.tenant\n";
        assert_eq!(last_words(of_session, 7), None);
        let log = format!(
            "2026 UTC [7] LOG:  ready\n2026 UTC [7] DETAIL:  was running: other.tenant\n{of_session}"
        );
        assert_eq!(last_words(&log, 7).as_deref(), Some("LOG:  ready"));
        let log = format!("2026 UTC [8] session PANIC:  could not fsync\n{log}");
        assert_eq!(last_words(&log, 7).as_deref(), Some("PANIC:  could not fsync"));
        assert_eq!(storage_failure(&log), Some("could not fsync"));
    }

    #[test]
    fn a_failed_flush_is_told_from_a_full_disk_and_from_what_a_client_sends() {
        let log = "2026-01-01 UTC [7] LOG:  checkpoint starting\n\
            2026-01-01 UTC [9] PANIC:  could not fdatasync file \"000000010000000000000003\": Input/output error\n\
            2026-01-01 UTC [8] FATAL:  terminating connection due to unexpected postmaster exit\n";
        let found = storage_failure(log);
        assert_eq!(found, Some("could not fdatasync file \"000000010000000000000003\": Input/output error"));
        let full = "2026-01-01 UTC [9] PANIC:  could not write to file \"pg_wal/xlogtemp.9\": No space left on device\n";
        assert_eq!(storage_failure(full), None);
        let error = "2026-01-01 UTC [9] ERROR:  could not fsync file \"base/5/1\": Input/output error\n";
        assert_eq!(storage_failure(error), None, "the server itself goes on");
    }

    /// Otherwise a tenant could have a replica discarded at its next stop.
    #[test]
    fn what_a_session_logs_is_no_word_of_the_server() {
        const SAID: &str = "PANIC:  could not fsync file \"x\": Input/output error";
        for line in [
            format!("2026-01-01 UTC [7] LOG:  {SAID}"),
            format!("2026-01-01 UTC [7] LOG:  a [9] {SAID}"),
            format!("2026-01-01 UTC [7] LOG:  a\n\t2026-01-01 UTC [9] {SAID}"),
            format!("2026-01-01 UTC [7] WARNING:  a ] {SAID}"),
        ] {
            assert_eq!(storage_failure(&line), None, "{line}");
        }
    }
}
