//! Chooses the replica for a reading session: the entry node's own secondary, then any other, then the primary.
//!
//! The map tells which secondaries may serve reads. One that fails a session is left out until it passes a check.

use super::context::ProxyContext;
use super::tickets::SUPERUSER;
use super::{ClientSession, Flow, MOVED};
use crate::codec::gate_message::StreamEnd;
use crate::config::FINAL_REPORT_WAIT;
use crate::route::{Primary, Target, has_lost_secondary, locate_secondaries};
use crate::rpc::CheckSecondary;
use crate::session_handle::SessionHandle;
use quorate_model::{DatabaseId, NodeId, ReplicaId};
use quorate_tasks::spawn_once;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The check makes no login, so a secondary on which one has hung may pass it at once, and stall sessions again.
const PAUSE_AFTER_HUNG_LOGIN: Duration = Duration::from_secs(15);
/// A backend is kept for this long even if a better replica is fit, so that one that is full causes no storm of logins.
const MIN_STAY: Duration = Duration::from_secs(2);

/// Whether no fit secondary is better than the replica at `node`.
fn is_best(fit: &[Primary], here: NodeId, node: NodeId, is_secondary: bool) -> bool {
    if is_secondary { node == here || fit.iter().all(|other| other.node != here) } else { fit.is_empty() }
}

impl ProxyContext {
    /// Empty unless the session is a reading one.
    fn fit_secondaries(&self, slot: &SessionHandle, target: &Target) -> Arc<[Primary]> {
        // A superuser's session ends with its backend.
        if !slot.is_reading() || slot.needs_primary() || target.user == SUPERUSER {
            return Arc::default();
        }
        let map = self.map.borrow();
        self.secondaries.lock().of(&map, target.database)
    }

    /// `None` if the primary is to serve the session.
    pub(super) fn choose_secondary(
        &self,
        slot: &SessionHandle,
        target: &Target,
        refused: &[ReplicaId],
    ) -> Option<Primary> {
        let mut fit = self.fit_secondaries(slot, target).to_vec();
        fit.retain(|secondary| !refused.contains(&secondary.replica));
        let own = fit.iter().find(|secondary| secondary.node == self.config.node);
        own.or_else(|| fit.get(self.next_secondary() % fit.len().max(1))).copied()
    }

    /// Whether a reading session may use a backend that was connected at `since`.
    pub(super) fn may_read_at(
        &self,
        slot: &SessionHandle,
        target: &Target,
        (at, is_secondary): (Primary, bool),
        since: Instant,
    ) -> bool {
        let fit = self.fit_secondaries(slot, target);
        (!is_secondary || fit.iter().any(|secondary| secondary.is_same_replica_and_term(&at)))
            && (is_best(&fit, self.config.node, at.node, is_secondary) || since.elapsed() < MIN_STAY)
    }

    /// Sends no session of this node to that secondary until it has caught up.
    pub(super) fn leave_out(&self, database: DatabaseId, secondary: ReplicaId, why: &str, has_hung: bool) {
        let Some(shared) = self.this.upgrade().filter(|_| self.secondaries.lock().leave_out(secondary))
        else {
            return;
        };
        tracing::debug!(%database, replica = %secondary, why, "reading sessions avoid a secondary");
        let not_before = Instant::now() + if has_hung { PAUSE_AFTER_HUNG_LOGIN } else { Duration::ZERO };
        spawn_once("proxy.check_secondary", async move {
            shared.stop.run_until_cancelled(shared.until_fit(database, secondary, not_before)).await;
            shared.secondaries.lock().readmit(secondary);
            shared.sessions.signal(database);
        });
    }

    /// Also returns when the map leaves the secondary out.
    async fn until_fit(&self, database: DatabaseId, secondary: ReplicaId, not_before: Instant) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let all = locate_secondaries(&self.map.borrow(), database);
            let Some(at) = all.into_iter().find(|at| at.replica == secondary) else { return };
            if Instant::now() >= not_before
                && self.ask(at.node, CheckSecondary { database, epoch: at.epoch }).await.is_ok()
            {
                return;
            }
        }
    }
}

impl ClientSession {
    /// Has a reading session leave its backend after the transaction, if another replica suits it better. A pooled one
    /// chooses anew for each transaction.
    pub(super) fn leave_for_better_replica(&mut self) {
        let Some(server) = self.relay.server.as_ref().filter(|_| self.member.is_none()) else { return };
        let slot = &self.relay.handle;
        let stays_until = server.since + MIN_STAY;
        if !self.shared.may_read_at(slot, &self.target, (self.primary, server.is_on_secondary), server.since)
        {
            self.relay.draining = true;
        } else if Instant::now() < stays_until && self.signal_due.replace(stays_until) != Some(stays_until) {
            let slot = Arc::downgrade(slot);
            spawn_once("proxy.reconsider_replica", async move {
                sleep_until(stays_until).await;
                slot.upgrade().inspect(|slot| slot.signal());
            });
        }
    }

    /// Gives up a backend on a secondary that is down, or of an earlier term.
    pub(super) async fn follow_secondary(&mut self) -> Flow {
        if !has_lost_secondary(&self.shared.map.borrow(), self.target.database, self.primary) {
            return Flow::Continue;
        }
        if self.relay.awaits_final_report() {
            self.final_report_deadline.get_or_insert(Instant::now() + FINAL_REPORT_WAIT);
            return Flow::Continue;
        }
        self.lost_here(StreamEnd::Lost, SECONDARY_GONE).await
    }

    /// Why a backend is given up when its gate has not reported in time.
    pub(super) fn reason_for_silence(&self) -> &'static str {
        if self.relay.is_on_secondary() { SECONDARY_GONE } else { MOVED }
    }
}

const SECONDARY_GONE: &str = "the secondary is down, or its primary has changed";

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::Epoch;

    #[test]
    fn the_own_secondary_is_best_and_the_primary_worst() {
        let fit = [2, 3].map(|id| Primary::new(NodeId(id), ReplicaId(id), Epoch::default()));
        let at = |fit: &[Primary], here, node| is_best(fit, NodeId(here), NodeId(node), node != 1);
        assert_eq!([at(&fit, 2, 2), at(&fit, 2, 3), at(&fit, 2, 1)], [true, false, false]);
        assert_eq!([at(&fit, 1, 2), at(&fit, 1, 3), at(&fit, 1, 1)], [true, true, false]);
        assert!(at(&fit[1..], 2, 3) && at(&[], 2, 1));
    }
}
