//! A session in a database and one in its copy, and how far the copy has followed.

use super::OnlineImport;
use crate::cli::migrate::compare::{PLAIN_OUTPUT, RELATIONS, omitted_relations};
use crate::cli::migrate::extension_tables::{self, ExtensionTableContents};
use crate::cli::migrate::plan::PlannedDatabase;
use crate::cli::migrate::programs::LongStep;
use crate::cli::migrate::session::PsqlSession;
use anyhow::{bail, ensure};
use serde::Deserialize;
use serde::de::DeserializeOwned;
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
    oid: u32,
    /// Qualified and quoted.
    pub name: String,
    pub is_sequence: bool,
    pub is_published: bool,
    pub is_referenced: bool,
    pub forces_security: bool,
    pub checksum: String,
    pub stored_columns: Option<String>,
}

pub struct DatabaseLink<'a> {
    pub database: &'a PlannedDatabase,
    pub source: PsqlSession,
    pub target: PsqlSession,
    pub relations: Vec<SourceRelation>,
    /// Of its slot and its publication.
    pub name: String,
    /// The statements after which the source's session, and the target's, can read every row.
    pub become_reader: [String; 2],
    server: &'a str,
}

impl<'a> DatabaseLink<'a> {
    pub async fn open(
        import: &OnlineImport<'a>,
        database: &'a PlannedDatabase,
    ) -> anyhow::Result<DatabaseLink<'a>> {
        let (origin, name) = (&import.origin, import.origin.name_for(&database.name));
        let logins = (origin.login.to(&database.source.name), import.copier.target.to(&database.name));
        let (mut source, mut target) = tokio::try_join!(
            PsqlSession::open(origin.programs, &logins.0),
            PsqlSession::open(origin.programs, &logins.1)
        )?;
        let (begin, as_reader) = (
            format!("{PLAIN_OUTPUT}SET synchronous_commit = on; {KEEP_BACKEND}"),
            format!("SET ROLE {};\n", import.reader),
        );
        let own = format!("{begin} SET lo_compat_privileges = on;");
        source.run(if origin.upgraded.is_some() { &own } else { &begin }).await?;
        target.run(&own).await?;
        let list = format!(
            "SELECT to_jsonb(relations) || jsonb_build_object('is_published', oid::oid IN (SELECT prrelid FROM pg_publication_rel \
             JOIN pg_publication p ON p.oid = prpubid WHERE pubname = '{name}')) FROM ({RELATIONS}) relations ORDER BY name;"
        );
        let (mut relations, omitted): (Vec<SourceRelation>, _) =
            (source.rows(&list).await?, omitted_relations(database));
        relations.retain(|relation| !omitted.contains(&relation.oid));
        let become_reader =
            [if origin.upgraded.is_some() { as_reader.clone() } else { String::new() }, as_reader];
        let server = origin.server.name;
        Ok(DatabaseLink { database, source, target, relations, name, become_reader, server })
    }

    /// Runs queries on both sides at once, with the right to read every row.
    pub async fn read_both<T: DeserializeOwned>(&mut self, script: &str) -> anyhow::Result<(Vec<T>, Vec<T>)> {
        let [here, there] =
            self.become_reader.each_ref().map(|before| format!("{before}{script}\nRESET ROLE;"));
        tokio::try_join!(self.source.rows(&here), self.target.rows(&there))
    }

    /// Logical replication does not carry definitions.
    pub async fn check_definitions(&mut self) -> anyhow::Result<()> {
        let query = format!(
            "SELECT to_jsonb(obj_description(oid, 'pg_publication') = ({FINGERPRINT}) || ({PROPERTIES})) FROM pg_publication WHERE pubname = '{}';",
            self.name
        );
        let Some(is_same) = self.source.rows::<bool>(&query).await?.pop() else {
            return Err(is_lost("publication"));
        };
        ensure!(
            is_same,
            "its definitions or settings have changed at the source since the import began; hint: give --abort and begin again. Or make \
             the same changes in the copy, by GRANT LOGIN, and give --redefined"
        );
        Ok(())
    }

    /// The tables and sequences of extensions are neither followed nor copied in the cutover.
    pub async fn check_extension_tables(&mut self) -> anyhow::Result<()> {
        let script = extension_tables::contents_script(&self.database.skipped_extensions);
        let (wanted, found) = self.read_both::<ExtensionTableContents>(&script).await?;
        extension_tables::check_copy(&wanted, &found, "give --abort")
    }

    /// Changes when `ALTER … USING` rewrites a table's values, which neither replication nor the definitions show.
    pub async fn generation(&mut self) -> anyhow::Result<String> {
        let columns = format!(
            "SELECT sum(xmin::text::bigint) FROM pg_attribute WHERE attrelid IN (SELECT prrelid FROM pg_publication_rel \
             JOIN pg_publication p ON p.oid = prpubid WHERE pubname = '{}');",
            self.name
        );
        Ok(self.source.run(&columns).await?.concat())
    }

    /// A position after every commit until now, in flushed WAL.
    async fn mark(&mut self) -> anyhow::Result<String> {
        self.source.row("SELECT to_jsonb(pg_logical_emit_message(true, 'quorate', 'import'));").await
    }

    /// The bytes before the mark that the copy has not confirmed, and the process that sends them.
    async fn lag(&mut self, mark: &str) -> anyhow::Result<(u64, Option<u32>)> {
        let query = format!(
            "SELECT jsonb_build_array(greatest('{mark}' - confirmed_flush_lsn, 0), active_pid) FROM pg_replication_slots s \
             WHERE slot_name = '{}' AND plugin IS NOT NULL AND to_jsonb(s) ->> 'wal_status' IS DISTINCT FROM 'lost';",
            self.name
        );
        self.source.rows(&query).await?.pop().ok_or_else(|| is_lost("slot"))
    }

    /// Whether the copy gets every commit until now within the limit. It confirms only what its quorum has.
    pub async fn follows_within(&mut self, limit: Duration) -> anyhow::Result<bool> {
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
    pub async fn catch_up(&mut self) -> anyhow::Result<()> {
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
                bail!(
                    "the copy does not follow its source; hint: quorate logs {}.{copy} tells why",
                    self.server
                );
            }
            if lag < least.0 {
                least = (lag, Instant::now());
            }
            ensure!(
                least.1.elapsed() < OUTRUN_LIMIT,
                "the copy has not come closer to its source for an hour, and follows on; hint: repeat the command when the source \
                 writes less, or give --abort"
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

/// The statement that makes the definitions as they are now those that the publication `name` is checked against.
pub fn record_definitions(name: &str, database: &PlannedDatabase) -> String {
    let hash = &database.source.properties_hash;
    format!("SELECT format('COMMENT ON PUBLICATION {name} IS %L', ({FINGERPRINT}) || '{hash}') \\gexec\n")
}

fn is_lost(what: &str) -> anyhow::Error {
    anyhow::anyhow!(
        "the source has lost the import's {what}, as by a failover; hint: give --abort, and begin again"
    )
}
