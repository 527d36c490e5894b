//! Backups and restores of a large database. Both sides compress with zstd and encrypt, into a directory.

use anyhow::Context;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::plain_postgres::{PlainCluster, as_account, run};
use quorate_integration::{Cluster, Endpoint, backups, binaries, copies, wait};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const LONG: Duration = Duration::from_secs(1_800);
/// Each side's time is the median of so many restores.
const RESTORES: usize = 3;
/// All rows of a random hundredth of the pages.
const CHANGE: &str =
    "UPDATE big SET number = -number WHERE ctid = ANY (ARRAY(SELECT ctid FROM big TABLESAMPLE SYSTEM (1)))";

pub struct Measured {
    bytes: f64,
    backup_s: f64,
    restore_s: f64,
    writable_s: f64,
    first_bytes: f64,
    second_bytes: f64,
}

pub fn table(ours: &Measured, peer: &Measured) -> String {
    let row = |name: &str, aim: &str, value: fn(&Measured) -> f64| {
        let (ours, peer) = (value(ours), value(peer));
        format!("| {name} | {ours:.1} | {peer:.1} | {:.2} | {aim} |\n", ours / peer)
    };
    [
        format!(
            "| {:.0} MB | Quorate | pgBackRest | Ratio | Aim |\n|---|---|---|---|---|\n",
            ours.bytes / 1e6
        ),
        row("Backup, MB/s", "200", |m| m.bytes / 1e6 / m.backup_s),
        row("Its size, MB", "", |m| m.first_bytes / 1e6),
        row("Second backup after 1 % of change, % of the first", "20", |m| {
            100.0 * m.second_bytes / m.first_bytes
        }),
        row("Restore until one copy answers, MB/s", "300", |m| m.bytes / 1e6 / m.restore_s),
        row("Restore until it takes writes (three copies; one), s", "15", |m| m.writable_s),
    ]
    .concat()
}

/// Half of each row is hexadecimal digits, so that it compresses about as real data does. Returns the database's size.
async fn fill(port: &Endpoint, megabytes: u64) -> anyhow::Result<f64> {
    let session = port.session().await?;
    session.run("CREATE TABLE big (number bigint, words text)").await?;
    for tenth in 1..=10 {
        let rows = megabytes * 415;
        let words = "encode(sha512(int8send(i)), 'hex') || repeat('some words ', 6)";
        let from = tenth * rows;
        session.run(&format!("INSERT INTO big SELECT i, {words} FROM generate_series({from}::bigint, {from} + {rows} - 1) i")).await?;
        eprintln!("filling: {tenth}0 %");
    }
    session.run("VACUUM (FREEZE, ANALYZE) big").await?;
    Ok(session.value("SELECT pg_database_size(current_database())").await?.context("a size")?.parse()?)
}

fn size_of(folder: &Path, is_counted: impl Fn(&Path) -> bool) -> f64 {
    let files = backups::objects(folder).into_iter().filter(|file| is_counted(file));
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len() as f64).sum()
}

/// The seconds that `work` takes, after the writes of what came before.
async fn timed(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<f64> {
    rustix::fs::sync();
    let began = Instant::now();
    work.await?;
    Ok(began.elapsed().as_secs_f64())
}

fn median(mut seconds: Vec<f64>) -> f64 {
    seconds.sort_by(f64::total_cmp);
    seconds[seconds.len() / 2]
}

pub async fn of_quorate(cluster: &Cluster, megabytes: u64) -> anyhow::Result<Measured> {
    let (admin, port) = (cluster.admin().await?, cluster.nodes()[0].app().with_database("big"));
    admin.rows("ALTER SERVER demo SET archive = 'none'").await?;
    admin.run_operation("CREATE DATABASE demo.big", LONG).await?;
    let bytes = fill(&port, megabytes).await?;
    let settle = async || {
        let view = cluster.wait_healthy("demo.big", 3, HEAL_LIMIT).await?;
        copies::execute(view.primary()?, "big", "CHECKPOINT").await?;
        let end = copies::query(view.primary()?, "big", "SELECT pg_current_wal_lsn()::text").await?;
        for replica in view.secondaries() {
            let has_replayed = format!("SELECT (pg_last_wal_replay_lsn() >= '{end}')::text");
            wait::until("replay", LONG, async || {
                Ok((copies::query(replica, "big", &has_replayed).await? == "true").then_some(()).ok_or(&end))
            })
            .await?;
            copies::execute(replica, "big", "CHECKPOINT").await?;
        }
        anyhow::Ok(())
    };
    settle().await?;
    let store = cluster.demo_dir().join("archive");
    let backup_s = timed(async {
        admin.rows(&format!("ALTER DATABASE demo.big SET archive = '{}'", store.display())).await?;
        backups::wait_state(&admin, "demo.big", "ok").await.map(drop)
    });
    let backup_s = backup_s.await?;
    let folder = store.join("databases").join(backups::row(&admin, "demo.big").await?.text("folder")?);
    let bases = || {
        size_of(&folder, |file| {
            file.parent().is_some_and(|part| part.ends_with("pack") || part.ends_with("base"))
        })
    };
    let first_bytes = bases();
    rustix::fs::sync();
    let restore_s = admin.rows_within("VERIFY BACKUP demo.big", LONG).await?[0]
        .number("restore_s")?
        .context("its time")?;
    let mut writable = Vec::new();
    for _ in 0..RESTORES {
        let restore = timed(async {
            admin.run_operation("RESTORE DATABASE demo.big TO demo.copy", LONG).await?;
            port.with_database("copy").session().await?.run("INSERT INTO big VALUES (0, '')").await
        });
        writable.push(restore.await?);
        admin.run_operation("DROP DATABASE demo.copy PURGE", LONG).await?;
    }
    eprintln!("restores by Quorate: {writable:.1?} s");
    let writable_s = median(writable);
    port.session().await?.run(CHANGE).await?;
    settle().await?;
    admin.rows_within("BACKUP DATABASE demo.big", LONG).await?;
    Ok(Measured { bytes, backup_s, restore_s, writable_s, first_bytes, second_bytes: bases() - first_bytes })
}

pub async fn of_pgbackrest(megabytes: u64) -> anyhow::Result<Measured> {
    let settings =
        [("archive_mode", "on"), ("max_wal_size", "1GB")].map(|(name, value)| (name.into(), value.into()));
    let (plain, program) = (PlainCluster::alone(&settings)?, binaries::system("pgbackrest")?);
    let (home, config) = (plain.sockets().display(), plain.sockets().join("pgbackrest.conf"));
    let processes = std::thread::available_parallelism()?;
    let text = format!(
        "[global]\nrepo1-path={home}/repo\nlock-path={home}/lock\nspool-path={home}/spool\nlog-level-file=off\n\
         repo1-cipher-type=aes-256-cbc\nrepo1-cipher-pass=benchmark\nrepo1-bundle=y\ncompress-type=zst\ncompress-level=1\n\
         process-max={processes}\nstart-fast=y\n\
         [s]\npg1-path={home}/p\npg1-port={}\npg1-socket-path={home}\npg1-user=quorate\n",
        plain.port
    );
    std::fs::write(&config, text)?;
    let options = [format!("--config={}", config.display()), "--stanza=s".to_owned()];
    let pgbackrest = |words: &[&str]| run(as_account(&program).args(&options).args(words)).map(drop);
    let archive_by = |command: &str| {
        plain.sql("postgres", &format!("ALTER SYSTEM SET archive_command = '{command}'"))?;
        plain.sql("postgres", "SELECT pg_reload_conf()")
    };
    archive_by("true")?;
    let bytes = fill(&plain.endpoint(), megabytes).await?;
    plain.sql("postgres", "CHECKPOINT")?;
    pgbackrest(&["stanza-create"])?;
    archive_by(&format!("{} {} archive-push %p", program.display(), options.join(" ")))?;
    let backup_s = timed(async { pgbackrest(&["backup", "--type=full"]) }).await?;
    let bases = || size_of(&plain.sockets().join("repo/backup"), |_| true);
    let first_bytes = bases();
    plain.endpoint().session().await?.run(CHANGE).await?;
    let full = std::fs::read_link(plain.sockets().join("repo/backup/s/latest"))?;
    pgbackrest(&["backup", "--type=incr"])?;
    let second_bytes = bases() - first_bytes;

    let mut answering = Vec::new();
    let mut writable = Vec::new();
    for _ in 0..RESTORES {
        run(as_account(&binaries::postgres("pg_ctl")?).args(["stop", "-D"]).arg(plain.data("p")))?;
        run(Command::new("rm").arg("-r").arg(plain.data("p")))?;
        let restore = timed(async {
            let set = format!("--set={}", full.display());
            // Each restored instance would archive a timeline that the next one follows.
            pgbackrest(&[
                "restore",
                &set,
                "--type=immediate",
                "--target-action=promote",
                "--archive-mode=off",
            ])?;
            plain.start_instance("p")
        });
        let restore_s = restore.await?;
        let began = Instant::now();
        wait::until("a write", LONG, async || Ok(plain.sql("app", "INSERT INTO big VALUES (0, '')"))).await?;
        answering.push(restore_s);
        writable.push(restore_s + began.elapsed().as_secs_f64());
    }
    eprintln!("restores by pgBackRest: {writable:.1?} s");
    let restore_s = median(answering);
    let writable_s = median(writable);
    Ok(Measured { bytes, backup_s, restore_s, writable_s, first_bytes, second_bytes })
}
