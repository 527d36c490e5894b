//! What the clients of the lists did and saw.

use crate::gaps::Micros;
use crate::ledger::WriteOutcome;
use std::collections::BTreeMap;
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IsolationLevel {
    ReadCommitted,
    /// In PostgreSQL, snapshot isolation.
    RepeatableRead,
    Serializable,
}

impl IsolationLevel {
    pub const ALL: [IsolationLevel; 3] = [Self::ReadCommitted, Self::RepeatableRead, Self::Serializable];

    pub fn name(self) -> &'static str {
        match self {
            IsolationLevel::ReadCommitted => "READ COMMITTED",
            IsolationLevel::RepeatableRead => "REPEATABLE READ",
            IsolationLevel::Serializable => "SERIALIZABLE",
        }
    }
}

#[derive(Clone, Debug)]
pub enum ListStep {
    /// No value is appended twice, to any list.
    Append {
        key: u64,
        value: u64,
    },
    Read {
        key: u64,
        list: Vec<u64>,
    },
}

#[derive(Clone, Debug)]
pub struct ListTransaction {
    /// Before its first step was sent.
    pub began: Micros,
    /// After its outcome was known.
    pub ended: Micros,
    pub outcome: WriteOutcome,
    pub steps: Vec<ListStep>,
}

impl ListTransaction {
    /// Keys and values.
    pub fn appends(&self) -> impl Iterator<Item = (u64, u64)> {
        self.steps.iter().filter_map(|step| match step {
            ListStep::Append { key, value } => Some((*key, *value)),
            ListStep::Read { .. } => None,
        })
    }

    pub fn reads(&self) -> impl Iterator<Item = (u64, &[u64])> {
        self.steps.iter().filter_map(|step| match step {
            ListStep::Read { key, list } => Some((*key, &list[..])),
            ListStep::Append { .. } => None,
        })
    }

    /// When its client learnt that it has committed. Without that reply it may have committed at any later time.
    pub fn acknowledged_at(&self) -> Option<Micros> {
        (self.outcome == WriteOutcome::Acknowledged).then_some(self.ended)
    }
}

impl fmt::Display for ListTransaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for step in &self.steps {
            match step {
                ListStep::Append { key, value } => write!(f, "append {value} to k{key}, ")?,
                ListStep::Read { key, list } => match list.as_slice() {
                    [_, _, .., a, b, c] => write!(f, "read k{key} [… {a}, {b}, {c}], ")?,
                    short => write!(f, "read k{key} {short:?}, ")?,
                },
            }
        }
        write!(f, "{:?} ({:.3} to {:.3} s)", self.outcome, self.began as f64 / 1e6, self.ended as f64 / 1e6)
    }
}

#[derive(Clone, Debug)]
pub struct ListHistory {
    pub transactions: Vec<ListTransaction>,
    /// The lists after all clients have stopped.
    pub last: BTreeMap<u64, Vec<u64>>,
}
