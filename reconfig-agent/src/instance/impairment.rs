//! Faults of an instance that still runs and answers queries.

use super::{Instance, InstanceError};
use crate::decide::repair_order::ReplicaFault;
use crate::decide::replay::ReplaySample;
use crate::tunnel::Downstream;
use std::time::Duration;

/// A standby that receives WAL but flushes none for this long has a full or hung disk.
const STUCK_AFTER: Duration = Duration::from_secs(5);
const QUERY_DEADLINE: Duration = Duration::from_secs(2);

impl Instance {
    /// Call this once, before the first start.
    pub fn set_tunnel(&self, tunnel: &Downstream) {
        // An instance has only one tunnel.
        let _ = self.inner.tunnel.set(tunnel.standby_status());
        let _ = self.inner.wal_source.set(tunnel.wal_source());
    }

    #[deprecated(note = "use `set_tunnel`")]
    pub fn set_tunnel_status(&self, tunnel: std::sync::Arc<crate::tunnel::StandbyStatus>) {
        let _ = self.inner.tunnel.set(tunnel);
    }

    /// Whether this standby needs WAL that its primary has recycled, and so can never stream.
    pub fn is_log_gone(&self) -> bool {
        self.inner.tunnel.get().is_some_and(|tunnel| tunnel.is_wal_gone())
    }

    /// Why the instance is unreliable or cannot start.
    pub fn impairment(&self, leads: bool) -> Option<String> {
        if let Some(missing) = self.inner.pg.missing() {
            return Some(missing.to_string());
        }
        if let Some(error) = &*self.inner.launch_error.lock() {
            return Some(format!("it cannot be started: {error}"));
        }
        if let Some(refusal) = &*self.inner.refusal.lock() {
            return Some(ReplicaFault::NoSessions.encode(refusal));
        }
        if leads {
            return None;
        }
        self.inner.replay_fault.lock().map(str::to_owned)
    }

    pub(crate) fn refuses_sessions(&self) -> bool {
        self.inner.refusal.lock().is_some()
    }

    fn is_stuck(&self) -> bool {
        self.inner
            .tunnel
            .get()
            .and_then(|tunnel| tunnel.stalled_for())
            .is_some_and(|time| time >= STUCK_AFTER)
    }

    /// Sets what [`Instance::impairment`] says about this standby's replay.
    pub fn set_replay_fault(&self, fault: Option<&'static str>) {
        let before = std::mem::replace(&mut *self.inner.replay_fault.lock(), fault);
        if fault.is_some() && fault != before {
            tracing::warn!(database = %self.inner.database, replica = %self.inner.replica, fault, "a standby is impaired");
        }
    }

    /// `None` if the standby is stopping or refuses sessions.
    pub async fn sample_replay(&self) -> Result<Option<ReplaySample>, InstanceError> {
        const SAMPLE: &str = "SELECT CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() ELSE false END, \
            EXISTS (SELECT FROM pg_stat_wal_receiver \
                WHERE status = 'streaming' AND last_msg_receipt_time < now() - interval '5 s'), \
            pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()";
        let streaming = self.inner.tunnel.get().is_some_and(|tunnel| tunnel.streaming().is_some());
        let stuck = self.is_stuck();
        // Such a standby cannot pause: it exits if its settings are too low.
        if self.inner.without_sql.is_active() {
            return Ok(Some(ReplaySample { receiver_hangs: stuck, streaming, ..ReplaySample::default() }));
        }
        if self.refuses_sessions() {
            return Ok(None);
        }
        let row = match self.inner.sessions.repeated_row("sampling the replay", SAMPLE, QUERY_DEADLINE).await
        {
            Err(error) if error.is_not_ready() => return Ok(None),
            row => row?,
        };
        Ok(Some(ReplaySample {
            paused: row.is_true(0)?,
            receiver_hangs: stuck || row.is_true(1)? && !streaming,
            streaming,
            received: row.maybe(2)?.map(|received| self.inner.backlog.at_least(received)),
            replayed: row.maybe(3)?,
        }))
    }

    pub async fn resume_replay(&self) -> Result<(), InstanceError> {
        self.inner
            .sessions
            .rows("resuming the replay", "SELECT pg_wal_replay_resume()", QUERY_DEADLINE)
            .await
            .map(drop)
    }
}
