//! Two clusters pair by one token, which works once.

use anyhow::{Context, ensure};
use quorate_integration::admin::AdminRow;
use quorate_integration::{AdminClient, Cluster, ClusterOptions, wait, with_cluster};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(60);

async fn invite(admin: &AdminClient, name: &str) -> anyhow::Result<String> {
    admin.rows(&format!("CREATE REGION {name}")).await?.first().context("no row")?.text("token")
}

async fn until(admin: &AdminClient, what: &str, holds: impl Fn(&[AdminRow]) -> bool) -> anyhow::Result<()> {
    wait::until(what, LIMIT, async || {
        let rows = admin.rows("SHOW REGIONS").await?;
        Ok(if holds(&rows) { Ok(()) } else { Err(rows) })
    })
    .await
}

async fn until_state(admin: &AdminClient, region: &str, state: &str) -> anyhow::Result<()> {
    let is = |row: &AdminRow, column, value: &str| row.text(column).is_ok_and(|found| found == value);
    until(admin, &format!("{region} is {state}"), |rows| {
        rows.iter().any(|row| is(row, "region", region) && is(row, "state", state))
    })
    .await
}

async fn refused(admin: &AdminClient, name: &str, token: &str, why: &str) -> anyhow::Result<()> {
    let (_, message) = admin.expect_error(&format!("CREATE REGION {name} TOKEN '{token}'")).await?;
    ensure!(message.contains(why), "{message}");
    Ok(())
}

#[test]
fn two_clusters_pair_by_a_token_and_follow_each_others_nodes() {
    let options = || ClusterOptions { nodes: 3, ..ClusterOptions::default() };
    with_cluster(options(), async |east_cluster| {
        let mut west_cluster = Cluster::start(options()).await?;
        let (east, west) =
            (east_cluster.admin().await?, AdminClient::open([west_cluster.node("n3")?]).await?);
        let (replaced, token) = (invite(&east, "west").await?, invite(&east, "west").await?);
        until_state(&east, "west", "invited").await?;
        let of_a_node = east.rows("CREATE TOKEN").await?[0].text("token")?;
        refused(&east, "west", &token, "this cluster's own").await?;
        refused(&west, "east", &replaced, "replaced").await?;
        refused(&west, "east", &of_a_node, "not a whole token").await?;
        refused(&west, "east", &of_a_node.replacen("q1.", "qr1.", 1), "no node of the other cluster answers")
            .await?;
        until_state(&west, "east", "incomplete").await?;

        west.rows(&format!("CREATE REGION east TOKEN '{token}'")).await?;
        until_state(&east, "west", "connected").await?;
        until_state(&west, "east", "connected").await?;
        ensure!(west.rows("SHOW REGIONS").await?[0].text("calls_us")? == "west");
        let secret = token.rsplit('.').next().context("no secret")?;
        let events = format!("{:?}", [east.rows("SHOW EVENTS").await?, west.rows("SHOW EVENTS").await?]);
        ensure!(events.contains("CREATE REGION east") && !events.contains(secret), "{events}");

        super::keys::the_former_key_opens_nothing(&west_cluster, east_cluster).await.context("a new key")?;

        west_cluster.join_node("n4", "d4").await?;
        let port = format!(":{}", west_cluster.node("n4")?.peer);
        until(&east, "the new node is known", |rows| {
            rows[0].text("addresses").is_ok_and(|all| all.contains(&port))
        })
        .await?;
        west_cluster.stop_node("n1").await?;
        until_state(&east, "west", "connected").await?;

        // The invitation keeps the key.
        invite(&east, "north").await?;
        east.rows("DROP REGION west").await?;
        until_state(&west, "east", "refused").await?;
        west.rows("DROP REGION east").await?;
        refused(&west, "east", &token, "replaced or dropped").await?;
        west_cluster.stop().await
    });
}
