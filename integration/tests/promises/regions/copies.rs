//! What follows a server to its other region, and how the copies there catch up and heal.

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use quorate_integration::damage::{self, FileDamage, VictimTable};
use quorate_integration::density::{IDLE_AFTER, observe};
use quorate_integration::driver::{self, http_get};
use quorate_integration::regions::RegionSide::{East, West};
use quorate_integration::regions::{
    LocalRegions, RegionPair, RegionSide, SETTLE_LIMIT, has, whole_until, with_regions,
};
use quorate_integration::sql::expect_sqlstate;
use quorate_integration::{ClusterOptions, DEMO_DATABASE, Endpoint, backups, copies, nemesis, wait};
use std::time::{Duration, SystemTime};

pub(super) fn through(regions: &LocalRegions, side: RegionSide, database: &str) -> Endpoint {
    Endpoint::new(regions.client_ports(side)[0], "demo", "demo", database)
}

pub(super) async fn until_none(
    regions: &LocalRegions,
    side: RegionSide,
    statement: &str,
    values: &[(&str, &str)],
) -> anyhow::Result<()> {
    wait::until(&format!("{statement} without {values:?}"), SETTLE_LIMIT, async || {
        let rows = regions.admin(side).await?.rows(statement).await?;
        Ok(if rows.iter().any(|row| has(row, values)) { Err(rows) } else { Ok(()) })
    })
    .await
}

#[test]
#[ignore = "make test-all"]
fn roles_settings_and_databases_follow_and_a_drill_disturbs_nobody() {
    with_regions(ClusterOptions::default(), async |regions| {
        let (east, west) = (regions.admin(East).await?, regions.admin(West).await?);
        ensure!(east.expect_error("ALTER SERVER demo SET geo = 'north'").await?.1.contains("north"));
        regions.copy_demo().await?;
        let app = through(regions, West, "app").session().await?;
        app.run("CREATE TABLE t AS SELECT generate_series(1, 1000) i").await?;
        app.run("CREATE ROLE clerk LOGIN PASSWORD 'first'").await?;
        app.run("GRANT CONNECT ON DATABASE app TO clerk; GRANT SELECT ON t TO clerk; ALTER ROLE clerk PASSWORD 'second'").await?;
        app.run("CREATE DATABASE orders").await?;
        east.run_operation("CREATE DATABASE demo.scratch", SETTLE_LIMIT).await?;
        east.rows("ALTER DATABASE demo.scratch SET geo = 'off'; ALTER SERVER demo SET work_mem = '9MB'")
            .await?;
        for database in ["orders", "app"] {
            regions.until_copied(East, database).await?;
        }
        until_none(regions, West, "SHOW DATABASES", &[("database", "scratch")]).await?;
        expect_sqlstate(
            through(regions, West, "scratch").connect().await,
            "57P03",
            "a database of east alone",
        )?;
        for statement in [
            "CREATE DATABASE demo.more",
            "DROP DATABASE demo.app",
            "ALTER SERVER demo RESET geo",
            "DROP SERVER demo",
        ] {
            let (_, refusal) = west.expect_error(statement).await?;
            ensure!(refusal.contains("east"), "{statement}: {refusal}");
        }

        west.run_operation("DRILL DATABASE demo.app", SETTLE_LIMIT).await?;
        let drill = Endpoint {
            user: "clerk".to_owned(),
            ..through(regions, West, "app_drill").with_password("second")
        };
        ensure!(drill.session().await?.value("SELECT count(*) FROM t").await?.as_deref() == Some("1000"));
        through(regions, West, "app_drill").session().await?.run("DELETE FROM t").await?;
        west.run_operation("DROP DATABASE demo.app_drill PURGE", SETTLE_LIMIT).await?;

        let checked = east.rows("SWITCHOVER SERVER demo CHECK").await?;
        ensure!(
            has(&checked[0], &[("result", "ready")]) && checked[0].text("detail")?.contains("scratch"),
            "{checked:?}"
        );
        through(regions, East, "app").session().await?.run(crate::switchover::unlogged::CREATE).await?;
        east.rows_within("SWITCHOVER SERVER demo TO REGION west", SETTLE_LIMIT).await?;
        ensure!(
            crate::switchover::unlogged::warnings(&east)
                .iter()
                .any(|warning| warning == crate::switchover::unlogged::WARNING)
        );
        let clerk = drill.with_database("app").session().await?;
        let seen = clerk.value("SELECT count(*) || ' ' || current_setting('work_mem') FROM t").await?;
        ensure!(seen.as_deref() == Some("1000 9MB"), "{seen:?}");
        through(regions, East, "orders").session().await?.run("CREATE TABLE later ()").await?;
        through(regions, East, "scratch").session().await?.run("CREATE TABLE stayed ()").await?;
        regions.settle(West).await?;
        for (column, admin) in [("geo_seed_bytes", &east), ("geo_wal_bytes", &east), ("geo_wal_bytes", &west)]
        {
            ensure!(admin.usage(column).await? > 0.0, "no {column}");
        }

        west.rows("DROP DATABASE demo.orders").await?;
        until_none(regions, East, "SHOW DATABASES", &[("database", "orders")]).await?;
        ensure!(east.expect_error("UNDROP DATABASE demo.orders").await?.1.contains("west"));
        ensure!(west.expect_error("DROP REGION east").await?.1.contains("RESET geo"));
        let copy = east.database(DEMO_DATABASE).await?.replicas.remove(0).data_directory;
        west.rows("ALTER SERVER demo RESET geo").await?;
        for side in [East, West] {
            until_none(regions, side, "SHOW GEO", &[]).await?;
        }
        wait::until_true("the copy is deleted", SETTLE_LIMIT, || !copy.exists()).await?;
        for (side, status) in [(East, 503), (West, 200)] {
            ensure!(http_get(regions.cluster(side).nodes()[0].http, "/owner/demo").await?.0 == status);
        }
        clerk.run("SELECT FROM t").await
    });
}

#[test]
#[ignore = "make test-all"]
fn an_idle_database_and_its_copies_are_left_alone() {
    with_regions(ClusterOptions::default(), async |regions| {
        regions.copy_demo().await?;
        let owner = regions.admin(East).await?.database(DEMO_DATABASE).await?;
        let follower = regions.admin(West).await?.database(DEMO_DATABASE).await?;
        // Autovacuum writes WAL for the first minutes, and new WAL is checked.
        nemesis::override_parameter(owner.primary()?, "autovacuum", "off").await?;
        tokio::time::sleep(IDLE_AFTER + Duration::from_secs(20)).await;
        let replicas = owner.replicas.iter().chain(&follower.replicas);
        for idle in try_join_all(replicas.map(|replica| observe(replica, Duration::from_secs(35)))).await? {
            ensure!(idle.new_sessions == 0 && idle.queries.len() <= 4, "{idle:#?}");
        }
        through(regions, East, "app").session().await?.run("CREATE TABLE t ()").await?;
        regions.until_copied(East, "app").await
    });
}

#[test]
#[ignore = "make test-all"]
fn an_absent_follower_holds_nothing_back_and_catches_up() {
    with_regions(ClusterOptions::default(), async |regions| {
        regions.copy_demo().await?;
        let (east, app) = (regions.admin(East).await?, through(regions, East, "app").session().await?);
        east.rows("ALTER DATABASE demo.app SET max_wal_size = '64MB'").await?;
        regions.set_cut(true).await?;
        app.run("CREATE TABLE t (i int, filler text)").await?;
        let first = east.database(DEMO_DATABASE).await?.primary()?.flushed()?;
        let segment = format!("{:08X}{:08X}", first.0 >> 32, (first.0 >> 24) & 0xff);
        let mut rows = 0;
        wait::until("the owner has recycled the WAL", SETTLE_LIMIT, async || {
            app.run("INSERT INTO t SELECT i, repeat('x', 1000) FROM generate_series(1, 16000) i").await?;
            rows += 16_000;
            east.run_operation("SWITCHOVER DATABASE demo.app", SETTLE_LIMIT).await?;
            let wal = east.database(DEMO_DATABASE).await?.primary()?.data_directory.join("pg_wal");
            let is_there = std::fs::read_dir(wal)?
                .flatten()
                .any(|file| file.file_name().to_string_lossy().ends_with(&segment));
            Ok(if is_there { Err(rows) } else { Ok(()) })
        })
        .await?;

        let is_behind = |row: &_| has(row, &[("state", "failing")]);
        ensure!(
            regions.until_geo(West, "the lag is known", is_behind).await?.number::<f64>("lag_s")? > Some(1.0)
        );
        let status = east.rows("SHOW STATUS").await?;
        ensure!(
            status.iter().any(|row| has(row, &[("subject", "geo"), ("severity", "degraded")])),
            "{status:?}"
        );
        let printed =
            driver::quorate(regions.cluster(East).nodes()[0].admin, "status", SETTLE_LIMIT).await?.out;
        ensure!(printed.contains("IN TWO REGIONS") && printed.contains("does not answer"), "{printed}");
        let upgrade = format!("upgrade-database {DEMO_DATABASE} --to 18");
        let said = driver::quorate(regions.cluster(West).nodes()[0].admin, &upgrade, SETTLE_LIMIT).await?.err;
        ensure!(said.contains("\"east\" owns its server") && !said.contains("previous release"), "{said}");
        let doctor = east.rows_within("CHECK CLUSTER", SETTLE_LIMIT).await?;
        ensure!(format!("{doctor:?}").contains("other region does not answer"), "{doctor:?}");
        let checked = east.rows_within("SWITCHOVER SERVER demo CHECK", SETTLE_LIMIT).await?;
        ensure!(has(&checked[0], &[("result", "blocked")]), "{checked:?}");
        let (_, metrics) = http_get(regions.cluster(West).nodes()[0].http, "/metrics").await?;
        let lag =
            metrics.lines().find(|line| line.starts_with("quorate_geo_lag_seconds{")).context("no metric")?;
        ensure!(lag.rsplit(' ').next().context("no value")?.parse::<f64>()? > 1.0, "{lag}");

        let before = regions.admin(West).await?.database(DEMO_DATABASE).await?.replicas;
        regions.set_cut(false).await?;
        regions.settle(East).await?;
        let after = regions.admin(West).await?.database(DEMO_DATABASE).await?.replicas;
        ensure!(before.iter().zip(&after).all(|(a, b)| a.pid == b.pid), "they were seeded anew: {after:?}");

        nemesis::lose_disk(&after[0])?;
        nemesis::kill_postmaster(&after[1])?;
        wait::until("both run again", SETTLE_LIMIT, async || {
            let now = regions.admin(West).await?.database(DEMO_DATABASE).await?.replicas;
            let is_new =
                now.iter().all(|of| of.state == "running" && after[..2].iter().all(|old| old.pid != of.pid));
            Ok(if is_new { Ok(()) } else { Err(now) })
        })
        .await?;
        regions.settle(East).await?;
        regions.lose(East).await?;
        regions
            .admin(West)
            .await?
            .rows_within("FORCE FAILOVER REGION east ACCEPT DATA LOSS", SETTLE_LIMIT)
            .await?;
        let count = regions.app(East).session().await?.value("SELECT count(*) FROM t").await?;
        ensure!(count == Some(rows.to_string()), "{count:?} of {rows}");
        Ok(())
    });
}

#[test]
#[ignore = "make test-all"]
fn each_region_follows_the_other_and_a_near_store_replaces_the_link() {
    with_regions(ClusterOptions::default(), async |regions| {
        let (east, west) = (regions.admin(East).await?, regions.admin(West).await?);
        let store = regions.cluster(East).demo_dir().join("archive");
        west.rows(&format!("ALTER CLUSTER SET geo_archive = '{}'", store.display())).await?;
        west.rows("CREATE SERVER shop ADMIN shop PASSWORD 'shop'").await?;
        west.run_operation("CREATE DATABASE shop.orders", SETTLE_LIMIT).await?;
        west.rows_within("ALTER SERVER shop SET geo = 'east'", SETTLE_LIMIT).await?;
        regions.copy_demo().await?;
        regions.until_copied(West, "orders").await?;
        let usage = east.rows("SHOW USAGE").await?;
        let mut of_demo = usage.iter().filter(|row| has(row, &[("server", "demo")]));
        ensure!(
            of_demo.all(|row| has(row, &[("geo_seed_bytes", "0")])),
            "the seeds took the link: {usage:?}"
        );

        west.rows_within("CREATE RESTORE POINT 'first' FOR shop.orders", SETTLE_LIMIT).await?;
        for (admin, owner) in [(&west, East), (&east, West)] {
            admin.rows_within("SWITCHOVER SERVER shop", SETTLE_LIMIT).await?;
            regions.until_copied(owner, "orders").await?;
        }
        backups::wait_state(&west, "shop.orders", "ok").await?;
        west.rows_within(
            "EXPLAIN RESTORE DATABASE shop.orders TO shop.past AS OF NAME 'first'",
            SETTLE_LIMIT,
        )
        .await?;

        regions.set_cut(true).await?;
        let before = SystemTime::now();
        through(regions, East, "app").session().await?.run("CREATE TABLE after_the_cut ()").await?;
        through(regions, East, "app")
            .session()
            .await?
            .run("INSERT INTO after_the_cut DEFAULT VALUES")
            .await?;
        let is_later = |row: &_| has(row, &[("database", "app")]) && whole_until(row) > Some(before);
        regions.until_geo(West, "the archive has brought it", is_later).await?;
        regions.lose(East).await?;
        let forced = west.rows_within("FORCE FAILOVER REGION east ACCEPT DATA LOSS", SETTLE_LIMIT).await?;
        ensure!(forced.len() == 1, "{forced:?}");
        through(regions, West, "app").session().await?.run("SELECT FROM after_the_cut").await?;
        Endpoint::new(regions.client_ports(West)[0], "shop", "shop", "orders")
            .session()
            .await?
            .run("CREATE TABLE t ()")
            .await
    });
}

#[test]
#[ignore = "make test-all"]
fn a_scrub_finds_a_damaged_copy_and_only_that() {
    with_regions(ClusterOptions::default(), async |regions| {
        regions.copy_demo().await?;
        let (owner, follower) = (regions.cluster(East), regions.cluster(West));
        let (east, west) = (regions.admin(East).await?, regions.admin(West).await?);
        crate::damage::scrub_under_churn(owner, follower, Duration::from_secs(8)).await?;
        let table = VictimTable::create(owner, &east.database(DEMO_DATABASE).await?).await?;
        let app = through(regions, East, "app").session().await?;
        let digest = app.value(damage::DIGEST).await?.context("no digest")?;
        let end = app.value("SELECT pg_current_wal_flush_lsn()").await?.context("no position")?;

        // The first copy's node runs the scrub.
        for (index, kind, reason) in
            [(1, FileDamage::FlipBit(77), "wrong checksum"), (0, FileDamage::Shorten, "lacks page")]
        {
            let view = west.database(DEMO_DATABASE).await?;
            let replayed = format!("SELECT (pg_last_wal_replay_lsn() >= '{end}')::text");
            for copy in &view.replicas {
                wait::until("the table is replayed", SETTLE_LIMIT, async || {
                    let answer = copies::query(copy, "app", &replayed).await?;
                    Ok(if answer == "true" { Ok(()) } else { Err(answer) })
                })
                .await?;
                copies::execute(copy, "app", "CHECKPOINT").await?;
            }
            let victim = &view.replicas[index];
            table.damage(victim, kind)?;
            ensure!(damage::check(follower).await? == [victim.replica.clone()], "{kind:?} was not found");
            west.until_row("SHOW EVENTS", &[("event", "damaged"), ("reason", reason)], SETTLE_LIMIT).await?;
            until_none(regions, West, "SHOW REPLICAS", &[("replica", &victim.replica)]).await?;
            regions.settle(East).await?;
            ensure!(copies::agree(&west.database(DEMO_DATABASE).await?, damage::DIGEST).await? == digest);
        }
        ensure!(damage::check(follower).await?.is_empty() && east.damage().await?.is_empty());
        Ok(())
    });
}
