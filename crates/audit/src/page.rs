//! Selects the oldest records that match a query, within a limit of memory. Pure.

use crate::event::{AuditId, AuditKind, AuditLine};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const MAX_PAGE_BYTES: usize = 8 << 20;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AuditQuery {
    pub since_ms: u64,
    /// Records of this time and later are left out.
    pub until_ms: Option<u64>,
    pub after: Option<AuditId>,
    pub operator: Option<String>,
    pub kind: Option<AuditKind>,
    pub limit: usize,
}

impl AuditQuery {
    pub(crate) fn matches(&self, line: &AuditLine) -> bool {
        (self.since_ms..self.until_ms.unwrap_or(u64::MAX)).contains(&line.id.at_ms)
            && self.after < Some(line.id)
            && self.operator.as_ref().is_none_or(|name| *name == line.event.operator)
            && self.kind.is_none_or(|kind| kind == line.event.kind)
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct AuditPage {
    pub lines: BTreeMap<AuditId, AuditLine>,
    /// The first matching record that did not fit. The page has all before it.
    pub next: Option<AuditId>,
    /// Why records may be missing.
    pub gaps: Vec<String>,
    #[serde(skip)]
    bytes: usize,
}

impl AuditPage {
    pub(crate) fn insert(&mut self, line: AuditLine, limit: usize) {
        if !self.lines.contains_key(&line.id) {
            self.bytes += line.event.bytes();
            self.lines.insert(line.id, line);
            self.trim(limit);
        }
    }

    pub(crate) fn merge(&mut self, other: AuditPage, limit: usize) {
        self.next = self.next.into_iter().chain(other.next).min();
        self.trim(limit);
        other.lines.into_values().for_each(|line| self.insert(line, limit));
    }

    fn trim(&mut self, limit: usize) {
        while let Some(&last) = self.lines.keys().next_back() {
            if self.next.is_none_or(|next| last < next) {
                if self.lines.len() == 1 || self.lines.len() <= limit && self.bytes <= MAX_PAGE_BYTES {
                    return;
                }
                self.next = Some(last);
            }
            self.bytes -= self.lines.remove(&last).map_or(0, |line| line.event.bytes());
        }
    }
}
