//! The console's pages, without a browser.

use super::visitor::{VIEWS, Visitor};
use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::driver::http;
use quorate_integration::held_initdb::HeldInitdb;
use quorate_integration::{Cluster, ClusterOptions, nemesis, wait, with_cluster};
use std::time::Duration;

pub async fn healthy(cluster: &Cluster) -> anyhow::Result<()> {
    let (admin, visitor) = (cluster.admin().await?, Visitor::log_in(cluster, "admin", "admin").await?);
    visitor.until("", "The cluster is healthy").await?;
    for view in VIEWS {
        let page =
            visitor.page(&format!("{view}?q=%22%3E%3Cscript%3Ealert")).await? + &visitor.page(view).await?;
        ensure!(
            page.contains("demo") && !page.contains("<script>alert") && !page.contains("No majority"),
            "{page}"
        );
    }
    visitor.until("/events", "&lt;script&gt;alert(1)").await?;
    visitor.send("GET /console/databases/demo.%3Cb%3E", "", 404).await?;
    for action in [
        "switchover?target=demo.app",
        "drain?target=n2",
        "undrain?target=n2",
        "rebalance",
        "restore?target=demo.app",
    ] {
        visitor.page(&format!("/actions/{action}")).await?;
    }

    visitor.until("/actions/restore?target=demo.app&time=2+seconds+ago", "name=\"time\" value=\"20").await?;
    visitor.until("/actions/drain?target=n2&goal=empty", "is not drained, and nothing was changed").await?;

    let page = visitor.page("/databases/demo.app/replicas").await?;
    let earliest = page
        .split_once("Restorable from</dt><dd>")
        .and_then(|(_, rest)| rest.get(..19))
        .context("a range")?;
    let restore =
        format!("/actions/restore?target=demo.app&copy=demo.early&time={}", earliest.replace(' ', "+"));
    visitor.until(&restore, "It takes about").await?;
    visitor.until(&restore, "TO demo.early AS OF").await?;
    visitor.until("/actions/restore?target=demo.app&time=soon", "id=\"run\" disabled").await?;
    ensure!(visitor.send("GET /console/nodes/n1", "", 404).await?.body.contains("No such page"));

    const SWITCHOVER: &str = "POST /console/actions/switchover";
    let forged =
        http(visitor.port, SWITCHOVER, &[&visitor.cookie, "Sec-Fetch-Site: same-site"], "target=demo.app")
            .await?;
    ensure!(forged.status == 403 && forged.body.contains("other origins"), "{forged:?}");
    let viewer = Visitor::create(cluster, "watcher", "viewer", "").await?;
    ensure!(viewer.send(SWITCHOVER, "target=demo.app", 403).await?.body.contains("takes the role operator"));
    for _ in 0..2 {
        visitor.send(SWITCHOVER, "target=demo.app&key=twice", 200).await?;
    }
    visitor.until("/events", "data-step=\"promote\"").await?;
    visitor.until("/jobs", "<td>switchover</td>").await?;
    visitor.until("/databases/demo.app", "The primary moved from").await?;
    ensure!(
        admin
            .rows("SHOW OPERATIONS")
            .await?
            .iter()
            .filter(|row| row.text("kind").is_ok_and(|kind| kind == "switchover"))
            .count()
            == 1
    );

    admin.rows("ALTER DATABASE demo.app SET sessions = 1").await?;
    let app = cluster.nodes()[0].app();
    let _only = wait::until("a session", HEAL_LIMIT, async || Ok(app.session().await)).await?;
    wait::until("throttling in words", HEAL_LIMIT, async || {
        let _ = app.session().await;
        visitor
            .page("/tenants/demo")
            .await
            .map(|page| if page.contains("its limit is 1 sessions") { Ok(()) } else { Err(page) })
    })
    .await?;
    admin.rows("ALTER DATABASE demo.app RESET sessions").await?;

    admin.rows("ALTER OPERATOR watcher PASSWORD 'q'").await?;
    visitor.send("POST /console/logout", "", 303).await?;
    for ended in [visitor, viewer] {
        wait::until("the session's end", HEAL_LIMIT, async || Ok(ended.send("GET /console", "", 303).await))
            .await?;
    }
    Ok(())
}

pub async fn without_majority(cluster: &Cluster) -> anyhow::Result<()> {
    let has_work = |row: &quorate_integration::admin::AdminRow| {
        row.text("transactions_per_s").is_ok_and(|rate| rate != "0")
    };
    let (admin, session) = (cluster.admin().await?, cluster.nodes()[0].app().session().await?);
    wait::until("transactions in the history", HEAL_LIMIT, async || {
        session.run("SELECT 1").await?;
        admin
            .rows("SHOW HISTORY demo.app")
            .await
            .map(|rows| if rows.iter().any(has_work) { Ok(()) } else { Err(rows) })
    })
    .await?;
    let visitor = Visitor::log_in(cluster, "admin", "admin").await?;
    nemesis::kill_nodes(cluster, &["n3".to_owned()])?;
    for (view, state) in [
        ("", "demo.app</a></th><td>"),
        ("/databases", "demo.app</a></th><td>"),
        ("/databases/demo.app", "<h1>demo.app "),
        ("/tenants/demo", "demo.app</a> "),
    ] {
        visitor.until(view, &format!("{state}<span class=\"badge degraded\">degraded<")).await?;
    }
    nemesis::kill_nodes(cluster, &["n2".to_owned()])?;
    visitor.until("", "The cluster has no majority").await?;
    for page in futures::future::try_join_all(VIEWS.map(|view| visitor.page(view))).await? {
        ensure!(page.contains("was last confirmed") && page.contains("demo"), "{page}");
    }
    Ok(())
}

/// Their `initdb` never ends, which is the cheapest way to have so many, and gives each a problem and an operation.
#[test]
#[ignore = "make test-all"]
fn a_thousand_databases_come_in_pages() {
    let initdb = HeldInitdb::new().unwrap();
    let pg_bin = Some(initdb.pg_bin());
    let limit = Some(Duration::from_secs(600));
    with_cluster(ClusterOptions { nodes: 1, pg_bin, limit, ..ClusterOptions::default() }, async |cluster| {
        let visitor = Visitor::log_in(cluster, "admin", "admin").await?;
        initdb.hold()?;
        // One session is too slow: after two minutes the daemon starts each `initdb` again, which saturates two cores.
        const SESSIONS: usize = 16;
        let create = async |first: usize| {
            let admin = cluster.admin().await?;
            for number in (first..1_000).step_by(SESSIONS) {
                admin.rows(&format!("CREATE DATABASE demo.d{number}")).await?;
            }
            anyhow::Ok(())
        };
        futures::future::try_join_all((1..=SESSIONS).map(create)).await?;
        for view in VIEWS {
            let (began, bytes) = (std::time::Instant::now(), visitor.page(view).await?.len());
            eprintln!("/console{view}: {bytes} bytes in {:?}", began.elapsed());
            ensure!(bytes < 100_000);
        }
        ensure!(visitor.page("/databases?page=20").await?.contains("951 to 1000 of 1000"));
        ensure!(visitor.page("/databases?q=D999").await?.matches("href=\"/console/databases/").count() == 1);
        Ok(())
    });
}
