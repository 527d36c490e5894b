//! Promise: a statement that leads to a switchover names the unlogged tables that it will empty.

use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::{AdminClient, ClusterOptions, DEMO_DATABASE, driver, with_cluster};

pub const CREATE: &str = "CREATE UNLOGGED TABLE carts AS SELECT 1 AS id";
pub const WARNING: &str = "a switchover of demo.app empties its unlogged tables: public.carts";

/// Returns the warnings about unlogged tables that the session has got since the last call.
pub fn warnings(admin: &AdminClient) -> Vec<String> {
    let notices = admin.session.take_notices();
    let about_tables = notices
        .iter()
        .filter(|notice| notice.severity() == "WARNING" && notice.message().contains("unlogged"));
    about_tables.map(|notice| notice.message().to_owned()).collect()
}

async fn expect_warning(admin: &AdminClient, statement: &str, is_expected: bool) -> anyhow::Result<()> {
    admin.session.take_notices();
    admin.rows_within(statement, HEAL_LIMIT).await?;
    let found = warnings(admin);
    ensure!(found == Vec::from_iter(is_expected.then_some(WARNING)), "{statement} has warned of {found:?}");
    Ok(())
}

#[test]
#[ignore = "make test-all"]
fn each_statement_names_the_tables_if_it_switches_over() {
    with_cluster(ClusterOptions { nodes: 4, ..ClusterOptions::default() }, async |cluster| {
        let admin = cluster.admin().await?;
        let healthy = async || cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await;
        let view = healthy().await?;
        let primary = &view.primary()?.node;
        let secondary = &view.secondaries().next().context("no secondary")?.node;
        expect_warning(&admin, &format!("CAN STOP NODE {primary}"), false).await?;
        cluster.nodes()[0].app().session().await?.run(CREATE).await?;
        let output =
            driver::quorate(cluster.nodes()[0].admin, &format!("can-stop {primary}"), HEAL_LIMIT).await?;
        ensure!(output.err.contains(WARNING), "{output:?}");

        for (statement, is_expected) in [
            ("EXPLAIN FAILOVER demo.app".to_owned(), true),
            ("ALTER CLUSTER SET work_mem = '5MB'".to_owned(), false),
            ("ALTER CLUSTER SET balance = 'automatic'".to_owned(), true),
            ("ALTER CLUSTER RESET balance".to_owned(), false),
            ("REBALANCE DRY RUN".to_owned(), false),
            (format!("DRAIN NODE {secondary} EMPTY DRY RUN"), false),
            (format!("DRAIN NODE {primary} EMPTY DRY RUN"), true),
            (format!("DRAIN NODE {primary} FOR RESTART"), true),
            (format!("UNDRAIN NODE {primary}"), true),
            ("WAIT REBALANCE".to_owned(), false),
        ] {
            expect_warning(&admin, &statement, is_expected).await?;
        }
        healthy().await?;
        expect_warning(&admin, "SLEEP DATABASE demo.app", false).await?;
        expect_warning(&admin, &format!("CAN STOP NODE {primary}"), false).await?;
        expect_warning(&admin, &format!("DRAIN NODE {primary} EMPTY DRY RUN"), true).await?;
        expect_warning(&admin, "WAKE DATABASE demo.app", false).await?;

        for (statement, parameter) in [
            ("ALTER DATABASE demo.app SET logical = 'on'", "wal_level"),
            ("ALTER SERVER demo SET max_connections = 150", "max_connections"),
        ] {
            healthy().await?;
            expect_warning(&admin, statement, true).await?;
            admin
                .until_row("SHOW PARAMETERS", &[("parameter", parameter), ("state", "applied")], HEAL_LIMIT)
                .await?;
        }
        let primary = healthy().await?.primary()?.node.clone();
        expect_warning(&admin, &format!("REBUILD REPLICA demo.app ON {primary}"), true).await?;
        cluster.wait_failover(DEMO_DATABASE, &primary, HEAL_LIMIT).await?;
        admin.until_row("SHOW STATUS", &[("severity", "ok")], HEAL_LIMIT).await?;
        admin.run_operation("DROP DATABASE demo.app", HEAL_LIMIT).await?;
        admin.rows_within("UNDROP DATABASE demo.app", HEAL_LIMIT).await?;
        let found = warnings(&admin);
        ensure!(
            found == ["demo.app is back without the rows of its unlogged tables: public.carts"],
            "{found:?}"
        );
        let primary = healthy().await?.primary()?.node.clone();
        expect_warning(&admin, &format!("REMOVE NODE {primary} NOWAIT"), true).await
    });
}
