//! A crash or a cut at any step of a switch leaves one owner, and ends by itself.

use anyhow::{Context, ensure};
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::regions::RegionSide::{East, West};
use quorate_integration::regions::{LocalRegions, RegionPair, RegionSide, SETTLE_LIMIT, has, with_regions};
use quorate_integration::sql::expect_sqlstate;
use quorate_integration::{AdminClient, ClusterOptions, Ledger, backups, failpoints, size, wait};
use std::time::{Duration, SystemTime};

/// With whether the step is the owner's.
const STEPS: [(&str, bool); 8] = [
    ("geo::after_drain", true),
    ("electing::before_record_hand_over", true),
    ("geo::before_offer", true),
    ("geo::after_offer", true),
    ("geo::before_take_over", false),
    ("geo::after_take_over", false),
    ("geo::before_follow", true),
    ("geo::after_follow", true),
];

async fn until_one_owner(regions: &LocalRegions) -> anyhow::Result<RegionSide> {
    wait::until("an owner and a follower", SETTLE_LIMIT, async || {
        let mut roles = Vec::new();
        for side in [East, West] {
            roles.push(
                regions.admin(side).await?.rows("SHOW GEO").await?.first().context("no row")?.text("role")?,
            );
        }
        Ok(match [roles[0].as_str(), roles[1].as_str()] {
            ["owner", "follower"] => Ok(East),
            ["follower", "owner"] => Ok(West),
            _ => Err(roles),
        })
    })
    .await
}

#[test]
#[ignore = "make test-all"]
fn a_crash_and_a_cut_during_a_switch_lose_nothing() {
    let (of_owner, of_follower): (Vec<_>, Vec<_>) = STEPS.into_iter().partition(|(_, is_owners)| *is_owners);
    crash_and_cut_at(&[size::sample(&of_owner, 1), size::sample(&of_follower, 1)].concat());
}

#[test]
#[ignore = "make soak"]
fn soak_a_crash_and_a_cut_at_each_step_of_a_switch_lose_nothing() {
    crash_and_cut_at(&STEPS);
}

fn crash_and_cut_at(steps: &[(&'static str, bool)]) {
    let options = ClusterOptions {
        failpoints: true,
        limit: Some(Duration::from_secs(1_200)),
        ..ClusterOptions::default()
    };
    with_regions(options, async |regions| {
        regions.copy_demo().await?;
        let plan =
            LedgerPlan::over(&[regions.app(East), regions.app(West)], 4).paced(Duration::from_millis(20));
        let (ledger, mut owner) = (Ledger::begin(plan).await?, East);
        for &(step, is_owners) in steps {
            let side = if is_owners { owner } else { owner.other() };
            let victim = failpoints::leader(regions.cluster(side)).await?;
            failpoints::arm(&victim, step).await?;
            let admin =
                if is_owners { AdminClient::open([&victim]).await? } else { regions.admin(owner).await? };
            let order =
                tokio::spawn(async move { admin.rows_within("SWITCHOVER SERVER demo", SETTLE_LIMIT).await });
            let dead = failpoints::wait_dead(regions.cluster(side), &victim, step).await;
            if dead.is_err() {
                return dead.context(format!("{:?}", order.await?));
            }
            regions.set_cut(true).await?;
            regions.cluster_mut(side).start_node(&victim.name).await?;
            tokio::time::sleep(Duration::from_secs(2)).await;
            regions.set_cut(false).await?;
            let answer = order.await?;
            owner = until_one_owner(regions).await.context(step)?;
            regions.settle(owner).await.context(step)?;
            ledger.progress(20, SETTLE_LIMIT).await.context(step)?;
            eprintln!("{step}: {} owns it; the operator was told {answer:?}", owner.name());
        }
        let verdict = ledger.end(&regions.app(owner)).await?;
        eprintln!("{verdict}");
        verdict.verify()
    });
}

#[test]
#[ignore = "make test-all"]
fn a_region_that_returns_stays_closed_and_one_that_still_serves_gives_way() {
    with_regions(ClusterOptions::default(), async |regions| {
        regions.copy_demo().await?;
        let [in_east, in_west] = [East, West].map(|side| regions.cluster(side).nodes()[0].app());
        for database in ["app", "postgres"] {
            in_east.with_database(database).session().await?.run("CREATE TABLE t (region text)").await?;
        }
        regions.until_copied(East, "postgres").await?;
        regions.admin(West).await?.run_operation("DRILL DATABASE demo.postgres", SETTLE_LIMIT).await?;
        in_west.with_database("postgres_drill").session().await?.run("SELECT FROM t").await?;
        regions
            .admin(West)
            .await?
            .run_operation("DROP DATABASE demo.postgres_drill PURGE", SETTLE_LIMIT)
            .await?;
        let before = SystemTime::now();
        regions.settle(East).await?;
        regions.set_cut(true).await?;
        regions.lose(East).await?;
        regions.bring_back(East).await?;
        regions.until_geo(East, "it is closed", |row| has(row, &[("state", "closed")])).await?;
        expect_sqlstate(in_east.connect().await, "57P03", "a login while it is closed")?;
        regions.set_cut(false).await?;
        regions.settle(East).await?;
        in_east.session().await?.run("CREATE TABLE later ()").await?;
        regions.admin(East).await?.rows_within("BACKUP DATABASE demo.app", SETTLE_LIMIT).await?;

        regions.set_cut(true).await?;
        regions
            .admin(West)
            .await?
            .rows_within("FORCE FAILOVER SERVER demo ACCEPT DATA LOSS", SETTLE_LIMIT)
            .await?;
        for database in ["app", "postgres"] {
            in_east.with_database(database).session().await?.run("INSERT INTO t VALUES ('east')").await?;
            in_west.with_database(database).session().await?.run("INSERT INTO t VALUES ('west')").await?;
        }
        regions.set_cut(false).await?;
        regions.settle(West).await?;
        let east = regions.admin(East).await?;
        east.rows_within("UNDROP DATABASE demo.app AS kept", SETTLE_LIMIT).await?;
        east.rows_within("UNDROP DATABASE demo.postgres AS before", SETTLE_LIMIT).await?;
        regions.until_copied(West, "postgres").await?;
        for (database, expected) in
            [("app", "west"), ("kept", "east"), ("postgres", "west"), ("before", "east")]
        {
            let found = in_east
                .with_database(database)
                .session()
                .await?
                .value("SELECT string_agg(region, ',') FROM t")
                .await?;
            ensure!(found.as_deref() == Some(expected), "{database} has {found:?}");
        }
        east.run_operation("DROP DATABASE demo.kept PURGE", SETTLE_LIMIT).await?;
        east.run_operation(
            &format!("RESTORE DATABASE demo.app TO demo.past {}", backups::as_of(before)),
            SETTLE_LIMIT,
        )
        .await?;
        in_east.with_database("past").session().await?.run("SELECT FROM t").await?;
        regions.admin(West).await?.rows_within("SWITCHOVER REGION TO east", SETTLE_LIMIT).await?;
        regions.settle(East).await
    });
}
