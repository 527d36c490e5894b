//! Names, roles, tiers, sleep and upgrades across a change of region.

use super::copies::{through, until_none};
use anyhow::ensure;
use quorate_integration::regions::RegionSide::{East, West};
use quorate_integration::regions::{LocalRegions, RegionPair, RegionSide, SETTLE_LIMIT, has, with_regions};
use quorate_integration::sql::{expect_sqlstate, sqlstate};
use quorate_integration::{AdminClient, ClusterOptions, Endpoint, wait};
use std::time::{Duration, Instant};

fn as_role(endpoint: Endpoint, user: &str, password: &str) -> Endpoint {
    Endpoint { user: user.to_owned(), ..endpoint.with_password(password) }
}

/// Waits until the region knows that only the other one has the database.
async fn until_elsewhere(regions: &LocalRegions, side: RegionSide, database: &str) -> anyhow::Result<()> {
    wait::until(&format!("{} knows of {database}", side.name()), SETTLE_LIMIT, async || {
        let refusal = through(regions, side, database).connect().await.err();
        Ok(if refusal.as_ref().and_then(sqlstate) == Some("57P03") { Ok(()) } else { Err(refusal) })
    })
    .await
}

async fn until_check(owner: &AdminClient, result: &str, detail: &str) -> anyhow::Result<()> {
    let texts = [("result", result), ("detail", detail)];
    owner.until_row("SWITCHOVER SERVER demo CHECK", &texts, SETTLE_LIMIT).await.map(drop)
}

fn expect_notices(admin: &AdminClient, texts: &[&str]) -> anyhow::Result<()> {
    let notices = Vec::from_iter(admin.session.take_notices().iter().map(ToString::to_string)).join("\n");
    texts.iter().try_for_each(|text| {
        ensure!(notices.contains(text), "no notice has {text:?}: {notices}");
        Ok(())
    })
}

#[test]
#[ignore = "make test-all"]
fn a_switch_waits_for_tiers_and_upgrades_and_keeps_each_name_in_one_region() {
    with_regions(ClusterOptions::default(), async |regions| {
        let east = regions.admin(East).await?;
        let west = regions.admin(West).await?;
        east.run_operation("CREATE DATABASE demo.other", SETTLE_LIMIT).await?;
        east.run_operation("CREATE DATABASE demo.scratch SET (geo = 'off')", SETTLE_LIMIT).await?;
        regions.copy_demo().await?;

        west.run_operation("DRILL DATABASE demo.app AS report", SETTLE_LIMIT).await?;
        until_elsewhere(regions, East, "report").await?;
        let tenant = through(regions, East, "app").session().await?;
        expect_sqlstate(
            tenant.rows("ALTER DATABASE other RENAME TO report").await,
            "42P04",
            "a drill's name",
        )?;
        drop(tenant);

        east.rows("CREATE TIER gold SET (sessions = 50); ALTER SERVER demo SET tier = 'gold'").await?;
        west.until_row(
            "SHOW STATUS",
            &[("code", "tier_missing"), ("next_step", "CREATE TIER gold")],
            SETTLE_LIMIT,
        )
        .await?;
        east.until_row(
            "SHOW STATUS",
            &[("code", "other_region_inconsistent"), ("detail", "gold")],
            SETTLE_LIMIT,
        )
        .await?;
        until_check(&east, "blocked", "gold").await?;
        west.rows("ALTER DATABASE demo.report SET sessions = 9; CREATE TIER gold SET (sessions = 50)")
            .await?;
        until_none(regions, East, "SHOW STATUS", &[("state", "inconsistent")]).await?;

        east.run_operation("CREATE IMPORT demo.next FROM 'other' LIKE other", SETTLE_LIMIT).await?;
        until_check(&east, "blocked", "an upgrade of demo.other").await?;
        east.run_operation("DROP DATABASE demo.next PURGE", SETTLE_LIMIT).await?;

        regions.until_copied(East, "other").await?;
        east.rows("ALTER SERVER demo SET sleep_after = '1 hour'").await?;
        east.rows_within("SLEEP DATABASE demo.other", SETTLE_LIMIT).await?;
        east.rows("ALTER CLUSTER SET awake_memory = '100MB'").await?;
        until_check(&east, "ready", "scratch").await?;
        east.rows_within("SWITCHOVER SERVER demo", SETTLE_LIMIT).await?;
        through(regions, West, "other").session().await?.run("CREATE TABLE later ()").await?;

        let (code, refusal) = west.expect_error("CREATE DATABASE demo.scratch").await?;
        ensure!(code == "42P04" && refusal.contains("east"), "{refusal}");
        // The former owner's archive goes on after the switch.
        regions.until_copied(West, "other").await?;
        east.run_operation("RESTORE DATABASE demo.other TO demo.copy", SETTLE_LIMIT).await?;
        through(regions, East, "copy").session().await?.run("SELECT FROM later").await
    });
}

#[test]
#[ignore = "make test-all"]
fn a_forced_failover_opens_the_owners_data_with_its_names_and_passwords() {
    with_regions(ClusterOptions::default(), async |regions| {
        let east = regions.admin(East).await?;
        let west = regions.admin(West).await?;
        let app = through(regions, East, "app").session().await?;
        app.run("CREATE ROLE web LOGIN PASSWORD 'former'; GRANT CONNECT ON DATABASE app TO web").await?;
        app.run("CREATE DATABASE orders").await?;
        app.run("CREATE DATABASE notes").await?;
        through(regions, East, "orders").session().await?.run("CREATE TABLE real_orders ()").await?;
        regions.copy_demo().await?;
        for database in ["orders", "notes"] {
            regions.until_copied(East, database).await?;
        }

        // Both regions give out one name while they cannot hear of each other.
        regions.set_cut(true).await?;
        west.run_operation("DRILL DATABASE demo.app AS report", SETTLE_LIMIT).await?;
        app.run("ALTER DATABASE orders RENAME TO report").await?;
        regions.set_cut(false).await?;
        for admin in [&east, &west] {
            admin
                .until_row(
                    "SHOW STATUS",
                    &[("name", "demo.report"), ("code", "name_in_both_regions")],
                    SETTLE_LIMIT,
                )
                .await?;
        }
        ensure!(east.expect_error("SWITCHOVER SERVER demo").await?.1.contains("demo.report"));

        east.run_operation("DROP DATABASE demo.notes", SETTLE_LIMIT).await?;
        east.run_operation("CREATE DATABASE demo.notes SET (geo = 'off')", SETTLE_LIMIT).await?;
        until_elsewhere(regions, West, "notes").await?;
        drop(app);
        east.rows_within("SLEEP DATABASE demo.app", SETTLE_LIMIT).await?;
        through(regions, East, "notes").session().await?.run("ALTER ROLE web PASSWORD 'real'").await?;

        let drill = through(regions, West, "report").session().await?;
        expect_sqlstate(
            drill.rows("ALTER ROLE web PASSWORD 'test'").await,
            "55000",
            "a password in a drill",
        )?;
        drill.run("CREATE ROLE tester LOGIN PASSWORD 'test'").await?;
        as_role(through(regions, West, "report"), "web", "real").session().await?;

        regions.lose(East).await?;
        let forced = west.rows_within("FORCE FAILOVER REGION east ACCEPT DATA LOSS", SETTLE_LIMIT).await?;
        let web = |password| as_role(through(regions, West, "app"), "web", password);
        for wrong in ["former", "test"] {
            expect_sqlstate(web(wrong).connect().await, "28P01", wrong)?;
        }
        web("real").session().await?;
        for (database, state) in [("report", "open"), ("notes", "lost")] {
            ensure!(
                forced.iter().any(|row| has(row, &[("database", database), ("state", state)])),
                "{forced:?}"
            );
        }
        expect_notices(&west, &["is now demo.report_local", "UNDROP DATABASE demo.notes ID"])?;
        let report = through(regions, West, "report").session().await?;
        report.run("SELECT FROM real_orders; CREATE ROLE later").await?;
        let testers = report.value("SELECT count(*) FROM pg_roles WHERE rolname = 'tester'").await?;
        ensure!(testers.as_deref() == Some("0"), "the drill's role has spread");

        west.rows_within("UNDROP DATABASE demo.notes", SETTLE_LIMIT).await?;
        expect_notices(&west, &["a copy of the other region's database"])?;
        let geo = west.until_row("SHOW GEO", &[("database", "notes")], SETTLE_LIMIT).await?;
        ensure!(geo.text("state")? != "off", "{geo:?}");
        Ok(())
    });
}

#[test]
#[ignore = "make test-all"]
fn drop_purge_undrop_and_status_tell_which_copies_lack_commits() {
    const DATABASES: [&str; 4] = ["whole", "short", "whole_sleeper", "short_sleeper"];
    with_regions(ClusterOptions::default(), async |regions| {
        let east = regions.admin(East).await?;
        let west = regions.admin(West).await?;
        let in_east = through(regions, East, "app");
        let run =
            async |database: &str, sql: &str| in_east.with_database(database).session().await?.run(sql).await;
        let warns = async |admin: &AdminClient, statement: String| {
            admin.session.take_notices();
            admin.rows_within(&statement, SETTLE_LIMIT).await?;
            anyhow::Ok(expect_notices(admin, &["may lack its last commits"]).is_ok())
        };
        for database in DATABASES {
            east.run_operation(&format!("CREATE DATABASE demo.{database}"), SETTLE_LIMIT).await?;
            run(database, "CREATE TABLE t AS SELECT 1 AS i").await?;
        }
        regions.copy_demo().await?;
        for database in DATABASES {
            regions.until_copied(East, database).await?;
        }
        east.run_operation("DROP DATABASE demo.whole", SETTLE_LIMIT).await?;
        east.rows_within("SLEEP DATABASE demo.whole_sleeper", SETTLE_LIMIT).await?;

        regions.set_cut(true).await?;
        for database in ["short", "short_sleeper"] {
            run(database, "INSERT INTO t VALUES (2)").await?;
        }
        east.run_operation("DROP DATABASE demo.short", SETTLE_LIMIT).await?;
        east.rows_within("SLEEP DATABASE demo.short_sleeper", SETTLE_LIMIT).await?;
        let short = |detail| [("code", "geo_copy_short"), ("detail", detail)];
        east.until_row("SHOW STATUS", &short("short_sleeper (asleep)"), SETTLE_LIMIT).await?;
        for database in ["whole_sleeper", "short_sleeper"] {
            let has_warned = warns(&east, format!("DROP DATABASE demo.{database}")).await?;
            ensure!(has_warned == database.starts_with("short"), "the drop of {database}");
        }
        regions.set_cut(false).await?;
        west.until_row("SHOW DROPPED", &[("database", "short_sleeper")], SETTLE_LIMIT).await?;
        east.until_row("SHOW STATUS", &short("of short (dropped"), SETTLE_LIMIT).await?;

        for database in DATABASES {
            let is_short = database.starts_with("short");
            let has_warned =
                warns(&west, format!("UNDROP DATABASE demo.{database} AS {database}_copy")).await?;
            ensure!(has_warned == is_short, "the undrop of {database}");
            let copy = through(regions, West, &format!("{database}_copy")).session().await?;
            ensure!(copy.value("SELECT count(*) FROM t").await?.as_deref() == Some("1"));
            let has_warned = warns(&east, format!("PURGE DATABASE demo.{database}")).await?;
            ensure!(has_warned == is_short, "the purge of {database}");
        }
        until_none(regions, East, "SHOW STATUS", &[("code", "geo_copy_short")]).await?;

        east.rows("ALTER SERVER demo SET copy_rate = '1MB/s'").await?;
        east.run_operation("CREATE DATABASE demo.young", SETTLE_LIMIT).await?;
        let seeding = [("database", "young"), ("state", "seeding"), ("detail", "on n")];
        west.until_row("SHOW GEO", &seeding, SETTLE_LIMIT).await?;
        east.run_operation("DROP DATABASE demo.young", SETTLE_LIMIT).await?;
        west.until_row("SHOW DROPPED", &[("database", "young")], SETTLE_LIMIT).await?;
        let (_, refusal) = west.expect_error("UNDROP DATABASE demo.young AS young_copy").await?;
        ensure!(refusal.contains("before this copy was seeded"), "{refusal}");
        Ok(())
    });
}

#[test]
#[ignore = "make test-all"]
fn a_seed_keeps_to_the_copy_rate() {
    with_regions(ClusterOptions::default(), async |regions| {
        regions.admin(East).await?.rows("ALTER SERVER demo SET copy_rate = '1MB/s'").await?;
        let began = Instant::now();
        regions.copy_demo().await?;
        // The three databases of an empty instance have over 20 MB.
        ensure!(began.elapsed() > Duration::from_secs(15), "it took only {:?}", began.elapsed());
        Ok(())
    });
}
