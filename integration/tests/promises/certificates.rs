//! Promise: node certificates renew themselves, also after they have expired, and clients can verify the server by a
//! certificate of the operator's. Neither takes a restart.

use crate::membership::refused;
use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::joined::{JoinedCluster, with_joined};
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::{Ledger, driver, size, wait};
use rustix::process::Signal;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};
use tokio::process::Command;

const SETTINGS: &str = "tls.node_lifetime_s=12";

#[test]
fn certificates_are_renewed_and_reloaded() {
    with_joined(SETTINGS, async |cluster| {
        // It is no voter, so it needs the others to sign.
        cluster.add(4).await?;
        let entry = [cluster.node(1).app()];
        let ledger = Ledger::begin(LedgerPlan::over(&entry, 2)).await?;
        let replicas = replica_ids(cluster).await?;
        cluster.end(&[3, 4], Signal::TERM).await?;
        outlive_certificates(cluster, &[1, 2, 3, 4]).await?;
        ledger.progress(20, HEAL_LIMIT).await?;

        let own = cluster.home(4);
        issue(&own, "first").await?;
        cluster.configure(4, |file| {
            let tls = file["tls"].as_table_mut().unwrap();
            tls.insert("certificate".into(), own.join("db.pem").display().to_string().into());
            tls.insert("key".into(), own.join("db.key").display().to_string().into());
        })?;
        // These need new connections to the two that have kept running.
        cluster.start(3).await?;
        cluster.start(4).await?;
        ensure!(replica_ids(cluster).await? == replicas, "a replica was rebuilt");
        ensure!(!own.join("tls/ca.key").exists(), "a node that does not vote holds the authority's key");
        verified_clients(cluster).await?;
        ledger.end(&entry[0]).await?.verify()?;
        if !size::is_full() {
            return Ok(());
        }

        cluster.end(&[1, 2, 3, 4], Signal::TERM).await?;
        outlive_certificates(cluster, &[1, 2, 3, 4]).await?;
        for machine in 1..=4 {
            cluster.launch(machine, cluster.command(machine, &["node"])?)?;
        }
        cluster.wait_serving(4).await?;
        ensure!(replica_ids(cluster).await? == replicas, "a replica was rebuilt");
        Ok(())
    });
}

async fn replica_ids(cluster: &JoinedCluster) -> anyhow::Result<Vec<String>> {
    let mut ids: Vec<_> = cluster.healthy(&[1]).await?.replicas.into_iter().map(|row| row.replica).collect();
    ids.sort();
    Ok(ids)
}

/// Waits until the certificates that these machines have now are all expired.
async fn outlive_certificates(cluster: &JoinedCluster, machines: &[u16]) -> anyhow::Result<()> {
    for machine in machines {
        let tls = cluster.home(*machine).join("tls");
        std::fs::copy(tls.join("node.pem"), tls.join("former.pem"))?;
    }
    for machine in machines {
        wait::until("a certificate has expired", HEAL_LIMIT, async || {
            let mut check = Command::new("openssl");
            check.args(["verify", "-CAfile", "ca.pem", "-attime"]);
            // A certificate is still valid in its last second.
            check
                .arg((SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() - 1).to_string())
                .arg("former.pem");
            check.current_dir(cluster.home(*machine).join("tls"));
            let output = driver::run(check, "", HEAL_LIMIT).await?;
            tokio::time::sleep(10 * wait::POLL).await;
            Ok(if format!("{}{}", output.out, output.err).contains("has expired") {
                Ok(())
            } else {
                Err(output)
            })
        })
        .await?;
    }
    Ok(())
}

/// Replaces `db.pem` and `db.key` by a self-signed pair, and keeps a copy of the certificate under this name.
async fn issue(directory: &Path, name: &str) -> anyhow::Result<()> {
    let mut command = Command::new("openssl");
    command.args(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout db.key -out db.pem".split(' '),
    );
    command
        .args(["-subj", &format!("/CN={name}"), "-addext", "subjectAltName=DNS:db.example.org,DNS:localhost"])
        .current_dir(directory);
    let output = driver::run(command, "", HEAL_LIMIT).await?;
    ensure!(output.success, "{}", output.err);
    Ok(std::fs::copy(directory.join("db.pem"), directory.join(name)).map(drop)?)
}

async fn verified_clients(cluster: &JoinedCluster) -> anyhow::Result<()> {
    let (node, home) = (cluster.node(4), cluster.home(4));
    let log_in = async |login: &str, host: &str, authority: &str| {
        let trust = format!("sslmode=verify-full sslrootcert={}", home.join(authority).display());
        driver::psql(&format!("{login} host={host} hostaddr=127.0.0.1 {trust}"), "SELECT 1", HEAL_LIMIT).await
    };
    let client = format!("port={} user=demo password=demo dbname=app", node.client);
    let admin = format!("port={} user=admin password=admin dbname=quorate", node.admin);
    for login in [&client, &admin] {
        let output = log_in(login, "db.example.org", "first").await?;
        ensure!(output.success, "{}", output.err);
    }
    ensure!(log_in(&client, "other.example.org", "first").await?.err.contains("does not match host name"));
    issue(&home, "second").await?;
    for login in [&client, &admin] {
        let accepted = wait::until("the new certificate", HEAL_LIMIT, async || {
            let output = log_in(login, "db.example.org", "second").await?;
            Ok(if output.success { Ok(()) } else { Err(output) })
        });
        accepted.await.with_context(|| login.clone())?;
    }
    // Without a new key, the former pair stays, and the node says so.
    std::fs::copy(home.join("first"), home.join("db.pem"))?;
    wait::until("a warning", HEAL_LIMIT, async || {
        let health = cluster.run(4, &["health"]).await?;
        Ok(if health.err.contains("not the key of the first certificate") { Ok(()) } else { Err(health) })
    })
    .await?;
    let url = format!("postgresql://admin:admin@localhost:{}", node.admin);
    let ask = async |url: &str, authority: &str| {
        cluster.run(4, &["nodes", "--url", url, "--ca-file", &home.join(authority).to_string_lossy()]).await
    };
    let output = ask(&url, "second").await?;
    ensure!(output.success, "{}", output.err);
    refused(ask(&url, "first").await?, 4, "invalid peer certificate")?;
    refused(ask(&url.replace("localhost", "127.0.0.1"), "second").await?, 4, "not valid for name")?;
    // A node does not start with an unusable pair.
    std::fs::copy(home.join("second"), home.join("db.pem"))?;
    // Without one of the operator's, the node's own has its advertised name.
    let plain = format!("port={} user=demo password=demo dbname=app", cluster.node(2).client);
    let output = log_in(&plain, "localhost", "tls/ca.pem").await?;
    ensure!(output.success, "{}", output.err);
    Ok(())
}
