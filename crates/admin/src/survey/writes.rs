//! Finds out why a database's clients cannot write.

use super::view::ClusterSurvey;
use crate::problems::{ProblemCause, ProblemKind};
use crate::verdicts::present_fault;
use quorate_model::{Database, GateReport, ReplicaId, RunState, SettingOwner};
use quorate_reconfig_agent::decide::explain::{FailoverQuery, QuorumOutlook};
use quorate_reconfig_agent::decide::repair_order::ReplicaFault;
use quorate_throttle::Mode;

/// A shorter wait for a quorum or a backend is only slowness.
const LONG_WAIT_MS: u64 = 2_000;

/// Whether a primary with this gate takes clients in the database's present term.
pub fn is_gate_open(database: &Database, gate: GateReport) -> bool {
    matches!(gate, GateReport::Open(epoch) if epoch.same_term(database.epoch))
}

impl ClusterSurvey<'_> {
    /// Why clients' writes wait or are refused.
    pub(super) fn refusal(&self, database: &Database) -> Option<ProblemKind> {
        let gate =
            database.primary().and_then(|primary| self.reports.get(&primary)).map(|report| report.gate);
        if !gate.is_some_and(|gate| is_gate_open(database, gate)) {
            return Some(self.why_closed(database));
        }
        if database.is_read_only() {
            return Some(ProblemKind::ReadOnly { causes: self.why_replicas_are_missing(database) });
        }
        let voters = database.current.voters.iter().filter(|voter| self.works(database, **voter)).count();
        // Secondaries that answer may be sound, whatever they say of their streams.
        let answers =
            |voter: &ReplicaId| self.reports.get(voter).is_some_and(|report| report.run.is_responsive());
        let has_voters = voters >= database.current.k as usize || database.current.voters.iter().all(answers);
        if has_voters && let Some(wait) = self.long_wait(database) {
            return Some(wait);
        }
        if voters < database.current.k as usize {
            let causes = self
                .missing_source(database)
                .map_or_else(|| self.why_replicas_are_missing(database), Into::into);
            return Some(ProblemKind::CommitsStalled { causes });
        }
        let throttles = self.throttles.values().filter_map(|report| report.databases.get(&database.id));
        let verdict = throttles.flat_map(|of| &of.verdicts).max_by_key(|verdict| verdict.mode)?;
        match verdict.mode {
            Mode::None => None,
            mode if mode < Mode::NoWrites => Some(ProblemKind::Throttled { reason: verdict.message() }),
            _ => Some(ProblemKind::WritesRefused { reason: verdict.message() }),
        }
    }

    pub(super) fn long_wait(&self, database: &Database) -> Option<ProblemKind> {
        let report = self.reports.get(&database.current.primary).filter(|report| report.gate.is_open())?;
        let details = &report.details;
        let node = || self.map.name_of(report.node);
        if let RunState::Impaired(reason) = &report.run
            && ReplicaFault::decode(&report.run) == Some(ReplicaFault::NoSessions)
        {
            return Some(ProblemKind::LoginsRefused { node: node(), reason: reason.clone() });
        }
        if details.commit_pause_ms >= LONG_WAIT_MS {
            return Some(ProblemKind::CommitsWaiting {
                seconds: details.commit_pause_ms / 1_000,
                node: node(),
            });
        }
        if details.is_lock_table_full {
            return Some(ProblemKind::LockTableFull);
        }
        if details.catalog_lock_wait_ms >= LONG_WAIT_MS {
            return Some(ProblemKind::CatalogLocked { seconds: details.catalog_lock_wait_ms / 1_000 });
        }
        (details.backend_wait_ms >= LONG_WAIT_MS)
            .then(|| ProblemKind::LoginsWaiting { seconds: details.backend_wait_ms / 1_000, node: node() })
    }

    fn why_closed(&self, database: &Database) -> ProblemKind {
        if !self.has_majority {
            // The others may work well, if it is this node that has a fault.
            let is_cut_off = present_fault(self.verdicts, self.me).is_some();
            return match database.primary_node().filter(|node| is_cut_off && *node != self.me) {
                Some(node) => ProblemKind::PrimaryUnseen { node: self.map.name_of(node) },
                None => ProblemKind::FailoverNeedsMajority,
            };
        }
        if let Some(node) = database.primary_node().filter(|node| self.is_unseen(*node))
            && database.is_settled()
            && self.map.availability.ongoing(database.id).is_none()
        {
            return ProblemKind::PrimaryUnseen { node: self.map.name_of(node) };
        }
        let lacks_primary = database.primary().is_some() || database.is_electing();
        if lacks_primary && self.map.is_failover_suspended(SettingOwner::Database(database)) {
            return ProblemKind::FailoverHeld;
        }
        if !database.has_lost_quorum() {
            return ProblemKind::FailingOver;
        }
        let query = FailoverQuery { map: self.map, database, reports: self.reports };
        match query.quorum_outlook() {
            QuorumOutlook::Election => ProblemKind::FailingOver,
            QuorumOutlook::Awaits(nodes) => {
                let names = Vec::from_iter(nodes.into_iter().map(|node| self.map.name_of(node)));
                ProblemKind::QuorumLost { nodes: names.join(" or ") }
            }
            QuorumOutlook::ForcedRecovery => ProblemKind::NeedsForcedRecovery,
        }
    }

    /// Names only the primary if all voters are sound and none has a stream, as while the primary shuts down.
    fn missing_source(&self, database: &Database) -> Option<ProblemCause> {
        let node = database.primary_node().filter(|node| present_fault(self.verdicts, *node).is_none())?;
        let awaits_wal = |voter: &ReplicaId| {
            self.reports.get(voter).is_some_and(|report| {
                report.is_healthy()
                    && report.streaming.is_none()
                    && self.verdicts.fault(report.node).is_none()
            })
        };
        let all_wait = database.current.voters.iter().all(awaits_wal);
        all_wait.then(|| ProblemCause::PrimarySendsNoWal { node: self.map.name_of(node) })
    }
}
