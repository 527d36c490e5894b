//! The statements about logical slots, and the table `quorate.slots`.
//!
//! The anchor belongs to the maintenance database. A standby's query that advances it then conflicts with no tenant's
//! vacuum, so logical slots need no `hot_standby_feedback`.

use super::error::InstanceError;
use super::files::blocking;
use super::session::{SqlPurpose, SqlSession, within};
use super::{Instance, anchor_files};
use crate::decide::slots::{ANCHOR, LiveSlot, SlotRow, SlotRows, SlotSurvey};
use quorate_model::Lsn;
use quorate_model::slots::is_reserved;
use quorate_sql::quote::literal;
use std::time::Duration;

const WHAT: &str = "keeping the logical slots";
const DEADLINE: Duration = Duration::from_secs(10);
/// The table is emptied after so many writes.
const KEPT_STATES: u32 = 256;

fn unreadable(error: serde_json::Error) -> InstanceError {
    InstanceError::Protocol { what: WHAT, detail: error.to_string() }
}

/// Commits locally. Its statements have no deadline unless they are short by nature: decoding takes as long as the WAL is.
pub struct SlotSession(SqlSession);

impl Instance {
    pub async fn survey_slots(&self) -> Result<SlotSurvey, InstanceError> {
        const ROWS: &str = "SELECT current_setting('wal_level') = 'logical', extract(epoch FROM pg_postmaster_start_time()), \
                CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END, \
                pg_snapshot_xmax(pg_current_snapshot()), nullif(pg_size_bytes(current_setting('max_slot_wal_keep_size')), -1), \
                current_setting('max_wal_senders'), slot_name, plugin, active, temporary, wal_status = 'lost', \
                confirmed_flush_lsn, restart_lsn, age(catalog_xmin) \
            FROM (SELECT) one LEFT JOIN pg_replication_slots ON plugin IS NOT NULL OR restart_lsn IS NULL AND NOT temporary";
        if self.inner.without_sql.is_active() {
            let (end, data) = (self.inner.scan_log().await?.position.lsn, self.inner.paths.data.clone());
            let anchor = blocking(WHAT, move || Ok(anchor_files::read_anchor(&data))).await?;
            return Ok(SlotSurvey {
                end,
                anchor,
                keep_bytes: self.wal_budget_bytes(),
                ..SlotSurvey::default()
            });
        }
        let mut survey = SlotSurvey { has_sql: true, ..SlotSurvey::default() };
        for row in self.inner.sessions.repeated(WHAT, ROWS, DEADLINE).await? {
            (survey.is_logical, survey.started, survey.end) = (row.is_true(0)?, row.get(1)?, row.lsn(2)?);
            (survey.next_xid, survey.senders) = (row.get(3)?, row.get(5)?);
            survey.keep_bytes = row.maybe(4)?.unwrap_or(u64::MAX);
            let Some(name) = row.text(6) else { continue };
            let slot = LiveSlot {
                plugin: row.maybe(7)?,
                is_active: row.is_true(8)?,
                is_temporary: row.is_true(9)?,
                is_invalid: row.text(10) == Some("t"),
                confirmed: row.maybe(11)?,
                restart: row.maybe(12)?.unwrap_or_default(),
                xmin_age: row.maybe::<i64>(13)?.unwrap_or(0).max(0).unsigned_abs(),
            };
            if name == ANCHOR {
                survey.anchor = Some(slot);
            } else if !is_reserved(name) {
                survey.slots.insert(name.to_owned(), slot);
            }
        }
        Ok(survey)
    }

    /// In the maintenance database.
    pub async fn slot_session(&self) -> Result<SlotSession, InstanceError> {
        let open = SqlSession::open(&self.inner.paths.sockets, SqlPurpose::Local);
        within(WHAT, DEADLINE, open).await.map(SlotSession)
    }

    /// In the tenant's database, to which the consumers' slots belong.
    pub async fn tenant_slot_session(&self) -> Result<SlotSession, InstanceError> {
        const NAME: &str = "SELECT datname FROM pg_database \
            WHERE datname NOT IN (current_database(), 'template0', 'template1') ORDER BY oid LIMIT 1";
        const PLAIN: &str = "SET idle_session_timeout = 0; SELECT set_config('transaction_timeout', '0', false) \
            WHERE current_setting('transaction_timeout', true) <> '0'";
        let name: String = self.inner.sessions.row(WHAT, NAME, DEADLINE).await?.get(0)?;
        let open = SqlSession::open_in(&name, &self.inner.paths.sockets, SqlPurpose::Local);
        let session = SlotSession(within(WHAT, DEADLINE, open).await?);
        session.run(PLAIN).await.map(|()| session)
    }
}

impl SlotSession {
    async fn run(&self, sql: &str) -> Result<(), InstanceError> {
        within(WHAT, DEADLINE, self.0.rows(WHAT, sql)).await.map(drop)
    }

    pub async fn read_rows(&self) -> Result<SlotRows, InstanceError> {
        // Rows are only added. Replaying the removal of dead ones would cancel the query that advances an anchor.
        self.run("CREATE TABLE IF NOT EXISTS quorate.slots (xid xid8, state text) WITH (autovacuum_enabled = false)").await?;
        let last = self.0.rows(WHAT, "SELECT state FROM quorate.slots ORDER BY xid DESC LIMIT 1");
        let last = within(WHAT, DEADLINE, last).await?;
        serde_json::from_str(last.first().and_then(|row| row.text(0)).unwrap_or("{}")).map_err(unreadable)
    }

    /// `count` is that of the caller's writes. Returns the transaction's id, and a position after its commit.
    pub async fn write_rows(&self, rows: &SlotRows, count: u32) -> Result<(u64, Lsn), InstanceError> {
        let state = literal(&serde_json::to_string(rows).map_err(unreadable)?);
        let empty = if count.is_multiple_of(KEPT_STATES) { "TRUNCATE quorate.slots;" } else { "" };
        let write = async {
            let insert = format!(
                "{empty} INSERT INTO quorate.slots VALUES (pg_current_xact_id(), {state}) RETURNING xid"
            );
            let xid = self.0.row(WHAT, &insert).await?.get(0)?;
            Ok((xid, self.0.row(WHAT, "SELECT pg_current_wal_flush_lsn()").await?.lsn(0)?))
        };
        within(WHAT, DEADLINE, write).await
    }

    pub async fn forget_rows(&self) -> Result<(), InstanceError> {
        self.run("DROP TABLE IF EXISTS quorate.slots").await
    }

    /// Ends the process that uses it.
    pub async fn drop_slot(&self, name: &str) -> Result<(), InstanceError> {
        let slot = format!("FROM pg_replication_slots WHERE slot_name = {}", literal(name));
        self.run(&format!(
            "SELECT pg_terminate_backend(active_pid, 5000) {slot}; SELECT pg_drop_replication_slot(slot_name) {slot}"
        )).await
    }

    pub async fn make_placeholder(&self, name: &str) -> Result<(), InstanceError> {
        self.run(&format!("SELECT pg_create_physical_replication_slot({})", literal(name))).await
    }

    /// The copy belongs to this session's database.
    pub async fn copy_slot(&self, from: &str, to: &str, plugin: &str) -> Result<(), InstanceError> {
        let [from, to, plugin] = [from, to, plugin].map(literal);
        self.run(&format!("SELECT pg_copy_logical_replication_slot({from}, {to}, false, {plugin})")).await
    }

    /// Waits for the transactions that are open.
    pub async fn create_anchor(&self) -> Result<(), InstanceError> {
        let create = format!("SELECT pg_create_logical_replication_slot('{ANCHOR}', 'pgoutput')");
        self.0.rows(WHAT, &create).await.map(drop)
    }

    /// Only a second advance lets go of the WAL before the row, which matters if it `is_far` from the anchor.
    pub async fn advance_to_row(&self, name: &str, row: &SlotRow, is_far: bool) -> Result<(), InstanceError> {
        // A slot's restart point moves to a record only once decoding has read it, and an advance to exactly that
        // position stops before it. So go one byte further. That record is never a commit, so nothing is skipped.
        let ends_at_restart_point = is_far && row.confirmed == row.restart;
        let to = Lsn(row.confirmed.0 + u64::from(ends_at_restart_point));
        self.advance(name, "<", to).await?;
        if is_far {
            self.advance(name, "=", to).await?;
        }
        Ok(())
    }

    /// Returns its position before. PostgreSQL lets go of WAL and of catalog rows only up to that one.
    pub async fn advance_anchor(&self, to: Lsn) -> Result<Option<Lsn>, InstanceError> {
        self.advance(ANCHOR, "<=", to).await
    }

    async fn advance(&self, name: &str, comparison: &str, to: Lsn) -> Result<Option<Lsn>, InstanceError> {
        let advance = format!(
            "SELECT confirmed_flush_lsn, pg_replication_slot_advance(slot_name, '{to}') FROM pg_replication_slots \
             WHERE slot_name = {} AND confirmed_flush_lsn {comparison} '{to}'",
            literal(name)
        );
        self.0.rows(WHAT, &advance).await?.first().map(|row| row.lsn(0)).transpose()
    }
}
