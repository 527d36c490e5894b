//! The results of one driver's sessions.

use anyhow::ensure;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Default, Serialize)]
pub struct DriverCounts {
    pub begun: u32,
    pub alive: u32,
    pub turns: u32,
    pub written: u32,
    pub errors: BTreeMap<String, u32>,
    pub in_blocks: BTreeMap<String, u32>,
}

#[derive(Default, Serialize)]
#[serde(transparent)]
pub struct DriverReport(Mutex<DriverCounts>);

#[derive(Clone, Copy, PartialEq)]
pub enum TurnPart {
    Alone,
    InBlock,
}

impl DriverReport {
    pub fn seen(&self) -> MutexGuard<'_, DriverCounts> {
        self.0.lock()
    }

    /// Checks the session's state and result after the autocommit half of a turn.
    pub fn alone(&self, who: &str, number: i32, (held, answer): (String, i32)) -> anyhow::Result<()> {
        ensure!(held == format!("7MB {who}") && answer == number + 1, "{who} holds {held}, {answer}");
        self.seen().written += 1;
        Ok(())
    }

    /// Checks the row count after the transaction of a turn.
    pub fn in_block(&self, who: &str, rows: i64) -> anyhow::Result<()> {
        ensure!(rows == 2, "{who} finds {rows} rows");
        let mut seen = self.seen();
        seen.written += 1;
        seen.turns += 1;
        Ok(())
    }

    /// `code` is the SQLSTATE, if the server sent one.
    pub fn failed(&self, step: TurnPart, code: Option<&str>, error: &dyn std::error::Error) {
        let mut seen = self.seen();
        let errors = if step == TurnPart::Alone { &mut seen.errors } else { &mut seen.in_blocks };
        *errors.entry(code.map_or_else(|| error.to_string(), str::to_owned)).or_default() += 1;
    }
}
