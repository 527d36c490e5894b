//! A fault during a point-in-time restore. The copy must have what was acknowledged by that time, and nothing later.
//!
//! The source is a database of its own. Dropping it empties the archive, and no wrong clock has dated its commits.

use super::{SLOW_COPIES, USUAL_COPIES, has, time_in};
use crate::chaos::COMMITS;
use crate::chaos::inflict::{LEAD_MS, Strike};
use crate::containers::HEAL_LIMIT;
use crate::containers::rig::SHARED_ARCHIVE;
use crate::{backups, ledger, wait};
use anyhow::{Context, ensure};
use std::time::SystemTime;

const SOURCE: &str = "archived";
const COPY: &str = "restored";

impl Strike<'_> {
    pub async fn during_restore(&self) -> anyhow::Result<String> {
        self.cluster.rig()?;
        let source = self.scratch(SOURCE).await?;
        let show_backups = format!("SHOW BACKUPS demo.{SOURCE}");
        self.order(&format!("ALTER DATABASE demo.{SOURCE} SET archive = '{SHARED_ARCHIVE}'")).await?;
        self.until(&show_backups, |rows| Ok(rows.iter().any(|row| has(row, "state", "ok")).then_some(())))
            .await?;
        // The copy then needs WAL beyond its base backup.
        source.progress(COMMITS, HEAL_LIMIT).await?;
        let (earliest, time, latest) = (source.now(), SystemTime::now(), source.now());
        self.until(&show_backups, |rows| {
            Ok(rows.iter().flat_map(|row| time_in(row, "restorable_until")).find(|until| *until > time))
        })
        .await?;

        self.order(SLOW_COPIES).await?;
        let restore = format!("RESTORE DATABASE demo.{SOURCE} TO demo.{COPY} {}", backups::as_of(time));
        let operation = self.begin(&restore).await?;
        let node = self.primary_of(COPY).await?;
        tokio::time::sleep(self.fault.millis_within(LEAD_MS)).await;
        let interruption = self.interrupt(&node, |victims| self.spares_quorum(victims)).await?;
        self.order(USUAL_COPIES).await?;

        let mut told = format!("{} while {node} restored a database", interruption.told);
        let row = self.ended(&operation).await.with_context(|| told.clone())?;
        let end = time_in(&row, "updated")?;
        if has(&row, "state", "done") {
            interruption.note_success(end);
        } else {
            ensure!(interruption.may_have_caused(end), "the restore had failed before the fault: {row:?}");
            told += &format!(", which was repeated after \"{}\"", row.text("error")?);
            self.settle().await?;
            self.operate(&restore).await.with_context(|| told.clone())?;
        }

        let (verdict, history) = source.end_with_history(&self.port_of(SOURCE)).await?;
        verdict.verify()?;
        let copy = wait::until("the copy's rows", HEAL_LIMIT, async || {
            Ok(ledger::present(&self.port_of(COPY)).await)
        })
        .await?;
        history.check_copy(&copy, &(earliest..=latest)).with_context(|| told.clone())?;
        ensure!(!copy.is_empty(), "there was nothing to restore");
        self.settle().await?;
        for database in [COPY, SOURCE] {
            self.operate(&format!("DROP DATABASE demo.{database} PURGE")).await?;
        }
        Ok(format!("{told}; the copy had the right {} rows of {}", copy.len(), verdict.acknowledged))
    }
}
