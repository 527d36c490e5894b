//! Closes the source, completes the copies, and opens them. Never can both be written to (safety:one-writable-side).

use super::link::DatabaseLink;
use super::{Ending, OnlineImport, POLL, rest};
use crate::cli::migrate::plan::PlannedDatabase;
use crate::cli::migrate::programs::until_signal;
use crate::cli::migrate::session::DriverSession;
use crate::cli::output::say;
use crate::failure::{add_hint, hinted};
use anyhow::{Context, bail, ensure};
use quorate_model::slots::is_of_import;
use quorate_proxy::sql::quote::identifier;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

/// The cluster ends a freeze this much after the command would have.
const FREEZE_MARGIN_S: u64 = 5;
/// For the source or the cluster to come back after a failed cutover.
const ROLLBACK_LIMIT: Duration = Duration::from_secs(60);
const EVICTION_POLL: Duration = Duration::from_millis(5);

/// Ends the other sessions of the source's database, and counts them. Quorate's own write nothing of the tenant's.
/// `with_logins` adds those that are logging in, among them any that are about to be refused.
fn evict(slot: &str, with_logins: bool) -> String {
    format!(
        "WITH here AS (SELECT oid FROM pg_database WHERE datname = current_database()) SELECT to_jsonb(( \
            SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE datid = (TABLE here) AND pid <> pg_backend_pid() \
                AND usename IS NOT NULL AND (usename <> 'quorate' OR to_regproc('information_schema.quorate_usage') IS NULL) \
                AND pid IS DISTINCT FROM (SELECT active_pid FROM pg_replication_slots WHERE slot_name = '{slot}')) + ( \
            SELECT count(*) FROM pg_locks WHERE (classid, objid) = ('pg_database'::regclass, (TABLE here)) \
                AND {with_logins} AND to_regproc('information_schema.quorate_usage') IS NULL));"
    )
}

impl OnlineImport<'_> {
    /// Returns the rows of the tables that were not followed, and how long the writers were stopped.
    pub(super) async fn cut_over(
        &self,
        control: &DriverSession,
        databases: &[&PlannedDatabase],
        verified: &[String],
        ending: Ending,
    ) -> anyhow::Result<(u64, Duration)> {
        // A terminal that is lost must not leave the source closed.
        let (_ignored, mut links) = (signal(SignalKind::hangup())?, Vec::new());
        let outcome =
            match until_signal(self.switch(control, (databases, verified), &mut links, ending)).await {
                Ok(outcome) => outcome,
                Err(error) => {
                    // Its lock is needed again, and it may be in the middle of a statement.
                    control.disconnect();
                    drop(links);
                    return Err(self.give_up(error, databases).await);
                }
            };
        for link in &links {
            let (copy, is_dropped) =
                (&link.database.name, ending == Ending::Cutover && self.origin.upgraded.is_some());
            let tidy = async {
                if !is_dropped {
                    self.origin.drop_publication(&link.source, copy).await?;
                }
                self.origin.drop_role(control, copy).await
            };
            if let Err(error) = tidy.await {
                say(&format!(
                    "warning: the source keeps the slot or the role {}: {error:#}; the same command removes them",
                    link.name
                ));
            }
        }
        Ok(outcome)
    }

    async fn switch<'a>(
        &'a self,
        control: &DriverSession,
        (databases, verified): (&[&'a PlannedDatabase], &[String]),
        links: &mut Vec<DatabaseLink<'a>>,
        ending: Ending,
    ) -> anyhow::Result<(u64, Duration)> {
        let (server, is_real, max_pause) =
            (self.origin.server, ending == Ending::Cutover, self.work.max_pause);
        for database in databases {
            links.push(DatabaseLink::open(self, database).await?);
        }
        for link in links.iter() {
            link.catch_up().await?;
        }
        let freezes = is_real && self.origin.upgraded.is_some();
        let freeze = if freezes { format!(" FREEZE {}", max_pause + FREEZE_MARGIN_S) } else { String::new() };
        say(if is_real {
            "cutover: closing the source"
        } else {
            "cutover: as a rehearsal, with the source open"
        });
        let (mut began, mut attempts) = (Instant::now(), Vec::new());
        for database in databases {
            let prepared =
                server.ask(&format!("PREPARE CUTOVER {}{freeze}", server.qualified(&database.name))).await?;
            attempts.push(
                prepared
                    .first()
                    .and_then(|row| row.number("attempt"))
                    .context("the cutover has no number")?,
            );
        }
        began = if freezes { began } else { Instant::now() };
        let complete = async {
            for database in databases.iter().filter(|_| is_real && !freezes) {
                control
                    .run(&format!(
                        "ALTER DATABASE {} ALLOW_CONNECTIONS false;",
                        identifier(&database.source.name)
                    ))
                    .await?;
            }
            say("cutover: copying the rest");
            let each =
                links.iter().zip(verified).map(|(link, verified)| self.complete(link, verified, is_real));
            Ok::<u64, anyhow::Error>(futures::future::try_join_all(each).await?.into_iter().sum())
        };
        let limit = if is_real { Duration::from_secs(max_pause) } else { Duration::MAX };
        let too_long = || {
            hinted(
                format!("the cutover has taken more than {max_pause} s"),
                "see that quorate status is ok. If it is, give tables a primary key, or raise --max-pause",
            )
        };
        let rows = tokio::time::timeout(limit, complete).await.map_err(|_| too_long())??;
        say("cutover: opening the copies");
        for (database, attempt) in databases.iter().zip(attempts) {
            server
                .ask(&format!("FINISH CUTOVER {} ATTEMPT {attempt}", server.qualified(&database.name)))
                .await?;
        }
        Ok((rows, began.elapsed()))
    }

    async fn complete(
        &self,
        link: &DatabaseLink<'_>,
        verified: &str,
        is_closed: bool,
    ) -> anyhow::Result<u64> {
        const PREPARED: &str =
            "SELECT to_jsonb(count(*)) FROM pg_prepared_xacts WHERE database = current_database();";
        let name = link.database.name.clone();
        let complete = async {
            while is_closed && link.source.row::<u32>(&evict(&link.name, true)).await? > 0 {
                tokio::time::sleep(EVICTION_POLL).await;
            }
            ensure!(
                !is_closed || link.source.row::<u32>(PREPARED).await? == 0,
                hinted(
                    "it has prepared transactions",
                    "commit them or roll them back, and repeat the command"
                )
            );
            let others = format!(
                "SELECT to_jsonb(slot_name) FROM pg_replication_slots WHERE database = current_database() AND slot_name <> '{}';",
                link.name
            );
            let other = link
                .source
                .rows::<String>(&others)
                .await?
                .into_iter()
                .find(|slot| is_closed && is_of_import(slot));
            if let Some(slot) = other {
                bail!(hinted(
                    format!("another import follows it too, with the slot {slot}"),
                    "give --abort to that one first"
                ));
            }
            link.check_definitions().await?;
            link.check_extension_tables().await?;
            link.follows_within(Duration::MAX).await?;
            let rows = rest::copy_rest(link, is_closed).await?;
            ensure!(
                link.generation().await? == verified,
                hinted("a table was altered since it was verified", "repeat the command")
            );
            ensure!(
                !is_closed || link.source.row::<u32>(&evict(&link.name, false)).await? == 0,
                "a session has got into it while it was closed"
            );
            Ok(rows)
        };
        complete.await.with_context(|| format!("database {name}"))
    }

    /// Opens the source again for each copy that has not opened. Returns the error, with what became of them.
    async fn give_up(&self, error: anyhow::Error, databases: &[&PlannedDatabase]) -> anyhow::Error {
        let roll_back = async || {
            let control = self.origin.take_control(false).await?;
            let importing = self.origin.imports().await?;
            let unfinished =
                Vec::from_iter(databases.iter().filter(|database| importing.contains_key(&database.name)));
            for database in &unfinished {
                self.origin.roll_back(&control, &database.name, &database.source.name).await?;
            }
            Ok::<_, anyhow::Error>(unfinished.len())
        };
        let began = Instant::now();
        loop {
            break match roll_back().await {
                Ok(count) if count == databases.len() => {
                    error.context("the cutover is rolled back, and the source is in use")
                }
                Ok(_) => add_hint(
                    error.context("the cutover was interrupted after a copy had opened"),
                    "repeat the command, which ends it",
                ),
                Err(_) if began.elapsed() < ROLLBACK_LIMIT => {
                    tokio::time::sleep(POLL).await;
                    continue;
                }
                Err(second) => hinted(
                    format!("{error:#}. The source may still be closed: {second:#}"),
                    "repeat the command, which opens one side",
                ),
            };
        }
    }
}
