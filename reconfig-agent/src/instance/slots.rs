//! The replication slots of a database's replicas.
//!
//! Every instance has one for each replica, itself included. Those that nobody streams from trail the last checkpoint that
//! another replica has too. After a failover, pg_rewind needs the former primary's WAL from there on, and the rewound
//! replica needs the new primary's from the fork on.

use super::error::InstanceError;
use super::session::within;
use super::{Inner, Instance};
use quorate_model::{Lsn, ReplicaId};
use quorate_sql::quote::literal;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

const WHAT: &str = "arranging the slots";
const DEADLINE: Duration = Duration::from_secs(10);
const QUICK: Duration = Duration::from_secs(2);

/// What a primary's agent has to act on.
pub struct PrimaryCheck {
    /// [`Instance::ensure_slots`] has a slot to recreate. PostgreSQL 18 refuses to stream from a lost one.
    pub has_lost_slot: bool,
    /// The slot of an absent standby holds vacuum back, until [`Instance::ensure_slots`] clears it.
    pub has_idle_xmin: bool,
    /// Standbys whose replay is seconds behind.
    pub lagging: BTreeSet<ReplicaId>,
    /// When PostgreSQL last read a page with a wrong checksum, if it has since its start.
    pub checksum_failure: Option<String>,
    /// Of the oldest transaction or multixact id that is not frozen.
    pub id_age: u64,
}

impl Instance {
    #[deprecated(note = "use `check_primary`")]
    pub async fn has_lost_slot(&self) -> bool {
        self.check_primary().await.is_ok_and(|check| check.has_lost_slot)
    }

    /// Creates missing or lost slots, drops those of replicas not in `names`, and clears the `xmin` of idle ones.
    /// Returns false if the caller must retry,
    /// for example because a walsender still uses an unwanted slot.
    pub async fn ensure_slots(&self, names: &BTreeSet<String>) -> Result<bool, InstanceError> {
        if self.inner.without_sql.is_active() {
            return Ok(false);
        }
        within(WHAT, DEADLINE, self.inner.ensure_slots(names)).await
    }

    /// Lets go of the WAL before the last checkpoint, if that is before `shared`.
    pub async fn advance_slots(&self, of: &[ReplicaId], shared: Lsn) -> Result<(), InstanceError> {
        if self.inner.without_sql.is_active() {
            return Ok(());
        }
        let names = Vec::from_iter(of.iter().map(|replica| replica.standby_name())).join(",");
        let advance = format!(
            "SELECT pg_replication_slot_advance(slot_name, redo_lsn) FROM pg_replication_slots, pg_control_checkpoint() \
             WHERE slot_name = ANY ('{{{names}}}') AND NOT active AND restart_lsn < redo_lsn AND checkpoint_lsn < '{shared}'"
        );
        self.inner.sessions.rows(WHAT, &advance, DEADLINE).await.map(drop)
    }

    pub async fn check_primary(&self) -> Result<PrimaryCheck, InstanceError> {
        const ROW: &str = "SELECT EXISTS (SELECT FROM pg_replication_slots \
                WHERE wal_status = 'lost' AND slot_type = 'physical' AND NOT temporary), \
            (SELECT string_agg(application_name, ',') FROM pg_stat_replication \
                WHERE usename = current_user AND flush_lsn > coalesce(replay_lsn, '0/0') AND (replay_lsn IS NULL OR replay_lag > '2 s')), \
            EXISTS (SELECT FROM pg_db_role_setting, unnest(setconfig) setting WHERE starts_with(setting, 'log_min_messages=')), \
            (SELECT max(at) FROM (SELECT oid FROM pg_database UNION ALL SELECT 0) all_databases, \
                pg_stat_get_db_checksum_last_failure(oid) at WHERE at > pg_postmaster_start_time()), \
            (SELECT max(greatest(age(datfrozenxid), mxid_age(datminmxid))) FROM pg_database WHERE datconnlimit <> -2), \
            EXISTS (SELECT FROM pg_replication_slots \
                WHERE slot_type = 'physical' AND NOT active AND coalesce(xmin, catalog_xmin) IS NOT NULL)";
        let row = self.inner.sessions.repeated_row("checking the primary", ROW, QUICK).await?;
        self.inner.log_rules.inside_database.store(row.is_true(2)?, Ordering::Relaxed);
        let lagging =
            row.text(1).unwrap_or_default().split(',').filter_map(ReplicaId::from_standby_name).collect();
        Ok(PrimaryCheck {
            has_lost_slot: row.is_true(0)?,
            has_idle_xmin: row.is_true(5)?,
            lagging,
            checksum_failure: row.text(3).map(str::to_owned),
            id_age: row.get(4)?,
        })
    }
}

impl Inner {
    async fn ensure_slots(&self, names: &BTreeSet<String>) -> Result<bool, InstanceError> {
        const SLOTS: &str = "SELECT slot_name, active, restart_lsn IS NULL OR wal_status = 'lost', \
                coalesce(xmin, catalog_xmin) IS NOT NULL \
            FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT temporary";
        let found = self.sessions.rows(WHAT, SLOTS, DEADLINE).await?;
        let mut present = BTreeSet::new();
        let mut statements = Vec::new();
        let mut all_gone = true;
        let mut with_idle_xmin = Vec::new();
        for row in &found {
            let name = row.text(0).unwrap_or_default();
            let ours = ReplicaId::from_standby_name(name).is_some();
            let (in_use, holds_nothing) = (row.is_true(1)?, row.is_true(2)?);
            let is_spare = ours && (!names.contains(name) || holds_nothing);
            all_gone &= !(is_spare && in_use);
            if is_spare && !in_use {
                let name = literal(name);
                statements.push(format!("SELECT pg_drop_replication_slot({name})"));
            } else {
                present.insert(name.to_owned());
                with_idle_xmin.extend((ours && !in_use && row.is_true(3)?).then_some(name));
            }
        }
        for name in names.difference(&present) {
            let name = literal(name);
            statements.push(format!("SELECT pg_create_physical_replication_slot({name}, true)"));
        }
        for statement in statements {
            self.sessions.rows(WHAT, &statement, DEADLINE).await?;
        }
        for name in with_idle_xmin {
            // The slot's standby may have come back. A promotion must not fail for that.
            if let Err(error) = super::slot_xmin::clear(&self.paths.sockets, name).await {
                tracing::info!(replica = %self.replica, slot = name, %error, "the xmin of a slot was not cleared");
                all_gone = false;
            }
        }
        Ok(all_gone)
    }
}
