//! What a gate reports to the entry node of a remote session. Only the gate knows the catalog.

use super::executed::Done;
use super::state_query::StateQuery;
use super::unasked::Unasked;
use crate::codec::gate_message::Report;

/// Unused on the entry node.
#[derive(Debug, Default)]
pub struct EntryReports {
    /// That node understands it.
    pub enabled: bool,
    /// The same, for the node where the client is: told in front of the next ReadyForQuery.
    pub pending: Report,
    /// And what the session holds when it is about to leave: this is what has not been asked for.
    pub unasked: Option<Box<Unasked>>,
    /// The same question of the node where the client is, read along at the gate.
    pub observed_query: Option<Box<StateQuery>>,
}

impl EntryReports {
    pub fn on_executed(&mut self, done: &Done<'_>) {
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
