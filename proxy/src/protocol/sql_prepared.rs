//! The row types of statements of SQL PREPARE that the client binds or describes through the protocol. Pure.
//!
//! The proxy sees no Parse of them. It learns the row type at their first use, and
//! [checks](super::descriptions) it at their first use on each later backend.

use super::descriptions::RowType;
use crate::sql::named::{self, Verb};
use std::collections::BTreeMap;

/// A session with more of them is beyond the size of a state query's reply, and so is never moved.
const MAX_STATEMENTS: usize = 16 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct UsedStatement {
    rows: RowType,
    /// The current backend's copy has that row type.
    is_checked: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SqlPreparedRows {
    used: BTreeMap<Box<[u8]>, UsedStatement>,
    checking: Option<Box<[u8]>>,
}

impl SqlPreparedRows {
    pub fn is_checked(&self, name: &[u8]) -> bool {
        self.used.get(name).map_or(self.used.len() >= MAX_STATEMENTS, |used| used.is_checked)
    }

    /// Returns the row type that the client knows, unless this is the first use.
    pub fn begin_check(&mut self, name: &[u8]) -> Option<RowType> {
        self.checking = Some(name.into());
        self.used.get(name).map(|used| used.rows)
    }

    /// `rows` is None if the check has failed.
    pub fn end_check(&mut self, rows: Option<RowType>) {
        if let (Some(name), Some(rows)) = (self.checking.take(), rows) {
            self.used.insert(name, UsedStatement { rows, is_checked: true });
        }
    }

    /// Forgets the statements that the client's SQL replaces or removes.
    pub fn on_sql(&mut self, text: &[u8]) {
        if self.used.is_empty() || !named::may_name(text, text.contains(&b';')) {
            return;
        }
        let references = named::statements(text).into_iter().filter_map(|statement| statement.named);
        for reference in references.filter(|reference| reference.verb != Verb::Execute) {
            self.used.remove(&reference.name);
        }
    }

    /// The session has another backend.
    #[inline]
    pub fn moved(&mut self) {
        self.checking = None;
        self.used.values_mut().for_each(|used| used.is_checked = false);
    }
}
