//! Compares `SHOW REPLICAS` with the state of the instances.
//!
//! The report is sampled and the cluster keeps moving, so a difference is an error only if it lasts.

use super::RECOVERY_LIMIT;
use crate::admin::{DatabaseView, ReplicaRow};
use crate::{Cluster, DEMO_DATABASE, copies, process};
use anyhow::{Context, bail, ensure};
use quorate_model::Lsn;
use std::time::{Duration, Instant};

/// How long a database may be shown as healthy, in one epoch, while its instances disagree.
const DIFFERENCE_LIMIT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

const STATE: &str = "SELECT CASE WHEN pg_is_in_recovery() \
    THEN concat_ws(' ', 'standby', greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()), \
        (SELECT to_hex(received_tli) FROM pg_stat_wal_receiver WHERE status = 'streaming')) \
    ELSE concat_ws(' ', 'primary', pg_current_wal_flush_lsn(), left(pg_walfile_name(pg_current_wal_flush_lsn()), 8)) END";

/// State read directly from an instance.
#[derive(Clone, Debug)]
pub struct InstanceSample {
    pub pid: u32,
    pub is_primary: bool,
    /// Unknown for a standby that refuses SQL or does not stream.
    pub timeline: Option<u32>,
    pub streams: bool,
    pub flushed: Lsn,
}

/// A report of a healthy database, with its instances' states before and after, in row order.
#[derive(Clone, Debug)]
pub struct ReplicaAudit {
    pub before: Vec<InstanceSample>,
    pub view: DatabaseView,
    pub after: Vec<InstanceSample>,
}

impl ReplicaAudit {
    /// Fails with the first difference.
    pub fn check(&self) -> anyhow::Result<()> {
        let primary =
            self.before.iter().find(|own| own.is_primary).context("no instance has the role of primary")?;
        for ((row, before), own) in self.view.replicas.iter().zip(&self.before).zip(&self.after) {
            let checks = [
                ("pid", row.pid == Some(own.pid)),
                ("role", row.is_primary() == own.is_primary),
                ("streaming", own.is_primary || own.streams && own.flushed >= primary.flushed),
                ("timeline", own.timeline.is_none() || own.timeline == primary.timeline),
                ("position", (before.flushed..=own.flushed).contains(&row.flushed()?)),
            ];
            if let Some((what, _)) = checks.iter().find(|(_, holds)| !holds) {
                bail!(
                    "{what} differs: {row:?}; the instance said {before:?}, then {own:?}; the primary {primary:?}"
                );
            }
        }
        Ok(())
    }
}

/// Waits until the database is healthy and its instances confirm the report.
pub async fn confirmed(cluster: &Cluster) -> anyhow::Result<ReplicaAudit> {
    let identity = |view: &DatabaseView| {
        (view.row.epoch.clone(), view.replicas.iter().map(|r| r.pid).collect::<Vec<_>>())
    };
    let began = Instant::now();
    let (mut shown, mut since, mut first) = (None, began, None);
    loop {
        let view = match async { cluster.admin().await?.database(DEMO_DATABASE).await }.await {
            Ok(view) if view.is_healthy_with(3) => view,
            _ => {
                shown = None;
                cluster.wait_healthy(DEMO_DATABASE, 3, RECOVERY_LIMIT).await?
            }
        };
        if shown != Some(identity(&view)) {
            (shown, since, first) = (Some(identity(&view)), Instant::now(), None);
        }
        let compare = async {
            let after = tokio::time::timeout(DIFFERENCE_LIMIT, accounts(&view))
                .await
                .context("an instance hangs")??;
            let audit =
                ReplicaAudit { before: first.get_or_insert_with(|| after.clone()).clone(), view, after };
            audit.check().map(|()| audit)
        };
        match compare.await {
            Err(_) if since.elapsed() < DIFFERENCE_LIMIT && began.elapsed() < 2 * RECOVERY_LIMIT => {
                tokio::time::sleep(POLL).await
            }
            outcome => {
                return outcome.with_context(|| format!("SHOW REPLICAS was wrong for {:?}", since.elapsed()));
            }
        }
    }
}

async fn accounts(view: &DatabaseView) -> anyhow::Result<Vec<InstanceSample>> {
    let primary = view.primary()?;
    futures::future::try_join_all(view.replicas.iter().map(|replica| account(replica, primary))).await
}

async fn account(replica: &ReplicaRow, primary: &ReplicaRow) -> anyhow::Result<InstanceSample> {
    let directory = std::fs::canonicalize(&replica.data_directory)?;
    let lock = std::fs::read_to_string(directory.join("postmaster.pid"))?;
    let pid = lock.lines().next().unwrap_or_default().parse().context("postmaster.pid")?;
    match copies::query(replica, &replica.database, STATE).await {
        Ok(state) => {
            let mut words = state.split(' ');
            let is_primary = words.next() == Some("primary");
            let flushed = words.next().context("no position")?.parse()?;
            let timeline = words.next().map(|hex| u32::from_str_radix(hex, 16)).transpose()?;
            Ok(InstanceSample {
                pid,
                is_primary,
                timeline,
                streams: !is_primary && timeline.is_some(),
                flushed,
            })
        }
        // Fall back on its process titles and its acknowledgements to the primary.
        Err(error) if copies::refuses_sql(&error) => {
            let processes = process::of_instance(&directory);
            let runs = |title: &str| processes.iter().any(|p| p.parent == pid && p.command.contains(title));
            ensure!(runs("startup"), "{} refuses SQL and is not in recovery", replica.replica);
            let sql = format!(
                "SELECT flush_lsn::text FROM pg_stat_replication WHERE state = 'streaming' AND application_name = '{}'",
                replica.replica
            );
            let flushed = copies::query(primary, &primary.database, &sql).await.context(sql)?.parse()?;
            Ok(InstanceSample {
                pid,
                is_primary: false,
                timeline: None,
                streams: runs("walreceiver"),
                flushed,
            })
        }
        Err(error) => Err(error),
    }
}
