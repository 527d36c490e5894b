//! Tenants that sleep between visits. A visit adds a row, and reads all earlier ones through a reading session.

use crate::cluster::{HEAL_LIMIT, Node};
use crate::{AdminClient, Endpoint};
use anyhow::{Context, ensure};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const PAUSE: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub struct SleepingTenant {
    /// One for each node. Their database includes its server's name.
    endpoints: Vec<Endpoint>,
    attempts: usize,
    acknowledged: BTreeSet<String>,
    wakes: u32,
}

impl SleepingTenant {
    pub async fn create(endpoints: Vec<Endpoint>) -> anyhow::Result<SleepingTenant> {
        endpoints[0].session().await?.run("CREATE TABLE visits (n int PRIMARY KEY)").await?;
        Ok(SleepingTenant { endpoints, attempts: 0, acknowledged: BTreeSet::new(), wakes: 0 })
    }

    fn name(&self) -> String {
        self.endpoints[0].database.clone()
    }

    /// Tries the nodes in turn, because a faulty one may refuse.
    async fn visit(&mut self) -> anyhow::Result<()> {
        let name = self.name();
        let attempts = async {
            loop {
                match self.write_and_read().await {
                    Ok(found) => return found,
                    Err(error) => println!("  a visit to {name} is repeated after: {error:#}"),
                }
                sleep(RETRY_PAUSE).await;
            }
        };
        let found = timeout(HEAL_LIMIT, attempts).await.with_context(|| format!("{name} does not answer"))?;
        let missing = Vec::from_iter(self.acknowledged.difference(&found));
        ensure!(missing.is_empty(), "{name} lacks the rows {missing:?}");
        Ok(())
    }

    async fn write_and_read(&mut self) -> anyhow::Result<BTreeSet<String>> {
        self.attempts += 1;
        let endpoint = &self.endpoints[self.attempts % self.endpoints.len()];
        endpoint.session().await?.run(&format!("INSERT INTO visits VALUES ({})", self.attempts)).await?;
        self.acknowledged.insert(self.attempts.to_string());
        let rows = endpoint.for_reading().session().await?.rows("TABLE visits").await?;
        Ok(rows.into_iter().flatten().flatten().collect())
    }

    async fn is_asleep(&self, node: &Node) -> anyhow::Result<bool> {
        let admin = AdminClient::open(std::slice::from_ref(node)).await?;
        Ok(admin.database(&self.name()).await?.row.phase == "asleep")
    }
}

/// Visits the tenants in turn.
pub struct SleeperVisits {
    stop: oneshot::Sender<()>,
    task: JoinHandle<anyhow::Result<Vec<SleepingTenant>>>,
}

impl SleeperVisits {
    pub fn begin(tenants: Vec<SleepingTenant>, node: Node) -> SleeperVisits {
        let (stop, stopped) = oneshot::channel();
        SleeperVisits { stop, task: tokio::spawn(visit_in_turn(tenants, node, stopped)) }
    }

    /// Fails if a visit has failed.
    pub async fn check(&mut self) -> anyhow::Result<()> {
        if self.task.is_finished() {
            (&mut self.task).await??;
        }
        Ok(())
    }

    /// Visits each tenant once more. Returns how often a visit has woken one.
    pub async fn end(self) -> anyhow::Result<u32> {
        drop(self.stop);
        let mut tenants = self.task.await??;
        for tenant in &mut tenants {
            tenant.visit().await?;
            ensure!(tenant.wakes > 0, "{} was never asleep", tenant.name());
        }
        Ok(tenants.iter().map(|tenant| tenant.wakes).sum())
    }
}

async fn visit_in_turn(
    mut tenants: Vec<SleepingTenant>,
    node: Node,
    mut stopped: oneshot::Receiver<()>,
) -> anyhow::Result<Vec<SleepingTenant>> {
    for turn in (0..tenants.len()).cycle() {
        tokio::select! {
            () = sleep(PAUSE) => {}
            _ = &mut stopped => break,
        }
        let tenant = &mut tenants[turn];
        tenant.wakes += u32::from(tenant.is_asleep(&node).await.unwrap_or(false));
        tenant.visit().await?;
    }
    Ok(tenants)
}
