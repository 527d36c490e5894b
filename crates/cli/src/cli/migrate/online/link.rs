//! Sessions in a database and in its copy, and how far the copy has followed.

use super::OnlineImport;
use crate::cli::migrate::compare::{RELATIONS, omitted_relations};
use crate::cli::migrate::extension_tables;
use crate::cli::migrate::plan::PlannedDatabase;
use crate::cli::migrate::programs::LongStep;
use crate::cli::migrate::rows::{PLAIN_OUTPUT, StoredRelation, open_for_reading};
use crate::cli::migrate::session::DriverSession;
use crate::failure::hinted;
use anyhow::{bail, ensure};
use serde::Deserialize;
use std::time::{Duration, Instant};

const FINGERPRINT: &str = include_str!("fingerprint.sql");
pub const PROPERTIES: &str = include_str!("properties.sql");
/// A subscriber that keeps failing, or does not connect, is given up after this time without progress.
const STALL_LIMIT: Duration = Duration::from_secs(60);
/// One that stays connected for so long is applying a large transaction.
const STEADY_AFTER: Duration = Duration::from_secs(10);
const OUTRUN_LIMIT: Duration = Duration::from_secs(3_600);
const FIRST_POLL: Duration = Duration::from_millis(2);
/// A pooled session of Quorate keeps its backend while it has such a lock.
const KEEP_BACKEND: &str =
    "DO $$ BEGIN PERFORM pg_advisory_lock_shared(hashtextextended('quorate import', 0)); END $$;";

/// A row of `relations.sql`.
#[derive(Deserialize)]
pub struct SourceRelation {
    #[serde(flatten)]
    pub stored: StoredRelation,
    pub is_published: bool,
    pub is_referenced: bool,
    pub forces_security: bool,
}

pub struct DatabaseLink<'a> {
    pub database: &'a PlannedDatabase,
    pub source: DriverSession,
    /// This session can read every row of the copy, and runs nothing of the tenant's.
    pub target: DriverSession,
    /// Writing to the copy runs the tenant's functions, which can change the session's settings.
    pub writer: DriverSession,
    pub relations: Vec<SourceRelation>,
    /// Of its slot and its publication.
    pub name: String,
    /// In an upgrade, the role as which the source's session can read every row.
    source_reader: Option<&'a str>,
    server: &'a str,
}

impl<'a> DatabaseLink<'a> {
    pub async fn open(
        import: &OnlineImport<'a>,
        database: &'a PlannedDatabase,
    ) -> anyhow::Result<DatabaseLink<'a>> {
        let (origin, name) = (&import.origin, import.origin.name_for(&database.name));
        let original = origin.login.to(&database.source.name);
        let copy = import.copier.target.to(&database.name);
        let reader = copy.as_reader(import.reader);
        let (source, target, writer) = tokio::try_join!(
            open_for_reading(&original),
            open_for_reading(&reader),
            DriverSession::open(&copy)
        )?;
        let source_reader = origin.upgraded.map(|_| import.reader);
        // Ending a session that has just ended by itself gives a warning.
        let begin = format!("SET client_min_messages = error; SET synchronous_commit = on; {KEEP_BACKEND}");
        let own = format!("{begin} SET lo_compat_privileges = on;");
        source.run(if source_reader.is_some() { &own } else { &begin }).await?;
        writer.run(&format!("{PLAIN_OUTPUT}{own}")).await?;
        let list = format!(
            "SELECT to_jsonb(relations) || jsonb_build_object('is_published', oid::oid IN (SELECT prrelid FROM pg_publication_rel \
             JOIN pg_publication p ON p.oid = prpubid WHERE pubname = '{name}')) FROM ({RELATIONS}) relations ORDER BY name;"
        );
        let (mut relations, omitted): (Vec<SourceRelation>, _) =
            (source.rows(&list).await?, omitted_relations(database));
        relations.retain(|relation| !omitted.contains(&relation.stored.oid));
        let server = origin.server.name;
        Ok(DatabaseLink { database, source, target, writer, relations, name, source_reader, server })
    }

    pub async fn close(self) {
        tokio::join!(self.source.close(), self.target.close(), self.writer.close());
    }

    /// Gives the source's session the right to read every row while the work runs.
    pub async fn reading<T>(&self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        let Some(reader) = self.source_reader else { return work.await };
        self.source.run(&format!("SET ROLE {reader}")).await?;
        let value = work.await?;
        self.source.run("SET ROLE NONE").await?;
        Ok(value)
    }

    /// Reads both sides at once, with the right to read every row.
    pub async fn read_both<T>(
        &self,
        read: impl AsyncFn(&DriverSession) -> anyhow::Result<T>,
    ) -> anyhow::Result<(T, T)> {
        tokio::try_join!(self.reading(read(&self.source)), read(&self.target))
    }

    /// Logical replication does not carry definitions.
    pub async fn check_definitions(&self) -> anyhow::Result<()> {
        let query = format!(
            "SELECT to_jsonb(obj_description(oid, 'pg_publication') = ({FINGERPRINT}) || ({PROPERTIES})) FROM pg_publication WHERE pubname = '{}';",
            self.name
        );
        let Some(is_same) = self.source.rows::<bool>(&query).await?.pop() else {
            return Err(is_lost("publication"));
        };
        ensure!(
            is_same,
            hinted(
                "its definitions or settings have changed at the source since the import began",
                "give --abort and begin again. Or make \
             the same changes in the copy, by GRANT LOGIN, and give --redefined"
            )
        );
        Ok(())
    }

    /// The tables and sequences of extensions are neither followed nor copied in the cutover.
    pub async fn check_extension_tables(&self) -> anyhow::Result<()> {
        let skipped = &self.database.skipped_extensions;
        let (wanted, found) =
            self.read_both(async |side| extension_tables::contents(side, skipped).await).await?;
        extension_tables::check_copy(&wanted, &found, "give --abort")
    }

    /// Changes when `ALTER … USING` rewrites a table's values, which neither replication nor the definitions show.
    pub async fn generation(&self) -> anyhow::Result<String> {
        let columns = format!(
            "SELECT sum(xmin::text::bigint) FROM pg_attribute WHERE attrelid IN (SELECT prrelid FROM pg_publication_rel \
             JOIN pg_publication p ON p.oid = prpubid WHERE pubname = '{}');",
            self.name
        );
        Ok(self.source.column(&columns, 0).await?.concat())
    }

    /// A position after every commit until now, in flushed WAL.
    async fn mark(&self) -> anyhow::Result<String> {
        self.source.row("SELECT to_jsonb(pg_logical_emit_message(true, 'quorate', 'import'));").await
    }

    /// The bytes before the mark that the copy has not confirmed, and the process that sends them.
    async fn lag(&self, mark: &str) -> anyhow::Result<(u64, Option<u32>)> {
        let query = format!(
            "SELECT jsonb_build_array(greatest('{mark}' - confirmed_flush_lsn, 0), active_pid) FROM pg_replication_slots s \
             WHERE slot_name = '{}' AND plugin IS NOT NULL AND to_jsonb(s) ->> 'wal_status' IS DISTINCT FROM 'lost';",
            self.name
        );
        self.source.rows(&query).await?.pop().ok_or_else(|| is_lost("slot"))
    }

    /// Whether the copy gets every commit until now within the limit. It confirms only what its quorum has.
    pub async fn follows_within(&self, limit: Duration) -> anyhow::Result<bool> {
        let (began, mark, mut pause) = (Instant::now(), self.mark().await?, FIRST_POLL);
        while self.lag(&mark).await?.0 > 0 {
            if began.elapsed() > limit {
                return Ok(false);
            }
            tokio::time::sleep(pause).await;
            pause = (pause + pause / 4).min(super::POLL / 10);
        }
        Ok(true)
    }

    /// Returns when the copy is less than a second behind.
    pub async fn catch_up(&self) -> anyhow::Result<()> {
        let (copy, mut step, mut least) = (&self.database.name, None, (u64::MAX, Instant::now()));
        let (mut progress, mut sender) = ((String::new(), u64::MAX, Instant::now()), (None, Instant::now()));
        while !self.follows_within(Duration::from_secs(1)).await? {
            let now = self.mark().await?;
            let (lag, pid) = self.lag(&now).await?;
            if progress.0.is_empty() || self.lag(&progress.0).await?.0 < progress.1 {
                progress = (now, lag, Instant::now());
            }
            if pid.is_none() || pid != sender.0 {
                sender = (pid, Instant::now());
            }
            if progress.2.elapsed() > STALL_LIMIT && sender.1.elapsed() < STEADY_AFTER {
                bail!(hinted(
                    "the copy does not follow its source",
                    format!("quorate logs {}.{copy} tells why", self.server)
                ));
            }
            if lag < least.0 {
                least = (lag, Instant::now());
            }
            ensure!(
                least.1.elapsed() < OUTRUN_LIMIT,
                hinted(
                    "the copy has not come closer to its source for an hour, and follows on",
                    "repeat the command when the source \
                 writes less, or give --abort"
                )
            );
            let grows = if lag > 2 * least.0 {
                ", and the source writes faster than one process can apply"
            } else {
                ""
            };
            let step = step.get_or_insert_with(|| LongStep::begin(format!("{copy}: catching up")));
            step.show(lag.div_ceil(1_000_000) as usize, &format!(", in MB of WAL{grows}"));
        }
        Ok(())
    }
}

/// Makes the definitions as they are now those that the publication `name` is checked against.
pub async fn record_definitions(
    source: &DriverSession,
    name: &str,
    database: &PlannedDatabase,
) -> anyhow::Result<()> {
    let hash = &database.source.properties_hash;
    let comment =
        format!("SELECT format('COMMENT ON PUBLICATION {name} IS %L', ({FINGERPRINT}) || '{hash}')");
    source.run_generated(&comment).await
}

fn is_lost(what: &str) -> anyhow::Error {
    hinted(
        format!("the source has lost the import's {what}, as by a failover"),
        "give --abort, and begin again",
    )
}
