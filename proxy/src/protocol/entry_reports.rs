//! What a gate reports to the entry node of a remote session. Only the gate knows the catalog.

use super::executed::Execution;
use super::state_query::StateQuery;
use super::unasked::UnqueriedChanges;
use crate::codec::gate_message::EffectsReport;

/// Unused on the entry node.
#[derive(Debug, Default)]
pub struct EntryReports {
    /// The entry node understands reports.
    pub enabled: bool,
    /// The backend may have run LISTEN.
    pub may_listen: bool,
    /// Sent before the next ReadyForQuery.
    pub pending: EffectsReport,
    /// Some if the entry node accepts a state report on draining.
    pub unasked: Option<Box<UnqueriedChanges>>,
    /// The entry node's state query in progress.
    pub observed_query: Option<Box<StateQuery>>,
}

impl EntryReports {
    pub fn on_executed(&mut self, done: &Execution<'_>) {
        self.pending.add(done);
        if let Some(unasked) = &mut self.unasked {
            unasked.executed(done.reading, done.unread);
        }
    }

    /// Whether a report must precede the next ReadyForQuery.
    #[inline]
    pub fn is_due(&self) -> bool {
        self.enabled && !self.pending.is_nothing()
    }
}
