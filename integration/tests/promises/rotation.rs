//! Promise: the cluster key, the CA and the admin password are replaced while clients work, and the former ones then
//! open nothing. A rotation ends without its client and its first leader.

use anyhow::ensure;
use quorate_integration::backups;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::joined::{JoinedCluster, machine_of, with_empty_machines};
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::operations::{self, OPERATION_LIMIT};
use quorate_integration::{
    AdminClient, ClusterOptions, DEMO_DATABASE, Endpoint, Ledger, binaries, driver, size, wait, with_cluster,
};
use rustix::process::Signal;
use std::collections::BTreeSet;

/// Nobody has its secret half.
const RECOVERY_KEY: &str = "age1jdsuqcxef065wpv9u32glnfm5wvcn7qwuvwt8zaps8w6f8r5d32sf5cmnm";
const FILES: [&str; 5] = ["cluster.key", "tls/ca.pem", "tls/ca.key", "tls/node.pem", "tls/node.key"];
/// Each statement with a file that it replaces, and a failpoint at which that file has both secrets.
const INTERRUPTIONS: [(&str, &str, &str); 3] = [
    ("ROTATE CA", "tls/ca.pem", "job::after_replace_ca_key"),
    ("ROTATE CLUSTER KEY", "cluster.key", "job::after_use_secret"),
    ("ROTATE CA", "tls/ca.pem", "job::before_refuse_former_secret"),
];

#[test]
fn secrets_are_replaced_under_load_and_the_former_ones_are_refused() {
    with_empty_machines(async |cluster| {
        cluster.failpoints = true;
        cluster.found("").await?;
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

        for (order, file, point) in INTERRUPTIONS.into_iter().take(size::pick(1, INTERRUPTIONS.len())) {
            finish_without_client_and_leader(cluster, order, file, point).await?;
        }
        let admin = cluster.admin(1).await?;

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

async fn finish_without_client_and_leader(
    cluster: &mut JoinedCluster,
    order: &str,
    file: &str,
    point: &str,
) -> anyhow::Result<()> {
    let paths = [1, 2, 3, 4].map(|machine| cluster.home(machine).join(file));
    let contents = || paths.iter().map(std::fs::read_to_string).collect::<Result<BTreeSet<_>, _>>();
    let former = std::fs::read_to_string(&paths[0])?;
    let nodes = [1, 2, 3, 4].map(|machine| cluster.node(machine));
    let (leader, job) = operations::interrupt_job(&nodes, order, point, point).await?;
    let victim = machine_of(&leader.name)?;
    cluster.ended(victim).await?;
    let admin = cluster.admin(victim % 4 + 1).await?;
    let waiting = [("key", point), ("state", "running"), ("error", leader.name.as_str())];
    admin.until_row("SHOW OPERATIONS", &waiting, HEAL_LIMIT).await?;
    if order == "ROTATE CA" {
        let (code, refusal) = admin.expect_error(order).await?;
        ensure!(code == "55006", "a second rotation: {refusal}");
    }
    let midway = std::fs::read_to_string(cluster.home(victim).join(file))?;
    ensure!(midway != former && midway.contains(former.trim()), "{file} does not have both secrets");

    cluster.start(victim).await?;
    admin.wait_operation(&job, OPERATION_LIMIT).await?;
    let replaced = contents()?;
    let is_only_the_new =
        |content: &String| !content.contains(former.trim()) && midway.contains(content.trim());
    ensure!(replaced.len() == 1 && replaced.iter().all(is_only_the_new), "{file} after {point}");
    admin.rows(&format!("{order} KEY '{point}'")).await?;
    ensure!(contents()? == replaced, "the same key has begun another rotation");
    cluster.healthy(&[1, 2, 3, 4]).await.map(drop)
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

#[test]
#[ignore = "make test-all"]
fn rotations_and_a_restore_work_beside_the_previous_release() {
    let Some(previous) = binaries::previous_release().unwrap() else { return };
    with_cluster(
        ClusterOptions { nodes: 3, first: Some(previous), ..ClusterOptions::default() },
        async |cluster| {
            let store = cluster.directory().join("archive");
            std::fs::create_dir(&store)?;
            let admin = AdminClient::open([cluster.node("n1")?]).await?;
            let prepared =
                admin.rows_within("ROTATE CA PREPARE", HEAL_LIMIT).await?[0].text("certificate")?;
            cluster.use_binary(binaries::quorate()?);
            cluster.stop_node("n1").await?;
            cluster.start_node("n1").await?;
            cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;

            let admin = AdminClient::open([cluster.node("n1")?]).await?;
            let (_, refusal) = admin.expect_error("ROTATE CA KEY 'k'").await?;
            ensure!(refusal.contains("on every node"), "{refusal}");
            ensure!(admin.rows_within("ROTATE CA", HEAL_LIMIT).await?[0].text("certificate")? == prepared);
            admin.rows_within("ROTATE CLUSTER KEY", HEAL_LIMIT).await?;
            ensure!(!format!("{:?}", admin.rows("CHECK CLUSTER").await?).contains("has begun and not ended"));

            let app = cluster.node("n1")?.app();
            admin.rows(&format!("ALTER CLUSTER SET archive = '{}'", store.display())).await?;
            backups::wait_state(&admin, DEMO_DATABASE, "ok").await?;
            app.session().await?.run("CREATE TABLE kept AS SELECT 7 AS number").await?;
            let point = backups::as_of(std::time::SystemTime::now());
            admin.rows_within(&format!("SHOW RESTORE POINTS {DEMO_DATABASE}"), HEAL_LIMIT).await?;
            admin.run_operation(&format!("DROP DATABASE {DEMO_DATABASE}"), OPERATION_LIMIT).await?;
            let restore = format!("RESTORE SERVER demo FROM ARCHIVE '{}' {point}", store.display());
            ensure!(admin.rows_within(&restore, OPERATION_LIMIT).await?[0].text("outcome")? == "restored");
            ensure!(app.session().await?.value("TABLE kept").await?.as_deref() == Some("7"));
            Ok(())
        },
    );
}
