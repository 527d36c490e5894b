//! An S3 server that others have written, over HTTPS and with a CA of its own.

use anyhow::ensure;
use quorate_integration::backups::{self, ARCHIVE_LIMIT, as_of, restore};
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::{ClusterOptions, DEMO_DATABASE, binaries, driver, ports, wait, with_cluster};
use std::path::Path;
use std::process::Stdio;
use std::time::SystemTime;
use tokio::process::{Child, Command};

const LOGIN: [&str; 2] = ["the-id", "the-secret"];

#[test]
#[ignore = "make test-all"]
fn minio_holds_an_archive_through_a_restart() {
    let Some(program) = binaries::minio() else {
        return eprintln!("left out: scripts/setup --minio needs micromamba");
    };
    let home = tempfile::tempdir().unwrap();
    let (home, port) = (home.path(), ports::free_one().unwrap());
    let environment = vec![("SSL_CERT_FILE", home.join("ca.pem").display().to_string())];
    with_cluster(ClusterOptions { nodes: 3, environment, ..ClusterOptions::default() }, async |cluster| {
        make_files(home).await?;
        let mut server = start(&program, home, port)?;
        let (admin, app) = (cluster.admin().await?, cluster.nodes()[0].app());
        let set = |host| {
            let credentials = home.join("credentials");
            format!(
                "ALTER CLUSTER SET archive = 's3://bucket/eu?endpoint=https://{host}:{port}&credentials={}'",
                credentials.display()
            )
        };
        wait::until("MinIO serves", ARCHIVE_LIMIT, async || {
            Ok(admin.rows_within(&set("localhost"), ARCHIVE_LIMIT).await)
        })
        .await?;
        let (_, refusal) = admin.expect_error(&set("127.0.0.1")).await?;
        ensure!(refusal.contains("not valid for name"), "{refusal}");
        backups::wait_state(&admin, DEMO_DATABASE, "ok").await?;

        // A backlog of more than one round.
        server.kill().await?;
        let session = app.session().await?;
        session.run("CREATE TABLE wide AS SELECT repeat('x', 1000) FROM generate_series(1, 90000)").await?;
        let time = SystemTime::now();
        session.run("TRUNCATE wide").await?;
        backups::wait_state(&admin, DEMO_DATABASE, "failing").await?;
        let _server = start(&program, home, port)?;
        backups::wait_state(&admin, DEMO_DATABASE, "ok").await?;
        restore(&admin, &format!("{DEMO_DATABASE} TO demo.copy {}", as_of(time))).await?;
        let count = app.with_database("copy").session().await?.value("SELECT count(*) FROM wide").await?;
        ensure!(count.as_deref() == Some("90000"), "{count:?}");
        for statement in ["BACKUP DATABASE", "VERIFY BACKUP"] {
            admin.rows_within(&format!("{statement} {DEMO_DATABASE}"), ARCHIVE_LIMIT).await?;
        }

        let folder = home
            .join("data/bucket/eu/databases")
            .join(backups::row(&admin, DEMO_DATABASE).await?.text("folder")?);
        ensure!(!backups::objects(&folder).is_empty());
        admin.run_operation(&format!("DROP DATABASE {DEMO_DATABASE} PURGE"), OPERATION_LIMIT).await?;
        wait::until_true("the purge has emptied the folder", ARCHIVE_LIMIT, || {
            backups::objects(&folder).is_empty()
        })
        .await
    });
}

async fn make_files(home: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(home.join("data/bucket"))?;
    let [id, secret] = LOGIN;
    std::fs::write(
        home.join("credentials"),
        format!("AWS_ACCESS_KEY_ID={id}\nAWS_SECRET_ACCESS_KEY={secret}\n"),
    )?;
    for files in [
        "-keyout ca.key -out ca.pem -subj /CN=store-ca",
        "-keyout private.key -out public.crt -subj /CN=store -CA ca.pem -CAkey ca.key \
         -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE",
    ] {
        let mut openssl = Command::new("openssl");
        openssl.args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes".split(' '));
        openssl.args(files.split_whitespace()).current_dir(home);
        let output = driver::run(openssl, "", ARCHIVE_LIMIT).await?;
        ensure!(output.success, "{}", output.err);
    }
    Ok(())
}

fn start(program: &Path, home: &Path, port: u16) -> anyhow::Result<Child> {
    let mut command = Command::new(program);
    command
        .args(["server", "data", "--certs-dir", ".", "--address", &format!("127.0.0.1:{port}")])
        .current_dir(home);
    command.envs(["MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"].into_iter().zip(LOGIN));
    // It must ask no other host, and open no other port.
    command.envs([("MINIO_UPDATE", "off"), ("MINIO_BROWSER", "off")]).env("HOME", home);
    Ok(command.stdout(Stdio::null()).kill_on_drop(true).spawn()?)
}
