//! Tracks at a remote gate what may have changed since the entry node's last state query. The gate queries it
//! before it drains the session.

use super::settings::is_custom;
use super::state_query::{QUERYABLE, StateRequest};
use crate::sql::{Effects, TextAnalysis};
use std::collections::BTreeSet;

/// With more changed settings the gate skips the query, and the session ends with its backend.
const MAX_NAMES: usize = 256;

/// Queried when state may have been released, because the gate does not know what existed.
const KINDS: Effects = Effects::LISTEN
    .with(Effects::PREPARED)
    .with(Effects::TEMPORARY)
    .with(Effects::LOCK)
    .with(Effects::CURSOR);

#[derive(Debug, Default)]
pub struct UnqueriedChanges {
    kinds: Effects,
    names: BTreeSet<Box<[u8]>>,
    resets_all: bool,
    /// All custom variables ever set on this backend. PostgreSQL does not list them.
    own: BTreeSet<Box<[u8]>>,
    too_many: bool,
}

impl UnqueriedChanges {
    /// Records a statement's effects. `unread`: the catalog was unknown.
    pub fn executed(&mut self, reading: &TextAnalysis, unread: bool) {
        self.kinds = self.kinds.with(reading.effects);
        if unread {
            self.kinds = self.kinds.with(QUERYABLE);
        }
        for name in reading.settings.iter().chain(&reading.placeholders) {
            self.resets_all |= **name == *b"*";
            if is_custom(name) && !self.own.contains(name) {
                self.own.insert(name.clone());
            }
            if !self.names.contains(name) {
                self.names.insert(name.clone());
            }
        }
        self.too_many |= self.own.len() > MAX_NAMES || self.names.len() > MAX_NAMES;
        if self.too_many {
            (self.own, self.names) = (BTreeSet::new(), BTreeSet::new());
        }
    }

    /// Whether a query is needed before the session leaves.
    #[inline]
    pub fn is_stale(&self) -> bool {
        !self.too_many && (self.kinds.has(QUERYABLE.with(Effects::ENDS)) || !self.names.is_empty())
    }

    /// A superset of what the entry node would request.
    pub fn ask(&self) -> StateRequest {
        let all = self.resets_all || self.kinds.has(Effects::ANY_SETTING);
        let mut kinds = Effects::from_bits(self.kinds.bits() & QUERYABLE.bits());
        if self.kinds.has(Effects::ENDS) {
            kinds = kinds.with(KINDS);
        }
        kinds = kinds.with(if all { Effects::ANY_SETTING } else { Effects::SETTINGS });
        let names: Vec<_> = if all { &self.own } else { &self.names }
            .iter()
            .filter(|name| StateRequest::may_name(name))
            .cloned()
            .collect();
        let resets = if all { Vec::new() } else { names.iter().filter(|n| !is_custom(n)).cloned().collect() };
        StateRequest { kinds, names, role: true, resets }
    }

    /// The gate or the entry node has run the query.
    pub fn asked(&mut self) {
        self.kinds = Effects::NONE;
        self.resets_all = false;
        self.names.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sets(names: &[&str], effects: Effects) -> TextAnalysis {
        let settings = names.iter().map(|name| name.as_bytes().into()).collect();
        TextAnalysis { effects, settings, ..TextAnalysis::default() }
    }

    #[test]
    fn a_gate_asks_for_what_the_other_node_has_not_asked() {
        let mut unasked = UnqueriedChanges::default();
        unasked.executed(&sets(&[], Effects::NONE), false);
        assert!(!unasked.is_stale());
        unasked.executed(&sets(&["app.tenant", "work_mem", "role"], Effects::SETTINGS), false);
        assert!(unasked.is_stale());
        let asks = unasked.ask();
        assert_eq!(asks.kinds, Effects::SETTINGS);
        assert_eq!(asks.names, [&b"app.tenant"[..], b"work_mem"].map(Box::from));
        assert_eq!(asks.resets, [Box::from(&b"work_mem"[..])]);
        unasked.asked();
        assert!(!unasked.is_stale());
        // A function may have changed a variable that was set earlier.
        unasked.executed(&sets(&[], Effects::ANY_SETTING.with(Effects::ENDS)), false);
        let asks = unasked.ask();
        assert_eq!(asks.names, [Box::from(&b"app.tenant"[..])]);
        assert!(asks.kinds.has(Effects::LOCK) && asks.kinds.has(Effects::ANY_SETTING));
        for number in 0..=MAX_NAMES {
            unasked.executed(&sets(&[&format!("app.n{number}")], Effects::SETTINGS), false);
        }
        assert!(!unasked.is_stale(), "it does not know all of them");
    }
}
