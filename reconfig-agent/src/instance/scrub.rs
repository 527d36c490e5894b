//! What a scrub asks of one instance.

use super::Instance;
use super::error::InstanceError;
use super::files::blocking;
use super::polling::pause_poll;
use super::session::{SqlPurpose, SqlSession, within};
use quorate_model::Lsn;
use quorate_model::relation::{PagesRead, RelationFile};
use quorate_pg_files::relation;
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

const WHAT: &str = "scrubbing";
const QUICK: Duration = Duration::from_secs(5);
/// Longer than the 15 s after which an idle primary flushes the rest of a record.
const REPLAY_DEADLINE: Duration = Duration::from_secs(60);
const GLOBAL_TABLESPACE: u32 = 1664;

impl Instance {
    /// What a primary has flushed, or a standby has replayed.
    pub async fn applied_lsn(&self) -> Result<Lsn, InstanceError> {
        const APPLIED: &str = "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END";
        if self.inner.without_sql.is_active() {
            return Err(InstanceError::NotRunning);
        }
        self.inner.sessions.repeated_row(WHAT, APPLIED, QUICK).await?.lsn(0)
    }

    /// On a standby: the end of its WAL, replayed or not.
    pub async fn received_lsn(&self) -> Result<Lsn, InstanceError> {
        const RECEIVED: &str = "SELECT greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn())";
        self.inner.sessions.repeated_row(WHAT, RECEIVED, QUICK).await?.lsn(0)
    }

    pub async fn until_applied(&self, lsn: Lsn) -> Result<(), InstanceError> {
        let began = Instant::now();
        within("waiting for replay", REPLAY_DEADLINE, async {
            while self.applied_lsn().await? < lsn {
                pause_poll(Duration::from_millis(10), began.elapsed()).await;
            }
            Ok(())
        })
        .await
    }

    pub async fn relation_files(&self) -> Result<Vec<(RelationFile, u32)>, InstanceError> {
        let data = self.inner.paths.data.clone();
        blocking(WHAT, move || relation::list(&data).map_err(InstanceError::file("listing", &data))).await
    }

    /// With an LSN before which every change was in the files when they were read.
    pub async fn read_pages(
        &self,
        pieces: Vec<(RelationFile, Range<u32>)>,
    ) -> Result<(Lsn, Vec<PagesRead>), InstanceError> {
        let redo = self
            .inner
            .sessions
            .repeated_row(WHAT, "SELECT redo_lsn FROM pg_control_checkpoint()", QUICK)
            .await?
            .lsn(0)?;
        let data = self.inner.paths.data.clone();
        let read = move |(file, pages): (RelationFile, _)| {
            relation::read(&data, file, pages)
                .map_err(InstanceError::file("reading", &data.join(file.to_string())))
        };
        let read_all = move || quorate_clock::background::paced(|| pieces.into_iter().map(read).collect());
        Ok((redo, blocking(WHAT, read_all).await?))
    }

    /// On the lead replica: whether the file belongs to a relation that is in the WAL. Its lock is awaited, so a truncation or a
    /// drop that a standby has already replayed is over here too.
    pub async fn is_in_use(&self, file: RelationFile) -> Result<bool, InstanceError> {
        // Nothing changes a database that nobody can enter.
        Ok(self.ask_if_in_use(file).await?.unwrap_or(true))
    }

    /// Returns `None` if the file's database allows no connections.
    pub(super) async fn ask_if_in_use(&self, file: RelationFile) -> Result<Option<bool>, InstanceError> {
        let named = format!(
            "SELECT datname, datallowconn FROM pg_database WHERE oid = {0} OR {0} = 0 AND datname = current_database()",
            file.database
        );
        let Some(database) = self.inner.sessions.rows(WHAT, &named, QUICK).await?.pop() else {
            return Ok(Some(false));
        };
        if !database.is_true(1)? {
            return Ok(None);
        }
        let space = if file.database == 0 { GLOBAL_TABLESPACE } else { 0 };
        let of_file = format!(
            "FROM pg_class WHERE oid = pg_filenode_relation({space}, {}) AND relpersistence = 'p'",
            file.node
        );
        let ask = async {
            let name = database.text(0).unwrap_or_default();
            let session = SqlSession::open_in(name, &self.inner.paths.sockets, SqlPurpose::Quick).await?;
            session.rows(WHAT, &format!("SELECT pg_relation_size(oid) {of_file}")).await?;
            Ok(!session.rows(WHAT, &format!("SELECT oid {of_file}")).await?.is_empty())
        };
        match within(WHAT, 2 * QUICK, ask).await {
            // The catalogs themselves are damaged.
            Err(InstanceError::Sql { sqlstate, .. })
                if sqlstate.starts_with("XX") || sqlstate.starts_with("58") =>
            {
                Ok(Some(true))
            }
            // A long lock. The next comparison looks again.
            Err(InstanceError::Sql { .. } | InstanceError::Timeout { .. }) => Ok(Some(false)),
            found => found.map(Some),
        }
    }
}
