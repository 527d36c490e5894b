//! One fault at one node. Each trial has a new cluster, because a node that has failed before stays out for longer.

use super::catalogue::PartialFault;
use super::clients::{self, ClientOutage, WatchTimes};
use super::inject::ActivePartialFault;
use super::status::{StatusFindings, StatusWatcher};
use super::testbed::{MACHINES, NamespaceCluster};
use crate::admin::AdminRow;
use crate::cluster::HEAL_LIMIT;
use crate::{DEMO_DATABASE, scratch};
use anyhow::{Context, ensure};
use clap::ValueEnum;
use std::path::Path;
use std::time::{Duration, SystemTime};

/// A flapping link goes down four times in this time.
const FLAPPING_WATCH: Duration = Duration::from_secs(22);
/// A shorter recovery could lie between two of its failures.
const FLAPPING_RECOVERY: Duration = Duration::from_secs(8);
/// The burst has 8 MB. Small commits alone would only be slower on a slow link.
const BURST_ROWS: usize = 2700;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum TrialTarget {
    /// The primary's node, which does not lead the map
    Primary,
    /// A secondary's node, which does not lead the map
    Secondary,
    /// The map's leader, which also has the primary
    Leader,
    /// The map's leader, which has a secondary
    LeadingSecondary,
}

impl TrialTarget {
    pub fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

#[derive(Clone, Debug)]
pub struct TrialResult {
    pub outage: ClientOutage,
    pub status: StatusFindings,
    /// How long the database was interrupted for its clients.
    pub measured: Duration,
    /// The same by `SHOW INTERRUPTIONS`.
    pub recorded: Duration,
    /// What shows that the fault took effect.
    pub evidence: String,
    /// The ledger's acknowledged commits, all of which were found.
    pub commits: usize,
}

impl TrialResult {
    /// Lists the promises that were broken. The record may be off by `tolerance` or by a tenth.
    pub fn violations(&self, tolerance: Duration) -> Vec<String> {
        let mut violations = Vec::new();
        if !self.outage.has_recovered {
            violations.push("no lasting recovery".to_owned());
        }
        if self.status.answers == 0 {
            violations.push("status gave no answer".to_owned());
        }
        violations.extend(
            self.status.wrongly_blamed.iter().map(|row| format!("a sound machine was blamed ({row})")),
        );
        if self.recorded.abs_diff(self.measured) > tolerance.max(self.measured / 10) {
            violations.push("the record differs".to_owned());
        }
        violations
    }
}

/// Leaves the logs in `logs`. An error means that nothing was measured, or that the ledger or a daemon failed.
pub async fn run_trial(
    fault: PartialFault,
    target: TrialTarget,
    mut times: WatchTimes,
    logs: &Path,
) -> anyhow::Result<TrialResult> {
    if fault == PartialFault::FlappingLink {
        times.least = times.least.max(FLAPPING_WATCH);
        times.lasting = times.lasting.max(FLAPPING_RECOVERY);
        times.limit = times.limit.max(times.least + 2 * times.lasting);
    }
    let mut cluster = NamespaceCluster::prepare(scratch::for_tests(), Some(fault))?;
    let result = match cluster.start().await {
        Ok(()) => Box::pin(measure(&cluster, fault, target, times)).await,
        Err(error) => Err(error),
    };
    cluster.copy_logs(logs)?;
    result
}

/// Moves the primary where the target needs it. Returns the leader's machine and the primary's.
async fn arrange(cluster: &NamespaceCluster, target: TrialTarget) -> anyhow::Result<(u16, u16)> {
    let (leader, primary) = cluster.roles().await?;
    if (leader == primary) == (target == TrialTarget::Leader) {
        return Ok((leader, primary));
    }
    let destination = if target == TrialTarget::Leader { leader } else { other_than(leader, leader)? };
    let order = format!("SWITCHOVER DATABASE {DEMO_DATABASE} TO m{destination}");
    let admin = cluster.nodes.admin(leader).await?;
    admin.wait_verdicts_ok(HEAL_LIMIT).await?;
    admin.run_operation(&order, HEAL_LIMIT).await?;
    Ok((leader, destination))
}

fn other_than(one: u16, another: u16) -> anyhow::Result<u16> {
    MACHINES.into_iter().find(|machine| ![one, another].contains(machine)).context("no further machine")
}

async fn measure(
    cluster: &NamespaceCluster,
    fault: PartialFault,
    target: TrialTarget,
    times: WatchTimes,
) -> anyhow::Result<TrialResult> {
    let (leader, primary) = arrange(cluster, target).await?;
    let (ledger, meter) = cluster.begin_clients().await?;
    // A node that is still held out would be a second fault.
    cluster.nodes.admin(leader).await?.wait_verdicts_ok(HEAL_LIMIT).await?;
    ensure!(cluster.roles().await? == (leader, primary), "the leader or the primary moved before the fault");
    let follower = other_than(leader, primary)?;
    // A cut pair always includes the primary's node.
    let (victim, peer) = match target {
        TrialTarget::Primary => (primary, leader),
        TrialTarget::Secondary => (follower, primary),
        TrialTarget::Leader => (leader, follower),
        TrialTarget::LeadingSecondary => (leader, primary),
    };
    let witness = other_than(victim, peer)?;
    let mut sound = Vec::new();
    for machine in [peer, witness] {
        sound.push((format!("m{machine}"), cluster.nodes.admin(machine).await?));
    }
    let admin = cluster.nodes.admin(witness).await?;
    let site = cluster.site(victim, [peer, witness]);

    let watcher = StatusWatcher::begin(sound);
    let struck_at = SystemTime::now();
    let from = meter.now();
    let injected = ActivePartialFault::begin(fault, &site).await?;
    if fault == PartialFault::SlowLink {
        tokio::spawn(clients::write_rows(cluster.nodes.node(primary).app(), BURST_ROWS));
    }
    let outage = meter.watch(from, times).await;
    let cut_peer = (fault == PartialFault::CutPair).then(|| format!("m{peer}"));
    let status = watcher.end(&format!("m{victim}"), cut_peer.as_deref());
    let interruptions = admin.rows(&format!("SHOW INTERRUPTIONS DATABASE {DEMO_DATABASE}")).await;
    let notes = format!(
        "The fault struck m{victim} at {}; m{leader} led, and m{primary} had the primary.\n{outage:.2?}\n{}{interruptions:?}",
        humantime::format_rfc3339_millis(struck_at),
        status.transcript,
    );
    cluster.write_notes(&admin, &notes).await?;
    drop(meter);

    let evidence = injected.end()?;
    let commits = cluster.verify(ledger, witness).await?;
    let recorded = recorded_between(&interruptions?, struck_at, struck_at + outage.watched)?;
    let measured = if fault.stops_only_logins() { outage.without_logins } else { outage.without_commits };
    Ok(TrialResult { outage, status, measured, recorded, evidence, commits })
}

/// Sums the interruptions that overlap the period. One that is dated too early counts in full.
fn recorded_between(rows: &[AdminRow], from: SystemTime, until: SystemTime) -> anyhow::Result<Duration> {
    let mut total = Duration::ZERO;
    for row in rows {
        let began = humantime::parse_rfc3339(&row.text("began")?)?;
        let seconds: f64 = row.number("duration_s")?.context("no duration")?;
        let ended = until.min(began + Duration::try_from_secs_f64(seconds)?);
        if ended > from {
            total += ended.duration_since(began).unwrap_or_default();
        }
    }
    Ok(total)
}
