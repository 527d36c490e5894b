//! Transaction ids and their status. A promoted server reuses ids that are not in its WAL.

use crate::wal::{Record, SimRecordKind, TransactionId};
use quorate_model::{Epoch, Timeline};
use std::collections::BTreeSet;

const FIRST: TransactionId = TransactionId(700);

/// The result of `pg_xact_status`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimXactStatus {
    Committed,
    Aborted,
    InProgress,
    /// The id is not assigned yet.
    InTheFuture,
}

/// The transactions of a running primary.
#[derive(Debug)]
pub struct Transactions {
    next: TransactionId,
    /// Includes commits that wait for the quorum, which are still invisible.
    running: BTreeSet<TransactionId>,
}

/// The first id after all ids in the WAL.
fn horizon(records: &[Record]) -> TransactionId {
    let known = records.iter().filter_map(|record| match record.kind {
        SimRecordKind::Payment { transaction, .. } => Some(TransactionId(transaction.0 + 1)),
        _ => None,
    });
    known.max().unwrap_or(FIRST).max(FIRST)
}

/// `quorate.reigns`: each term, and the horizon of its promotion if it began with one.
fn terms(records: &[Record]) -> Vec<(Epoch, Option<TransactionId>)> {
    let mut terms: Vec<(Epoch, Option<TransactionId>)> = Vec::new();
    let mut timelines = BTreeSet::from([Timeline(1)]);
    for record in records {
        let SimRecordKind::EpochRow(epoch) = record.kind else { continue };
        let promoted = timelines.insert(record.timeline).then(|| {
            let begins = records.iter().position(|r| r.timeline == record.timeline);
            horizon(&records[..begins.unwrap_or(0)])
        });
        if terms.iter().all(|(known, _)| *known != epoch.term()) {
            terms.push((epoch.term(), promoted));
        }
    }
    terms
}

impl Transactions {
    /// The state of a server that starts with this WAL.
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

    /// Mirrors the query in `proxy/src/gate/queries.rs`. Returns the status of an id assigned in the term of
    /// `since` or later, and whether a promotion has happened since.
    pub fn status_since(
        &self,
        records: &[Record],
        since: Epoch,
        id: TransactionId,
    ) -> (Option<SimXactStatus>, bool) {
        let terms = terms(records);
        let later = || terms.iter().filter(|(term, _)| *term > since.term()).filter_map(|(_, h)| *h);
        let promoted = later().next().is_some();
        let fate = if terms.iter().all(|(term, _)| *term != since.term()) {
            None
        } else if later().min().is_some_and(|horizon| horizon <= id) {
            Some(SimXactStatus::Aborted)
        } else {
            Some(self.status(records, id))
        };
        (fate, promoted)
    }

    fn status(&self, records: &[Record], id: TransactionId) -> SimXactStatus {
        let is_its =
            |r: &Record| matches!(r.kind, SimRecordKind::Payment { transaction, .. } if transaction == id);
        match () {
            () if self.is_running(id) => SimXactStatus::InProgress,
            () if records.iter().any(is_its) => SimXactStatus::Committed,
            () if id < self.next => SimXactStatus::Aborted,
            () => SimXactStatus::InTheFuture,
        }
    }
}
