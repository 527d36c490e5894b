//! Stops an instance for its database's sleep, and starts a primary again as one (safety:wake-as-primary).
//!
//! A promotion would empty its unlogged tables, and add a timeline at every wake.

use super::capacity::capacity_in;
use super::error::InstanceError;
use super::files::{self, Durability, blocking};
use super::lifecycle::{START_DEADLINE, StartRole};
use super::{Instance, StopMode, process};
use quorate_model::Epoch;
use quorate_model::configuration::SENTINEL_SYNC_NAMES;
use std::time::Duration;

const STOP_DEADLINE: Duration = Duration::from_secs(15);
const QUICK: Duration = Duration::from_secs(2);

impl Instance {
    /// What runs that a stop would interrupt.
    pub async fn running_work(&self) -> Result<Option<String>, InstanceError> {
        const WORK: &str = "SELECT CASE backend_type WHEN 'autovacuum worker' THEN 'vacuum' ELSE 'a transaction' END \
            FROM pg_stat_activity WHERE datname <> current_database() AND xact_start IS NOT NULL \
            AND (backend_type <> 'client backend' OR usename <> current_user) \
            UNION ALL SELECT 'a copy that is being taken' FROM pg_stat_progress_basebackup";
        let rows = self.inner.sessions.rows("looking for work", WORK, QUICK).await?;
        Ok(rows.first().and_then(|row| row.text(0)).map(str::to_owned))
    }

    /// `term` is that of a primary.
    pub async fn sleep(&self, term: Option<Epoch>) -> Result<(), InstanceError> {
        // The last checkpoint then removes the WAL that no slot needs. Thousands that sleep would fill the disk with it.
        let trimmed = [("wal_keep_size", "0"), ("wal_recycle", "off")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        let wanted = self.inner.tuning.lock().wanted.parameters.clone();
        self.request_parameters(wanted.clone().into_iter().chain(trimmed).collect());
        let _ = tokio::time::timeout(QUICK, self.reload_settings()).await;
        let stopped = self.stop(StopMode::Fast, STOP_DEADLINE).await;
        self.request_parameters(wanted);
        stopped?;
        let (Some(term), mark) = (term, self.inner.paths.sleep_mark()) else { return Ok(()) };
        blocking("marking the sleep", move || {
            files::replace(&mark, &term.to_string(), Durability::Durable, None)
        })
        .await
    }

    pub fn slept_in(&self) -> Option<Epoch> {
        std::fs::read_to_string(self.inner.paths.sleep_mark()).ok()?.parse().ok()
    }

    #[deprecated(note = "an instance starts at once; the agent's work queue orders the starts")]
    pub fn skip_start_turn(&self) {}

    /// After a failure the mark is gone, so the next start is as a standby.
    pub async fn wake_primary(&self) -> Result<(), InstanceError> {
        let (inner, _only_one) = (&self.inner, self.inner.lifecycle.lock().await);
        let start = async {
            inner.pg.select()?;
            let control = inner.control_data().await?;
            let state: String = control.get("Database cluster state")?;
            if state != "shut down" {
                return Err(InstanceError::Protocol {
                    what: "waking",
                    detail: format!("its state is {state}"),
                });
            }
            // Its standbys start with these too.
            self.request_capacity(capacity_in(&control)?);
            *inner.sync_names.lock() = SENTINEL_SYNC_NAMES.to_owned();
            inner.prepare(StartRole::Primary).await?;
            process::launch(inner).await?;
            inner.wait_until_answering(START_DEADLINE).await
        };
        let started = start.await;
        if started.is_err() {
            self.stop(StopMode::Immediate, QUICK).await?;
            let mark = inner.paths.sleep_mark();
            blocking("waking", move || files::remove_durably(&mark)).await?;
        }
        started
    }
}
