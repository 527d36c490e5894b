//! Transaction ids, and what becomes of them: a promotion hands out anew those that its log does not know.

use super::wal::{Record, What};
use quorate_model::{Epoch, Timeline};
use std::collections::BTreeSet;

/// Of the first transaction of a database.
const FIRST: TransactionId = TransactionId(700);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionId(pub u64);

/// What `pg_xact_status` says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Committed,
    Aborted,
    InProgress,
    /// It was given to nobody yet.
    InTheFuture,
}

/// Those of a primary that runs.
#[derive(Debug)]
pub struct Transactions {
    next: TransactionId,
    /// Begun, and not over: a commit that waits for its quorum is seen by nobody.
    running: BTreeSet<TransactionId>,
}

/// The first id that the log does not know.
fn horizon(records: &[Record]) -> TransactionId {
    let known = records.iter().filter_map(|record| match record.what {
        What::Payment { transaction, .. } => Some(TransactionId(transaction.0 + 1)),
        _ => None,
    });
    known.max().unwrap_or(FIRST).max(FIRST)
}

/// `quorate.reigns`: each reign, and the horizon of its promotion if it began with one.
fn reigns(records: &[Record]) -> Vec<(Epoch, Option<TransactionId>)> {
    let mut reigns: Vec<(Epoch, Option<TransactionId>)> = Vec::new();
    let mut timelines = BTreeSet::from([Timeline(1)]);
    for record in records {
        let What::EpochRow(epoch) = record.what else { continue };
        let promoted = timelines.insert(record.timeline).then(|| {
            let begins = records.iter().position(|r| r.timeline == record.timeline);
            horizon(&records[..begins.unwrap_or(0)])
        });
        if reigns.iter().all(|(known, _)| *known != epoch.reign()) {
            reigns.push((epoch.reign(), promoted));
        }
    }
    reigns
}

impl Transactions {
    /// Of a server that begins with this log.
    pub fn after(records: &[Record]) -> Transactions {
        Transactions { next: horizon(records), running: BTreeSet::new() }
    }

    pub fn begin(&mut self) -> TransactionId {
        let id = self.next;
        self.next = TransactionId(id.0 + 1);
        self.running.insert(id);
        id
    }

    pub fn end(&mut self, id: TransactionId) {
        self.running.remove(&id);
    }

    pub fn is_running(&self, id: TransactionId) -> bool {
        self.running.contains(&id)
    }

    /// What a gate finds out about a transaction that had its id in the reign of `since` or later, by the statement in
    /// `proxy/src/gate/queries.rs`; and whether there was a promotion since.
    pub fn fate(&self, records: &[Record], since: Epoch, id: TransactionId) -> (Option<Fate>, bool) {
        let reigns = reigns(records);
        let later = || reigns.iter().filter(|(reign, _)| *reign > since.reign()).filter_map(|(_, h)| *h);
        let promoted = later().next().is_some();
        let fate = if reigns.iter().all(|(reign, _)| *reign != since.reign()) {
            None
        } else if later().min().is_some_and(|horizon| horizon <= id) {
            Some(Fate::Aborted)
        } else {
            Some(self.status(records, id))
        };
        (fate, promoted)
    }

    fn status(&self, records: &[Record], id: TransactionId) -> Fate {
        let is_its = |r: &Record| matches!(r.what, What::Payment { transaction, .. } if transaction == id);
        match () {
            () if self.is_running(id) => Fate::InProgress,
            () if records.iter().any(is_its) => Fate::Committed,
            () if id < self.next => Fate::Aborted,
            () => Fate::InTheFuture,
        }
    }
}
