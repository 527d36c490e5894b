//! Finds the primaries from which a new replica cannot be copied. Another node for the copy would not help, so the
//! coordinator changes the source instead.

use crate::decide::repair_order::ATTEMPTS;
use quorate_model::ReplicaId;
use quorate_tasks::Backoff;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Each attempt may read the whole database.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(600));

/// An error that the source of a base backup has raised.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopySourceError {
    WrongChecksum,
    Unreadable,
    /// The text has no digits, because positions differ between attempts.
    Other(String),
}

impl CopySourceError {
    /// Reads the output of pg_basebackup, which has one exit status for all failures.
    pub fn parse(output: &str) -> Option<CopySourceError> {
        if output.contains("error: checksum error occurred") {
            return Some(Self::WrongChecksum);
        }
        // A shutdown and a tunnel's refusal have the severity FATAL.
        let (_, error) = output.lines().find_map(|line| line.split_once("ERROR:  "))?;
        if error.contains("Input/output error") {
            return Some(Self::Unreadable);
        }
        // The errors below come from timing or load, and any primary would raise them.
        let is_passing = ["replication slot", "requested WAL segment", "canceling"]
            .iter()
            .any(|text| error.contains(text));
        (!is_passing).then(|| Self::Other(error.replace(|c: char| c.is_ascii_digit(), "")))
    }

    /// Why the source's data is damaged, if this error shows that.
    pub fn damage(&self) -> Option<&'static str> {
        match self {
            Self::WrongChecksum => {
                Some("two base backups have read a page with a wrong checksum; quorate logs names it")
            }
            Self::Unreadable => Some("two base backups have failed to read a file; quorate logs names it"),
            Self::Other(_) => None,
        }
    }
}

struct Failing {
    error: CopySourceError,
    /// The number of consecutive attempts that ended with this error.
    alike: u32,
    attempts: u32,
    at: Instant,
}

#[derive(Default)]
pub struct SourceFailures(BTreeMap<ReplicaId, Failing>);

impl SourceFailures {
    /// Returns whether the source has failed twice in this way.
    pub fn record(&mut self, source: ReplicaId, error: CopySourceError, now: Instant) -> bool {
        let before = self.0.get(&source);
        let attempts = before.map_or(0, |known| known.attempts) + 1;
        let alike = before.filter(|known| known.error == error).map_or(0, |known| known.alike) + 1;
        self.0.insert(source, Failing { error, alike, attempts, at: now });
        alike >= ATTEMPTS
    }

    pub fn may_try(&self, source: ReplicaId, now: Instant) -> bool {
        self.0.get(&source).is_none_or(|known| now >= known.at + BACKOFF.delay_after(known.attempts))
    }

    pub fn failed_sources(&self) -> Vec<ReplicaId> {
        self.0.iter().filter(|(_, known)| known.alike >= ATTEMPTS).map(|(source, _)| *source).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_sources_own_errors_count() {
        let parse =
            |text: &str| CopySourceError::parse(&format!("1/2 kB (50%)\npg_basebackup: error: {text}\n"));
        assert_eq!(parse("checksum error occurred"), Some(CopySourceError::WrongChecksum));
        let unreadable = "backup failed: ERROR:  could not read file \"./base/5/7\": Input/output error";
        assert_eq!(parse(unreadable), Some(CopySourceError::Unreadable));
        assert_eq!(parse("ERROR:  no block 7"), Some(CopySourceError::Other("no block ".to_owned())));
        assert_eq!(parse("could not write to file \"base/5/7\": Input/output error"), None);
        assert_eq!(parse("FATAL:  the database system is shutting down"), None);
        assert_eq!(parse("ERROR:  replication slot \"r7\" is active for PID 9"), None);
    }

    #[test]
    fn a_source_is_given_up_after_two_equal_failures() {
        let mut failures = SourceFailures::default();
        let source = ReplicaId(1);
        let now = Instant::now();
        assert!(!failures.record(source, CopySourceError::Unreadable, now));
        assert!(!failures.record(source, CopySourceError::WrongChecksum, now));
        assert!(failures.failed_sources().is_empty());
        assert!(failures.record(source, CopySourceError::WrongChecksum, now));
        assert_eq!(failures.failed_sources(), [source]);
        assert!(!failures.may_try(source, now) && failures.may_try(ReplicaId(2), now));
        assert!(failures.may_try(source, now + Duration::from_secs(12)));
    }
}
