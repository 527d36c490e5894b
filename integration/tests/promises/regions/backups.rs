//! Each region archives a server whether it owns or follows it, so a change of region leaves no time without a backup.

use super::copies::through;
use anyhow::{Context, ensure};
use quorate_integration::regions::RegionSide::{East, West};
use quorate_integration::regions::{LocalRegions, RegionPair, RegionSide, SETTLE_LIMIT, with_regions};
use quorate_integration::{ClusterOptions, DEMO_DATABASE, backups, nemesis, process, wait};
use std::time::SystemTime;

const FORCE: &str = "FORCE FAILOVER SERVER demo ACCEPT DATA LOSS";

/// Commits `mark`, and returns a time before the next one.
async fn commit(regions: &LocalRegions, side: RegionSide, mark: u32) -> anyhow::Result<SystemTime> {
    let app = through(regions, side, "app");
    let session = wait::until("a login", SETTLE_LIMIT, async || Ok(app.session().await)).await?;
    session
        .run(&format!("CREATE TABLE IF NOT EXISTS marks (mark int); INSERT INTO marks VALUES ({mark})"))
        .await?;
    Ok(SystemTime::now())
}

async fn check_restore(
    regions: &LocalRegions,
    side: RegionSide,
    time: SystemTime,
    expected: &str,
) -> anyhow::Result<()> {
    let admin = regions.admin(side).await?;
    let name = format!("past_{}", side.name());
    backups::restore(&admin, &format!("demo.app TO demo.{name} {}", backups::as_of(time))).await?;
    let past = through(regions, side, &name).session().await?;
    let marks = past.value("SELECT string_agg(mark::text, ' ' ORDER BY mark) FROM marks").await?;
    ensure!(marks.as_deref() == Some(expected), "{} has restored {marks:?}", side.name());
    admin.run_operation(&format!("DROP DATABASE demo.{name} PURGE"), SETTLE_LIMIT).await
}

/// Waits until the region's archive has the commits up to `time`, and returns its folder.
async fn until_archived(
    regions: &LocalRegions,
    side: RegionSide,
    time: SystemTime,
) -> anyhow::Result<String> {
    let admin = regions.admin(side).await?;
    wait::until(&format!("{} has archived it", side.name()), backups::ARCHIVE_LIMIT, async || {
        let row = backups::row(&admin, DEMO_DATABASE).await?;
        let until =
            row.optional("restorable_until")?.map(|text| humantime::parse_rfc3339(&text)).transpose()?;
        Ok(if row.text("state")? == "ok" && until > Some(time) { Ok(row.text("folder")?) } else { Err(row) })
    })
    .await
}

#[test]
#[ignore = "make test-all"]
fn the_first_commits_after_a_switch_and_after_a_forced_failover_can_be_restored() {
    with_regions(ClusterOptions::default(), async |regions| {
        regions.copy_demo().await?;
        let east = regions.admin(East).await?;
        let before = commit(regions, East, 1).await?;
        let of_east = until_archived(regions, East, before).await?;
        until_archived(regions, West, before).await?;
        // The copies' history then has a fork of the owner's.
        east.run_operation("SWITCHOVER DATABASE demo.app", SETTLE_LIMIT).await?;
        regions.settle(East).await?;

        east.rows_within("SWITCHOVER SERVER demo", SETTLE_LIMIT).await?;
        let switched = commit(regions, West, 2).await?;
        commit(regions, West, 3).await?;
        check_restore(regions, West, switched, "1 2").await?;
        check_restore(regions, East, switched, "1 2").await?;
        regions.settle(West).await?;

        // Neither region has a store during the failover.
        let [stored, away] =
            ["databases", "away"].map(|name| regions.cluster(East).demo_dir().join("archive").join(name));
        regions.lose(West).await?;
        std::fs::rename(&stored, &away)?;
        east.rows_within(FORCE, SETTLE_LIMIT).await?;
        let forced = commit(regions, East, 4).await?;
        let last = commit(regions, East, 5).await?;
        backups::wait_state(&east, DEMO_DATABASE, "failing").await?;
        std::fs::rename(&away, &stored)?;
        ensure!(until_archived(regions, East, last).await? == of_east, "another archive has begun");
        check_restore(regions, East, forced, "1 2 3 4").await
    });
}

#[test]
#[ignore = "make test-all"]
fn an_archive_with_commits_that_a_forced_failover_lost_is_not_continued() {
    with_regions(ClusterOptions::default(), async |regions| {
        regions.copy_demo().await?;
        let west = regions.admin(West).await?;
        let former = until_archived(regions, West, commit(regions, East, 1).await?).await?;
        regions.until_copied(East, "app").await?;
        let copies = west.database(DEMO_DATABASE).await?.replicas;
        let (ahead, behind) = copies.split_first().context("no copies")?;
        let stopped = behind.iter().map(nemesis::stop_walreceiver).collect::<anyhow::Result<Vec<_>>>()?;
        until_archived(regions, West, commit(regions, East, 2).await?).await?;
        regions.lose(East).await?;
        nemesis::lose_disk(ahead)?;
        // The WAL that waits in their sockets is lost with them.
        behind.iter().try_for_each(|copy| nemesis::kill_postmaster(copy).map(drop))?;
        stopped.iter().try_for_each(|fault| process::kill(&fault.victims))?;
        wait::until("two copies run again", SETTLE_LIMIT, async || {
            let now = west.database(DEMO_DATABASE).await?.replicas;
            let running = now
                .iter()
                .filter(|copy| copy.state == "running" && copies.iter().all(|old| old.pid != copy.pid));
            Ok(if running.count() == 2 { Ok(()) } else { Err(now) })
        })
        .await?;

        let forced = SystemTime::now();
        west.rows_within(FORCE, SETTLE_LIMIT).await?;
        let ended = [("event", "archive gap"), ("reason", "commits that the failover has lost")];
        west.until_row("SHOW EVENTS", &ended, SETTLE_LIMIT).await?;
        ensure!(until_archived(regions, West, forced).await? != former, "the archive goes on");
        let restore = format!("RESTORE DATABASE demo.app TO demo.past {}", backups::as_of(forced));
        let (_, refusal) = west.expect_error(&restore).await?;
        ensure!(refusal.contains("lies in a gap"), "{refusal}");
        check_restore(regions, West, commit(regions, West, 3).await?, "1 3").await
    });
}

#[test]
#[ignore = "make test-all"]
fn a_stalled_copy_does_not_stop_the_archive_and_a_restored_cluster_leaves_copies_out() {
    with_regions(ClusterOptions::default(), async |regions| {
        regions.copy_demo().await?;
        let east = regions.admin(East).await?;
        let west = regions.admin(West).await?;
        until_archived(regions, West, commit(regions, East, 1).await?).await?;
        let archiver = async || backups::row(&west, DEMO_DATABASE).await?.text("archiver");
        let mut stalled = west.database(DEMO_DATABASE).await?.replicas;
        let former = archiver().await?;
        // Neither the archiver is spared, nor the first copy, which leads.
        let spared = stalled.iter().rposition(|copy| copy.node != former).context("no archiver")?;
        let spared = stalled.remove(spared).node;
        let faults = stalled.iter().map(nemesis::stop_walreceiver).collect::<anyhow::Result<Vec<_>>>()?;
        commit(regions, East, 2).await?;
        wait::until("another copy archives", backups::ARCHIVE_LIMIT, async || {
            let now = archiver().await?;
            Ok(if now == spared { Ok(()) } else { Err(now) })
        })
        .await?;
        ensure!(faults.iter().all(|fault| fault.broken().is_empty()), "a stalled copy has gone on");
        faults.iter().try_for_each(nemesis::ProcessFault::undo)?;

        let demo = regions.cluster(West).demo_dir();
        let key = std::fs::read_to_string(demo.join("recovery.key"))?;
        let store = format!("FROM ARCHIVE '{}' RECOVERY KEY '{key}'", demo.join("archive").display());
        let (_, refusal) = east.expect_error(&format!("RESTORE CLUSTER {store}")).await?;
        ensure!(refusal.contains("RESTORE SERVER restores copies"), "{refusal}");
        east.rows_within(&format!("EXPLAIN RESTORE DATABASE demo.app {store} TO demo.twin"), SETTLE_LIMIT)
            .await?;
        let notices = east.session.take_notices();
        ensure!(
            notices.iter().any(|notice| notice.message().contains("a copy of region east")),
            "{notices:?}"
        );
        Ok(())
    });
}
