//! Changes of the owning region under the ledger. Its clients list the nodes of both regions, and half enter at each.

use super::RegionSide::{East, West};
use super::{RegionPair, RegionSide, SETTLE_LIMIT, has, whole_until};
use crate::faults::{FaultReport, FaultTiming};
use crate::gaps::Micros;
use crate::ledger::{self, LedgerPlan, LedgerVerdict, Style};
use crate::{DEMO_DATABASE, Endpoint, Ledger};
use anyhow::{Context, ensure};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;
use std::time::{Duration, Instant, SystemTime};

const WRITERS: usize = 6;
const PACE: Duration = Duration::from_millis(20);
/// Commits that must pass before a fault, and after it.
const COMMITS: u64 = 20;
/// How long the owner goes on alone before it is lost, if the link is cut first.
const ALONE: Duration = Duration::from_millis(500);

async fn begin(regions: &impl RegionPair, with_readers: bool) -> anyhow::Result<Ledger> {
    let plan = LedgerPlan::over(&[regions.app(East), regions.app(West)], WRITERS).paced(PACE);
    Ledger::begin(if with_readers { plan } else { plan.without_readers() }.styled(&Style::ALL)).await
}

fn timing(
    kind: &'static str,
    verdict: &LedgerVerdict,
    (from, until): (Micros, Micros),
    healed_after: Duration,
) -> FaultTiming {
    FaultTiming { kind, gap: verdict.acks.longest(from, until).duration(), healed_after }
}

/// Switches to and fro, once for each entry of `kills`. That names the region, if any, in which a node is killed first: at the
/// owner the primary's. Returns the last owner.
pub async fn switches(
    regions: &mut impl RegionPair,
    mut owner: RegionSide,
    kills: &[Option<RegionSide>],
    report: &mut FaultReport,
) -> anyhow::Result<(RegionSide, LedgerVerdict)> {
    let (ledger, mut windows) = (begin(regions, true).await?, Vec::new());
    for kill in kills {
        if let Some(side) = *kill {
            let view = regions.admin(side).await?.database(DEMO_DATABASE).await?;
            let victim =
                view.primary().ok().or(view.replicas.get(windows.len() % 3)).context("no replica")?;
            regions.restart(side, &victim.node).await?;
        }
        regions.settle(owner).await?;
        let (admin, from) = (regions.admin(owner).await?, ledger.now());
        admin.rows_within(&format!("SWITCHOVER REGION TO {}", owner.other().name()), SETTLE_LIMIT).await?;
        owner = owner.other();
        ledger.progress(COMMITS, SETTLE_LIMIT).await.context("commits after the switch")?;
        let (until, done) = (ledger.now(), Instant::now());
        regions.settle(owner).await?;
        eprintln!("switched to {}; whole after {:.1} s", owner.name(), done.elapsed().as_secs_f64());
        windows.push(((from, until), done.elapsed()));
    }
    let verdict = ledger.end(&regions.app(owner)).await?;
    report.add(
        windows.into_iter().map(|(time, healed)| timing("switch-region", &verdict, time, healed)).collect(),
        &verdict,
    );
    verdict.verify().map(|()| (owner, verdict))
}

/// Loses `owner`, forces a failover, and brings it back. Every commit that is lost must be later than the stated time, and be
/// in the kept database. Returns how many were lost.
pub async fn lose_region(
    regions: &mut impl RegionPair,
    owner: RegionSide,
    cuts_first: bool,
    report: &mut FaultReport,
) -> anyhow::Result<usize> {
    let (ledger, heir) = (begin(regions, false).await?, owner.other());
    regions.settle(owner).await?;
    if cuts_first {
        regions.set_cut(true).await?;
        tokio::time::sleep(ALONE).await;
        ledger.progress(COMMITS, SETTLE_LIMIT).await.context("commits without the follower")?;
        regions.lose(owner).await?;
        regions.set_cut(false).await?;
    } else {
        regions.lose(owner).await?;
    }
    let (admin, from) = (regions.admin(heir).await?, ledger.now());
    let forced = admin
        .rows_within(&format!("FORCE FAILOVER REGION {} ACCEPT DATA LOSS", owner.name()), SETTLE_LIMIT)
        .await?;
    let row = forced.iter().find(|row| has(row, &[("database", "app"), ("state", "open")]));
    let whole =
        row.and_then(whole_until).with_context(|| format!("it is not open up to a time: {forced:?}"))?;
    let whole = ledger.now().saturating_sub(SystemTime::now().duration_since(whole)?.as_micros() as Micros);
    ledger.progress(COMMITS, SETTLE_LIMIT).await.context("commits after the failover")?;
    let (until, returned) = (ledger.now(), Instant::now());

    // The clients that list it first come back to it at once.
    regions.bring_back(owner).await?;
    regions.settle(heir).await?;
    let healed_after = returned.elapsed();
    let mut verdict = ledger.end(&regions.app(heir)).await?;
    let (lost, kept) = (std::mem::take(&mut verdict.lost), take_kept(regions, owner).await?);
    report.add(vec![timing("lose-region", &verdict, (from, until), healed_after)], &verdict);
    verdict.verify()?;
    ensure!(
        verdict.lost_since.is_none_or(|since| since > whole),
        "whole until {whole}, but lost since {:?}",
        verdict.lost_since
    );
    let missing = Vec::from_iter(lost.iter().filter(|row| !kept.contains(row)));
    ensure!(missing.is_empty(), "acknowledged rows are in neither region: {missing:?}");
    ensure!(!cuts_first || !lost.is_empty(), "the cut has kept no commit from {}", heir.name());
    let before = Duration::from_micros(from.saturating_sub(whole));
    eprintln!(
        "lost {}, and {} commits of its last {before:.2?}; whole after {healed_after:.1?}",
        owner.name(),
        lost.len()
    );
    Ok(lost.len())
}

/// Opens the database that a returned region has kept as `SHOW GEO` says, reads its ledger, and deletes it.
async fn take_kept(
    regions: &impl RegionPair,
    side: RegionSide,
) -> anyhow::Result<BTreeSet<ledger::LedgerRow>> {
    let is_kept = |row: &_| has(row, &[("database", "app"), ("state", "kept")]);
    let (detail, admin) =
        (regions.until_geo(side, "app is kept", is_kept).await?.text("detail")?, regions.admin(side).await?);
    let undrop = detail
        .find("UNDROP")
        .zip(detail.find(" name "))
        .with_context(|| format!("no statement in {detail}"))?;
    admin.rows_within(&format!("{} kept", &detail[undrop.0..undrop.1]), SETTLE_LIMIT).await?;
    let rows = ledger::present(&Endpoint::new(regions.client_ports(side)[0], "demo", "demo", "kept")).await?;
    admin.run_operation("DROP DATABASE demo.kept PURGE", SETTLE_LIMIT).await?;
    Ok(rows.into_iter().collect())
}

/// `count` rounds of three planned switches with local failovers between them, and a lost region. East is the first owner.
pub async fn run(
    regions: &mut impl RegionPair,
    (count, seed): (usize, u64),
    report: &mut FaultReport,
) -> anyhow::Result<()> {
    let (mut random, mut owner) = (StdRng::seed_from_u64(seed), East);
    for round in 0..count {
        let kills = [None, Some(owner.other()), Some(if random.random() { East } else { West })];
        (owner, _) =
            switches(regions, owner, &kills, report).await.with_context(|| format!("round {round}"))?;
        lose_region(regions, owner, round % 2 == 0, report)
            .await
            .with_context(|| format!("round {round}"))?;
        owner = owner.other();
        // Otherwise the same region would be lost each time.
        if random.random() {
            (owner, _) = switches(regions, owner, &[None], report).await.context("the failback")?;
        }
    }
    Ok(())
}
