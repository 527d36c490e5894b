//! How often each step was accepted and refused, by the life-cycle state of its database.

use crate::steps::OperatorAction;
use comfy_table::{Table, presets};
use std::collections::BTreeMap;
use std::fmt;

#[derive(Default)]
pub struct StatementCounts(BTreeMap<(OperatorAction, String), Tally>);

#[derive(Default)]
struct Tally {
    done: u64,
    refused: u64,
}

impl StatementCounts {
    pub fn add(&mut self, action: OperatorAction, state: String, is_done: bool) {
        let tally = self.0.entry((action, state)).or_default();
        *(if is_done { &mut tally.done } else { &mut tally.refused }) += 1;
    }

    #[cfg(test)]
    pub(crate) fn successes(&self, action: OperatorAction) -> u64 {
        self.0.iter().filter(|((known, _), _)| *known == action).map(|(_, tally)| tally.done).sum()
    }
}

impl fmt::Display for StatementCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = self.0.iter().map(|((action, state), tally)| {
            [format!("{action:?}"), state.clone(), tally.done.to_string(), tally.refused.to_string()]
        });
        let mut table = Table::new();
        table.load_style(presets::NOTHING).set_header(["step", "state of its database", "done", "refused"]);
        table.add_rows(rows).fmt(f)
    }
}
