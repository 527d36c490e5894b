//! Promise: the cluster key, the CA and the admin password are replaced while clients work, and the former ones then
//! open nothing.

use anyhow::ensure;
use quorate_integration::backups;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::joined::{JoinedCluster, with_joined};
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::{AdminClient, DEMO_DATABASE, Endpoint, Ledger, driver, wait};
use rustix::process::Signal;
use std::collections::BTreeSet;

/// Nobody has its secret half.
const RECOVERY_KEY: &str = "age1jdsuqcxef065wpv9u32glnfm5wvcn7qwuvwt8zaps8w6f8r5d32sf5cmnm";
const FILES: [&str; 5] = ["cluster.key", "tls/ca.pem", "tls/ca.key", "tls/node.pem", "tls/node.key"];

#[test]
fn secrets_are_replaced_under_load_and_the_former_ones_are_refused() {
    with_joined("", async |cluster| {
        let (admin, store) = (cluster.admin(1).await?, cluster.directory().join("archive"));
        std::fs::create_dir(&store)?;
        admin.rows(&format!("ALTER CLUSTER SET archive_recovery_key = '{RECOVERY_KEY}'")).await?;
        admin.rows(&format!("ALTER CLUSTER SET archive = '{}'", store.display())).await?;
        backups::wait_state(&admin, DEMO_DATABASE, "ok").await?;
        let entry = [cluster.node(2).app()];
        let ledger = Ledger::begin(LedgerPlan::over(&entry, 2)).await?;
        let (before, former) = (cluster.healthy(&[1]).await?, read(cluster, 3)?);

        admin.rows_within("ROTATE CLUSTER KEY", HEAL_LIMIT).await?;
        replace_ca(cluster, &admin).await?;
        ledger.progress(20, HEAL_LIMIT).await?;
        ensure!(cluster.healthy(&[1]).await?.row.epoch == before.row.epoch, "the database was reconfigured");
        let now = [read(cluster, 1)?, read(cluster, 2)?, read(cluster, 3)?];
        for (at, file) in FILES.iter().enumerate() {
            let contents = BTreeSet::from_iter(now.iter().map(|files| &files[at]));
            ensure!(contents.len() == if file.contains("node") { 3 } else { 1 }, "{file}");
            ensure!(
                contents.iter().all(|content| !content.contains(former[at].trim())),
                "{file} has its former content"
            );
        }

        // Its disk, as it was stolen.
        cluster.end(&[3], Signal::TERM).await?;
        let (_, refusal) = admin.expect_error("ROTATE CLUSTER KEY").await?;
        ensure!(
            refusal.contains("nothing was changed") && refusal.contains("m3") && read(cluster, 1)? == now[0],
            "{refusal}"
        );
        write(
            cluster,
            3,
            &[&former[0], &(now[2][1].clone() + &former[1]), &former[2], &former[3], &former[4]],
        )?;
        cluster.launch(3, cluster.command(3, &["node"])?)?;
        wait::until("the former secrets are refused", HEAL_LIMIT, async || {
            let (_, metrics) = driver::http_get(cluster.node(1).http, "/metrics").await?;
            let logs = std::fs::read_dir(cluster.directory())?.flatten().map(|file| file.path());
            let log = String::from_iter(
                logs.filter(|file| file.to_string_lossy().contains("/m1-")).flat_map(std::fs::read_to_string),
            );
            let refused = [metrics.contains("reason=\"tag\""), log.contains("invalid peer certificate")];
            Ok(if refused == [true; 2] { Ok(()) } else { Err(refused) })
        })
        .await?;
        cluster.end(&[3], Signal::KILL).await?;
        write(cluster, 3, &now[2].each_ref())?;
        cluster.start(3).await?;
        cluster.token = admin.rows("CREATE TOKEN").await?[0].text("token")?;
        cluster.add(4).await?;
        ledger.end(&entry[0]).await?.verify()?;

        // WAL from before and after, under the archive's two keys, and read by nodes that never had the former cluster key.
        let count = "SELECT count(*) FROM ledger";
        backups::restore(&cluster.admin(4).await?, &format!("{DEMO_DATABASE} TO demo.copy")).await?;
        let restored = entry[0].with_database("copy").session().await?.value(count).await?;
        ensure!(restored == entry[0].session().await?.value(count).await?, "{restored:?}");
        ensure!(
            backups::objects(&store.join("keys"))
                .iter()
                .any(|file| file.to_string_lossy().contains("/000002-"))
        );
        replace_password(cluster, &admin).await
    });
}

fn read(cluster: &JoinedCluster, machine: u16) -> anyhow::Result<[String; 5]> {
    let all = FILES.map(|file| std::fs::read_to_string(cluster.home(machine).join(file)));
    Ok(all.into_iter().collect::<Result<Vec<_>, _>>()?.try_into().unwrap())
}

fn write(cluster: &JoinedCluster, machine: u16, contents: &[&String; 5]) -> std::io::Result<()> {
    FILES
        .iter()
        .zip(contents)
        .try_for_each(|(file, content)| std::fs::write(cluster.home(machine).join(file), content))
}

async fn replace_ca(cluster: &JoinedCluster, admin: &AdminClient) -> anyhow::Result<()> {
    let former = std::fs::read_to_string(cluster.home(1).join("tls/ca.pem"))?;
    let new = admin.rows_within("ROTATE CA PREPARE", HEAL_LIMIT).await?[0].text("certificate")?;
    let verifies = async |trusted: &str| {
        let file = cluster.directory().join("trusted.pem");
        std::fs::write(&file, trusted)?;
        let login =
            format!("host=localhost port={} user=demo password=demo dbname=app", cluster.node(2).client);
        let url = format!("{login} sslmode=verify-full sslrootcert={}", file.display());
        anyhow::Ok(driver::psql(&url, "SELECT 1", HEAL_LIMIT).await?.success)
    };
    ensure!(verifies(&(former.clone() + &new)).await? && !verifies(&new).await?);
    let is_told = async || {
        anyhow::Ok(format!("{:?}", admin.rows("CHECK CLUSTER").await?).contains("has begun and not ended"))
    };
    ensure!(is_told().await?);
    let (_, refusal) = cluster.admin(2).await?.expect_error("ROTATE CA").await?;
    ensure!(refusal.contains("m1 has prepared"), "{refusal}");
    ensure!(admin.rows_within("ROTATE CA", HEAL_LIMIT).await?[0].text("certificate")? == new);
    wait::until("clients see the new CA's certificate", HEAL_LIMIT, async || {
        Ok(verifies(&new).await?.then_some(()).ok_or(()))
    })
    .await?;
    ensure!(verifies(&(former.clone() + &new)).await? && !verifies(&former).await?);
    ensure!(!cluster.home(1).join("tls/ca.next").exists() && !is_told().await?);
    ensure!(admin.rows("SHOW TOKENS").await?.is_empty());
    Ok(())
}

async fn replace_password(cluster: &JoinedCluster, admin: &AdminClient) -> anyhow::Result<()> {
    let logs_in = async |machine, password: &str| {
        let port = Endpoint::new(cluster.node(machine).admin, "admin", password, "quorate");
        wait::until(&format!("n{machine} takes {password}"), HEAL_LIMIT, async || Ok(port.connect().await))
            .await
    };
    admin.rows_within("ALTER OPERATOR admin PASSWORD 'second'", HEAL_LIMIT).await?;
    for machine in 1..=4 {
        logs_in(machine, "second").await?;
        ensure!(AdminClient::endpoint(cluster.node(machine).admin).connect().await.is_err());
    }
    ensure!(admin.rows("SHOW NODES").await.is_err(), "a session with the former password goes on");

    std::fs::write(cluster.home(2).join("admin.password"), "by hand\r\n")?;
    let session = logs_in(2, "by hand").await?;
    wait::until("the doctor tells that passwords differ", HEAL_LIMIT, async || {
        let found = format!("{:?}", session.rows("CHECK CLUSTER").await?);
        Ok(if found.contains("ALTER OPERATOR admin PASSWORD") { Ok(()) } else { Err(found) })
    })
    .await
}
