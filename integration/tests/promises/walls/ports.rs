//! The admin and HTTP ports are shared among their parties, and follow the cluster's rules for addresses and metrics.

use super::strangers::{Approach, BALANCER, STRANGER};
use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::sql::expect_sqlstate;
use quorate_integration::{AdminClient, Cluster, Endpoint, driver};
use std::net::Ipv4Addr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const ADMIN_SESSIONS: usize = 64;
const HTTP_CONNECTIONS: usize = 128;
const LOCAL: Approach = Approach::From(Ipv4Addr::LOCALHOST);
const SCRAPER: Approach = Approach::From(Ipv4Addr::new(127, 0, 0, 3));

/// Returns the status and the body.
async fn get(mut stream: TcpStream, path: &str) -> anyhow::Result<(u16, String)> {
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes()).await?;
    let mut answer = String::new();
    timeout(HEAL_LIMIT, stream.read_to_string(&mut answer)).await??;
    let (head, body) = answer.split_once("\r\n\r\n").context("the connection was closed")?;
    Ok((head.split(' ').nth(1).context("a status")?.parse()?, body.to_owned()))
}

pub async fn are_shared(cluster: &Cluster) -> anyhow::Result<()> {
    let node = cluster.node("n1")?;
    let unfinished = LOCAL.open(node.http).await?;
    let mut silent = Vec::new();
    for _ in 0..=HTTP_CONNECTIONS {
        silent.push(Approach::From(STRANGER).open(node.http).await?);
    }
    ensure!(timeout(HEAL_LIMIT, silent[0].read_u8()).await?.is_err());
    ensure!(get(unfinished, "/livez").await.context("a health check in a crowd")?.0 == 200);

    let admin = AdminClient::open([node]).await?;
    admin.rows("CREATE OPERATOR greedy ROLE viewer PASSWORD 'hidden'").await?;
    admin.rows("CREATE OPERATOR modest ROLE operator PASSWORD 'hidden'").await?;
    let login = |name| Endpoint::new(node.admin, name, "hidden", "quorate");
    let mut held = Vec::new();
    for _ in 0..ADMIN_SESSIONS {
        held.push(login("greedy").session().await?);
    }
    let modest = login("modest").session().await?;
    ensure!(held[0].wait_end(HEAL_LIMIT).await?.code.as_deref() == Some("53300"));
    expect_sqlstate(login("greedy").connect().await, "53300", "more than its share")?;

    let elsewhere = AdminClient::open([cluster.node("n3")?]).await?;
    elsewhere.rows("DROP OPERATOR greedy").await?;
    modest.run("ALTER OPERATOR modest PASSWORD 'another'").await?;
    for session in held[1..].iter().chain([&modest]) {
        let end = session.wait_end(HEAL_LIMIT).await?;
        ensure!(end.code.as_deref() == Some("28000"), "{end:?}");
    }
    Ok(())
}

/// n1 must trust [`BALANCER`], and take remote clients without TLS.
pub async fn follow_their_rules(cluster: &Cluster) -> anyhow::Result<()> {
    let node = cluster.node("n1")?;
    let admin = AdminClient::open([node]).await?;
    let port = AdminClient::endpoint(node.admin);
    let stranger = Approach::From(STRANGER);
    stranger.log_in(&port).await?;
    admin.rows(&format!("ALTER CLUSTER SET admin_allow = '127.0.0.1, {BALANCER}, 192.0.2.1'")).await?;
    admin.rows(&format!("ALTER CLUSTER SET http_allow = '127.0.0.1, {BALANCER}, 127.0.0.3'")).await?;
    for allowed in [LOCAL, Approach::Balanced([192, 0, 2, 1])] {
        allowed.log_in(&port).await?;
    }
    for other in [stranger, Approach::Balanced([192, 0, 2, 2])] {
        expect_sqlstate(other.log_in(&port).await, "28000", "an address that is not listed")?;
    }
    let paths = ["/livez", "/metrics", "/metrics/postgres", "/console/login", "/api/v1/show-nodes"];
    for (from, statuses) in [
        (LOCAL, [200, 200, 200, 200, 401]),
        (SCRAPER, [200, 200, 200, 403, 403]),
        (stranger, [200, 403, 403, 403, 403]),
        (Approach::From(BALANCER), [200, 403, 403, 403, 403]),
    ] {
        for (path, expected) in paths.into_iter().zip(statuses) {
            let (status, body) = get(from.open(node.http).await?, path).await?;
            ensure!(status == expected, "{path}, of {statuses:?}: {status} {body}");
        }
    }
    ensure!(get(stranger.open(node.http).await?, "/healthz").await?.1.is_empty());

    let token = admin.rows("CREATE API TOKEN scraper ROLE viewer").await?[0].text("token")?;
    let bearer = format!("Authorization: Bearer {token}");
    admin.rows("ALTER CLUSTER SET metrics_auth = 'token'").await?;
    for request in ["GET /metrics", "GET /metrics/postgres"] {
        ensure!(driver::http(node.http, request, &[], "").await?.status == 401);
        ensure!(driver::http(node.http, request, &[&bearer], "").await?.status == 200);
    }
    admin.rows("DROP API TOKEN scraper").await?;
    ensure!(driver::http(node.http, "GET /metrics", &[&bearer], "").await?.status == 401);

    admin.rows("ALTER CLUSTER SET (admin_allow = '192.0.2.1', http_allow = '192.0.2.1')").await?;
    expect_sqlstate(LOCAL.log_in(&port).await, "28000", "loopback that is not listed")?;
    let reset = "ALTER CLUSTER RESET (admin_allow, http_allow, metrics_auth)";
    for arguments in [["health", "--live"], ["admin", reset]] {
        let mut command = tokio::process::Command::new(quorate_integration::binaries::quorate()?);
        command.args(arguments).arg("--config").arg(&node.config);
        let output = driver::run(command, "", HEAL_LIMIT).await?;
        ensure!(output.success, "{output:?}");
    }
    Ok(stranger.log_in(&port).await?)
}
