//! What the ledger held at each moment, to check a copy that was restored to one.

use super::check::LedgerRow;
use super::record::{ClientRecord, WriteOutcome};
use crate::gaps::Micros;
use anyhow::ensure;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// For each row that was committed: the times between which that happened.
#[derive(Debug)]
pub struct LedgerHistory(BTreeMap<LedgerRow, RangeInclusive<Micros>>);

impl LedgerHistory {
    pub fn new(clients: &[ClientRecord], present: &[LedgerRow]) -> LedgerHistory {
        let (present, mut rows) = (BTreeSet::from_iter(present), BTreeMap::new());
        for client in clients {
            for attempt in client.attempts.iter().filter(|a| present.contains(&(client.client, a.seq))) {
                let is_certain = attempt.outcome == WriteOutcome::Acknowledged;
                let until = if is_certain { attempt.replied_at } else { Micros::MAX };
                rows.insert((client.client, attempt.seq), attempt.sent_at..=until);
            }
        }
        LedgerHistory(rows)
    }

    /// From the request to the reply, for each row that was acknowledged.
    pub fn acknowledged(&self) -> impl Iterator<Item = &RangeInclusive<Micros>> {
        self.0.values().filter(|time| *time.end() != Micros::MAX)
    }

    /// The copy must have what was acknowledged before the moment, and nothing that was sent after it or never committed.
    /// A moment is a range, because two clocks cannot be read at once.
    pub fn check_copy(&self, copy: &[LedgerRow], moment: &RangeInclusive<Micros>) -> anyhow::Result<()> {
        let rows = BTreeSet::from_iter(copy);
        let missing = self.0.iter().filter(|(row, time)| time.end() < moment.start() && !rows.contains(row));
        let missing = Vec::from_iter(missing.map(|(row, _)| row).take(10));
        let surplus =
            copy.iter().filter(|row| self.0.get(row).is_none_or(|time| time.start() > moment.end()));
        let surplus = Vec::from_iter(surplus.take(10));
        ensure!(
            missing.is_empty() && surplus.is_empty(),
            "the copy lacks {missing:?}, and has {surplus:?} too"
        );
        ensure!(rows.len() == copy.len(), "the copy has a row twice");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::WriteAttempt;

    #[test]
    fn a_copy_may_differ_only_in_commits_that_were_under_way() {
        let attempt =
            |seq, outcome| WriteAttempt { seq, sent_at: seq * 10, replied_at: seq * 10 + 5, outcome };
        let doubt = || WriteOutcome::Unknown("closed".into());
        let sure = || WriteOutcome::Acknowledged;
        let outcomes = [sure(), doubt(), doubt(), sure(), sure()];
        let attempts = (1..).zip(outcomes).map(|(seq, outcome)| attempt(seq, outcome)).collect();
        let history = LedgerHistory::new(
            &[ClientRecord { attempts, ..ClientRecord::default() }],
            &[1, 2, 4, 5].map(|seq| (0, seq)),
        );
        let fits = |seqs: &[u64]| {
            history.check_copy(&Vec::from_iter(seqs.iter().map(|seq| (0, *seq))), &(42..=43)).is_ok()
        };
        assert!(fits(&[1]) && fits(&[1, 2]) && fits(&[1, 2, 4]));
        assert!(!fits(&[2, 4]) && !fits(&[1, 3]) && !fits(&[1, 2, 4, 5]) && !fits(&[1, 1]));
    }
}
