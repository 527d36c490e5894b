//! Every credential is listed at every node, and a granted login ends together with its sessions.

use anyhow::{Context, ensure};
use quorate_integration::admin::AdminRow;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::driver::http;
use quorate_integration::sql::{TestSession, expect_sqlstate};
use quorate_integration::{AdminClient, Cluster, DEMO_DATABASE, Endpoint, wait};
use serde_json::{Value, json};

const GRANT: &str = "GRANT LOGIN ON SERVER demo REASON 'ticket 1'";

async fn listed(admin: &AdminClient, kind: &str) -> anyhow::Result<Vec<AdminRow>> {
    let mut rows = admin.rows("SHOW CREDENTIALS").await?;
    rows.retain(|row| row.text("kind").is_ok_and(|found| found.starts_with(kind)));
    Ok(rows)
}

async fn grant(admin: &AdminClient, port: u16) -> anyhow::Result<Endpoint> {
    let rows = admin.rows(GRANT).await?;
    Ok(Endpoint::new(port, &rows[0].text("user")?, &rows[0].text("password")?, DEMO_DATABASE))
}

async fn has_ended(login: &Endpoint, session: &TestSession) -> anyhow::Result<()> {
    let refusal = login.connect().await.err().context("the granted login still works")?;
    ensure!(refusal.code().is_some_and(|code| code.code().starts_with("28")), "{refusal:?}");
    let end = session.wait_end(HEAL_LIMIT).await?;
    ensure!(end.code.as_deref() == Some("57P01"), "{end:?}");
    Ok(())
}

pub async fn are_listed_and_revoked(cluster: &Cluster) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let node = cluster.node(&view.primary()?.node)?;
    let here = AdminClient::open([node]).await?;
    let elsewhere = AdminClient::open(&cluster.others(&node.name)).await?;
    here.rows("CREATE OPERATOR gina ROLE admin PASSWORD 'weak'").await?;
    let gina_at = |port| Endpoint::new(port, "gina", "weak", "quorate");
    let gina = AdminClient { session: gina_at(node.admin).session().await? };

    let login = grant(&gina, node.client).await?;
    let session = login.session().await?;
    elsewhere.rows(&format!("REVOKE LOGIN '{}'", login.user)).await?;
    has_ended(&login, &session).await.context("REVOKE LOGIN")?;
    ensure!(here.session.notices().iter().any(|notice| notice.message().contains("easy to guess")));

    let login = grant(&gina, node.client).await?;
    let session = login.session().await?;
    let rows = gina.rows(&format!("GRANT SUPERUSER ON {DEMO_DATABASE} REASON 'ticket 1'")).await?;
    let url: tokio_postgres::Config = rows[0].text("url")?.parse()?;
    let password = std::str::from_utf8(url.get_password().context("a password")?)?;
    let superuser = Endpoint::new(node.client, "quorate", password, DEMO_DATABASE);
    let emergency = superuser.session().await?;
    let grants = listed(&elsewhere, "granted").await?;
    ensure!(grants.len() == 2, "{grants:?}");
    for row in grants {
        ensure!(row.text("owner")? == "gina" && row.text("reason")? == "ticket 1", "{row:?}");
        let name = row.text("name")?;
        elsewhere
            .until_row("SHOW SESSIONS", &[("granted_login", &name), ("granted_to", "gina")], HEAL_LIMIT)
            .await?;
    }
    elsewhere.rows("DROP OPERATOR gina").await?;
    for node in cluster.nodes() {
        expect_sqlstate(gina_at(node.admin).connect().await, "28P01", "a dropped operator")?;
    }
    has_ended(&login, &session).await.context("DROP OPERATOR")?;
    has_ended(&superuser, &emergency).await.context("a superuser session")?;

    let token = here.rows("CREATE API TOKEN granter ROLE admin").await?[0].text("token")?;
    let header = format!("Authorization: Bearer {token}");
    let answer =
        http(node.http, "POST /api/v1/execute", &[&header], &json!({ "statement": GRANT }).to_string())
            .await?;
    let body: Value = serde_json::from_str(&answer.body)?;
    let cell = |column: &str| body["rows"][0][column].as_str().with_context(|| format!("{answer:?}"));
    let login = Endpoint::new(node.client, cell("user")?, cell("password")?, DEMO_DATABASE);
    let session = login.session().await?;
    here.rows("CREATE TOKEN; CREATE REGION west").await?;
    for kind in ["built-in admin", "region key", "cluster key", "ca"] {
        ensure!(listed(&elsewhere, kind).await?.len() == 1, "{kind}");
    }
    for kind in ["api token", "join token", "region token"] {
        let rows = listed(&elsewhere, kind).await?;
        elsewhere.rows(&rows.first().context(kind)?.text("revoke")?).await?;
        ensure!(listed(&here, kind).await?.len() == rows.len() - 1, "{kind}");
    }
    has_ended(&login, &session).await.context("DROP API TOKEN")?;
    ensure!(listed(&elsewhere, "granted").await?.is_empty());
    Ok(())
}

pub async fn a_grant_ends_with_a_restart_of_its_node(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let elsewhere = AdminClient::open([cluster.node("n2")?]).await?;
    AdminClient::open([cluster.node("n1")?]).await?.rows(GRANT).await?;
    cluster.stop_node("n1").await?;
    ensure!(listed(&elsewhere, "granted").await?.len() == 1);
    cluster.start_node("n1").await?;
    wait::until("the grant is forgotten", HEAL_LIMIT, async || {
        let rows = listed(&elsewhere, "granted").await?;
        Ok(if rows.is_empty() { Ok(()) } else { Err(rows) })
    })
    .await
}
