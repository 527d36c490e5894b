//! A fault while a node is emptied. The drain must end by itself.

use super::{SLOW_COPIES, USUAL_COPIES, has, is_running, time_in};
use crate::admin::AdminRow;
use crate::chaos::inflict::{LEAD_MS, Strike};
use anyhow::Context;

impl Strike<'_> {
    pub async fn during_drain(&self) -> anyhow::Result<String> {
        self.settle().await?;
        let view = self.admin().await?.database(crate::DEMO_DATABASE).await?;
        let holds =
            |node: &&str| view.replicas.iter().any(|r| r.node == *node && r.is_primary() == self.fault.coin);
        let node = self.fault.order.into_iter().find(holds).context("no replica to drain")?;

        let earlier = self.until("SHOW OPERATIONS", |rows| Ok(Some(rows.to_vec()))).await?;
        self.order(SLOW_COPIES).await?;
        self.order(&format!("DRAIN NODE {node} EMPTY NOWAIT")).await?;
        self.until("SHOW OPERATIONS", |rows| Ok(rows.iter().any(is_running).then_some(()))).await?;
        tokio::time::sleep(self.fault.millis_within(LEAD_MS)).await;
        // Replicas are moving, so any node may have one.
        let interruption = self.interrupt(node, |victims| victims.len() == 1).await?;
        self.order(USUAL_COPIES).await?;

        let is_empty = |row: &AdminRow| has(row, "node", node) && has(row, "drain", "empty: done");
        let drained = self.until("SHOW NODES", |rows| Ok(rows.iter().any(is_empty).then_some(()))).await;
        drained.with_context(|| format!("the drain of {node}, after it {}", interruption.told))?;
        self.settle().await?;
        // Earlier operations may have been dated by a wrong clock.
        let last_step = self.until("SHOW OPERATIONS", |rows| {
            Ok(rows.iter().filter(|row| !earlier.contains(row)).flat_map(|row| time_in(row, "updated")).max())
        });
        interruption.note_success(last_step.await?);
        self.until(
            "SHOW REPLICAS",
            |rows| Ok((!rows.iter().any(|row| has(row, "node", node))).then_some(())),
        )
        .await?;
        self.order(&format!("UNDRAIN NODE {node}")).await?;
        self.settle().await?;
        Ok(format!("{} while {node} was drained", interruption.told))
    }
}
