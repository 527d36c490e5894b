//! Where replicas are impaired or have failed lately. New replicas avoid these nodes.

use super::ClusterView;
use quorate_model::{DatabaseId, NodeId, RunState};
use quorate_tasks::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Filled from all reports when it is first needed. Views of the same moment share it by cloning.
#[derive(Clone, Default)]
pub struct TroubleCache(Arc<OnceLock<Troubles>>);

#[derive(Default)]
pub(crate) struct Troubles {
    pub impaired: BTreeSet<NodeId>,
    /// Replicas that were dropped while failed, stopped or impaired. A new one on that node may fail for the same
    /// reason, such as a setting, a package or a full disk.
    pub failed: BTreeMap<(DatabaseId, NodeId), FailedCopies>,
}

impl ClusterView<'_> {
    pub(crate) fn troubles(&self) -> &Troubles {
        self.troubles.0.get_or_init(|| {
            let mut troubles = Troubles::default();
            for (id, latest) in self.reports {
                let report = &latest.report;
                if !matches!(report.run, RunState::Failed(_) | RunState::Impaired(_) | RunState::Stopped(_)) {
                    continue;
                }
                if matches!(report.run, RunState::Impaired(_)) && self.report(*id).is_some() {
                    troubles.impaired.insert(report.node);
                }
                let is_dropped =
                    self.map.databases.get(&report.database).is_some_and(|d| !d.replicas.contains_key(id));
                if is_dropped && self.now_ms.saturating_sub(latest.at_ms) < FailedCopies::REMEMBERED_MS {
                    let failed = troubles.failed.entry((report.database, report.node)).or_default();
                    *failed =
                        FailedCopies { count: failed.count + 1, last_ms: failed.last_ms.max(latest.at_ms) };
                }
            }
            troubles
        })
    }
}

/// The recent failures of one database's replicas on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FailedCopies {
    pub count: u32,
    last_ms: u64,
}

impl FailedCopies {
    pub const REMEMBERED_MS: u64 = 3_600_000;
    const BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(600));

    /// Whether the node may be tried again. The first failure causes no pause.
    pub fn may_retry(self, now_ms: u64) -> bool {
        let pause = match self.count {
            0 | 1 => 0,
            more => Self::BACKOFF.delay_after(more - 1).as_millis() as u64,
        };
        now_ms.saturating_sub(self.last_ms) >= pause
    }
}
