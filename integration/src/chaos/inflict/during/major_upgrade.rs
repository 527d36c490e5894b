//! A fault during `quorate upgrade-database`, of a database that has a ledger of its own.

use super::command::LongCommand;
use super::has;
use crate::admin::AdminRow;
use crate::chaos::COMMITS;
use crate::chaos::inflict::Strike;
use crate::containers::HEAL_LIMIT;
use crate::containers::rig::{ChaosRig, LATER_MAJOR};
use crate::upgrade::MIGRATION_STEPS;
use anyhow::Context;

const DATABASE: &str = "aging";
/// After the last two steps, the command might end before the fault.
const STEPS: &[&str] = MIGRATION_STEPS.split_at(MIGRATION_STEPS.len() - 2).0;

impl Strike<'_> {
    pub async fn during_major_upgrade(&self) -> anyhow::Result<String> {
        self.cluster.rig()?;
        ChaosRig::later_major()?;
        let ledger = self.scratch(DATABASE).await?;
        let upgrade = self.upgrade_database()?;
        let step = STEPS[self.fault.strength as usize % STEPS.len()];
        // Asking only at the step would take longer than some steps do.
        upgrade.reach(STEPS[0]).await?;
        let copy = format!("upgrade-{DATABASE}");
        let node = self.primary_of(if self.fault.coin { DATABASE } else { &copy }).await?;
        upgrade.reach(step).await?;
        let interruption = self.interrupt(&node, |victims| self.spares_quorum(victims)).await?;

        let mut told = format!(
            "{} while a major upgrade was at \"{}\"",
            interruption.told,
            step.trim_start_matches(": ")
        );
        if let Some(error) = upgrade.failure_after(&interruption).await? {
            told += &format!(", which was repeated after \"{error}\"");
            self.settle().await?;
            self.upgrade_database()?.succeed().await.with_context(|| told.clone())?;
        }
        let major = LATER_MAJOR.to_string();
        let is_upgraded = |row: &AdminRow| has(row, "database", DATABASE) && has(row, "postgres", &major);
        self.until("SHOW DATABASES", |rows| Ok(rows.iter().any(is_upgraded).then_some(()))).await?;
        ledger.progress(COMMITS, HEAL_LIMIT).await.context("commits after the upgrade")?;
        ledger.end(&self.port_of(DATABASE)).await?.verify().with_context(|| told.clone())?;

        self.settle().await?;
        self.operate(&format!("DROP DATABASE demo.{DATABASE} PURGE")).await?;
        // The original is kept as a dropped database.
        self.order(&format!("PURGE DATABASE demo.{DATABASE}")).await?;
        Ok(told)
    }

    /// In a container, since the command connects to the nodes by their names. It has the source's own `pg_dump` there.
    fn upgrade_database(&self) -> anyhow::Result<LongCommand> {
        let (database, major) = (format!("demo.{DATABASE}"), LATER_MAJOR.to_string());
        let url = format!("postgresql://admin:admin@{}", self.fault.order.join(","));
        LongCommand::start(self.cluster.run_beside(&[
            "quorate",
            "upgrade-database",
            &database,
            "--to",
            &major,
            "--url",
            &url,
        ]))
    }
}
