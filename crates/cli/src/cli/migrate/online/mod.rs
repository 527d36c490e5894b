//! An import while the source is in use. A dump at a slot's snapshot fills the copy, and a subscription of PostgreSQL's
//! keeps it current, also while no command runs.
//!
//! The command keeps no state. A copy that has its subscription is complete, and one that has none begins anew.

mod cutover;
mod link;
mod obstacles;
mod rest;
mod source;
mod start;
mod switchovers;
mod unlogged;
mod verify;

pub use obstacles::find_obstacles;
pub use source::ImportSource;

use super::copy::DatabaseCopier;
use super::findings::some_of;
use super::login::ServerLogin;
use super::options::WorkArgs;
use super::plan::PlannedDatabase;
use super::programs::{LongStep, until_signal};
use super::session::DriverSession;
use crate::failure::hinted;
use anyhow::Context;
use link::DatabaseLink;
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_millis(500);
/// Without a change in what `SHOW GEO` tells.
const SEEDING_LIMIT: Duration = Duration::from_secs(12 * 3_600);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The copies stay closed, and follow.
    Follow,
    Cutover,
    /// The copies open, and the source goes on.
    Rehearsal,
}

pub struct OnlineImport<'a> {
    pub origin: ImportSource<'a>,
    pub copier: &'a DatabaseCopier<'a>,
    pub for_nodes: &'a ServerLogin,
    /// Reads the copies, and in an upgrade the source too.
    pub reader: &'a str,
    /// Of an upgrade.
    pub major: Option<u32>,
    pub work: &'a WorkArgs,
}

impl OnlineImport<'_> {
    /// Returns the number of rows, and how long the writers were stopped.
    pub async fn run(
        &self,
        control: &DriverSession,
        databases: &[&PlannedDatabase],
        ending: Ending,
    ) -> anyhow::Result<(u64, Option<Duration>)> {
        let (mut rows, mut verified) = (0, Vec::new());
        let prepare = async {
            for database in databases {
                self.start(control, database).await.with_context(|| format!("database {}", database.name))?;
            }
            for database in databases {
                let prepared = self.prepare(database, ending).await;
                let (count, generation) = prepared.with_context(|| format!("database {}", database.name))?;
                rows += count;
                verified.push(generation);
            }
            Ok(())
        };
        until_signal(prepare).await?;
        match ending {
            Ending::Follow => Ok((rows, None)),
            _ => self
                .cut_over(control, databases, &verified, ending)
                .await
                .map(|(rest, pause)| (rows + rest, Some(pause))),
        }
    }

    /// All that a cutover needs and that takes long. Returns the rows that it has verified, and in which generation.
    async fn prepare(&self, database: &PlannedDatabase, ending: Ending) -> anyhow::Result<(u64, String)> {
        let link = DatabaseLink::open(self, database).await?;
        if self.work.redefined {
            link.source.run(source::BEGIN_WITHOUT_TRIGGERS).await?;
            link::record_definitions(&link.source, &link.name, database).await?;
            link.source.run("COMMIT").await?;
        }
        link.check_definitions().await?;
        link.check_extension_tables().await?;
        link.catch_up().await?;
        let generation = link.generation().await?;
        let comparison = verify::verify(self, &link).await?;
        anyhow::ensure!(
            comparison.differences.is_empty(),
            hinted(
                format!("the copy differs from the source: {}", some_of(&comparison.differences)),
                "give --abort, and begin again"
            )
        );
        if ending != Ending::Follow {
            link.writer.run_generated(rest::REFRESH_VIEWS).await?;
        }
        if ending == Ending::Cutover {
            self.protect(&database.name).await?;
            self.origin.protect_unlogged_of_copy(&database.name).await?;
        }
        link.close().await;
        Ok((comparison.rows, generation))
    }

    /// It has its base backup, and its copies in the other region, before it takes a write.
    async fn protect(&self, name: &str) -> anyhow::Result<()> {
        let (server, qualified) = (self.origin.server, self.origin.server.qualified(name));
        let backups = server.ask(&format!("SHOW BACKUPS {qualified}")).await?;
        if backups
            .first()
            .is_some_and(|row| ["starting", "ok", "gap", "failing"].contains(&row.text("state")))
        {
            crate::cli::output::say(&format!("{name}: taking a base backup"));
            server.ask(&format!("BACKUP DATABASE {qualified}")).await?;
        }
        let (mut step, mut progress) = (None, (String::new(), Instant::now()));
        loop {
            let rows = server.own_rows("SHOW GEO").await?;
            let Some(row) =
                rows.iter().find(|row| row.text("database") == name && row.text("state") == "seeding")
            else {
                return Ok(());
            };
            let step = step.get_or_insert_with(|| {
                LongStep::begin(format!("{name}: waiting for its copies in the other region"))
            });
            let detail = row.text("detail");
            if progress.0 != detail {
                progress = (detail.to_owned(), Instant::now());
            }
            anyhow::ensure!(
                progress.1.elapsed() < SEEDING_LIMIT,
                hinted(
                    format!("its copies in the other region make no progress: {detail}"),
                    "see SHOW GEO, and repeat the command"
                )
            );
            step.show(1, &format!(", {detail}"));
            tokio::time::sleep(POLL).await;
        }
    }
}
