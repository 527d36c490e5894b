//! Runs pg_dump and a parallel pg_restore, each during a switchover or failover. A switchover fails pg_dump
//! only if it outlasts the drain. pg_restore changes settings and is never idle, so its sessions may end with
//! 57P01 (see docs/connect.md). A failed program's first error must give the reason, and a second run must
//! succeed.

use super::{Event, entry, happen};
use anyhow::ensure;
use quorate_integration::driver::ProgramOutput;
use quorate_integration::sql::TestSession;
use quorate_integration::{Cluster, ClusterOptions, Endpoint, binaries, driver, wait, with_cluster};
use std::ffi::OsStr;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::process::Command;

const TABLES: usize = 24;
const ROWS: usize = 4_000;
const LIMIT: Duration = Duration::from_secs(60);
/// Limit for a program to start its first COPY.
const WORK_LIMIT: Duration = Duration::from_secs(20);
/// Texts that report a lost transaction, statement or session. If PostgreSQL's own error came first, they are
/// in its DETAIL.
const LOSS_MESSAGES: [&str; 4] = [
    "the transaction was lost with its server",
    "the session's server is gone",
    "The session held",
    "The session also held",
];

#[test]
#[ignore = "make test-all"]
fn a_dump_is_restored_over_a_switchover_and_a_postmaster() {
    with_cluster(ClusterOptions::default(), async |cluster| {
        let entry = entry(cluster).await?;
        let observer = entry.session().await?;
        make(&observer).await?;
        let before = digest(&observer).await?;
        let directory = tempfile::tempdir()?;
        for event in [Event::Switchovers, Event::LostPostmaster] {
            let file = directory.path().join(format!("{event:?}"));
            let begin = || dump(&entry, &file);
            let output = during(cluster, &observer, event, "pg_dump", begin).await?;
            if !output.success {
                ensure!(dump(&entry, &file).await?.success, "pg_dump, again");
            }
            observer.run("DROP SCHEMA shop CASCADE").await?;
            let begin = || restore(&entry, &file);
            let output = during(cluster, &observer, event, "pg_restore", begin).await?;
            if !output.success {
                let again = restore(&entry, &file).await?;
                ensure!(again.success, "pg_restore, again: {}", again.err);
            }
            let after = digest(&observer).await?;
            for (before, after) in before.iter().zip(&after) {
                ensure!(after == before, "{event:?}: {before:?} was dumped, and {after:?} restored");
            }
        }
        Ok(())
    });
}

/// Runs a program and causes the event at its first COPY.
async fn during<F: Future<Output = anyhow::Result<ProgramOutput>>>(
    cluster: &Cluster,
    observer: &TestSession,
    event: Event,
    name: &str,
    begin: impl Fn() -> F,
) -> anyhow::Result<ProgramOutput> {
    let began = Instant::now();
    let working = async { (begin().await, began.elapsed()) };
    let happening = async {
        wait::until(&format!("{name} copies a table"), WORK_LIMIT, async || {
            let copies = format!(
                "SELECT count(*) FROM pg_stat_activity WHERE application_name = '{name}' AND query LIKE 'COPY %'"
            );
            let rows = observer.rows(&copies).await?;
            Ok(if rows == [[Some("0".to_owned())]] { Err("none") } else { Ok(()) })
        })
        .await?;
        happen(cluster, event).await.map(|at| at.duration_since(began))
    };
    let ((output, took), happened) = tokio::join!(working, happening);
    let (before, output) = (happened?, output?);
    eprintln!("{event:?}, {name}: {} after {took:?}", if output.success { "done" } else { "failed" });
    ensure!(took > before, "{name} was done after {took:?}, and it happened after {before:?}");
    let why = LOSS_MESSAGES.iter().any(|told| first_error(&output.err).contains(told));
    ensure!(output.success || why, "{name}: {}", output.err);
    Ok(output)
}

/// The first error with its details, which for a COPY hold the server's message.
fn first_error(output: &str) -> &str {
    let Some(at) = output.find(" error: ") else { return "" };
    let rest = &output[at + 1..];
    &rest[..rest.find(" error: ").unwrap_or(rest.len())]
}

async fn make(observer: &TestSession) -> anyhow::Result<()> {
    observer.run("CREATE SCHEMA shop").await?;
    for table in 0..TABLES {
        let name = format!("shop.t{table}");
        observer.run(&format!("CREATE TABLE {name} (id int PRIMARY KEY, word text, at timestamptz)")).await?;
        let rows = format!("SELECT i, md5(i::text), to_timestamp(i) FROM generate_series(1, {ROWS}) i");
        observer.run(&format!("INSERT INTO {name} {rows}")).await?;
        observer.run(&format!("CREATE INDEX ON {name} (word)")).await?;
    }
    Ok(())
}

/// Checksums of all rows and index definitions.
async fn digest(observer: &TestSession) -> anyhow::Result<Vec<Vec<Option<String>>>> {
    let table =
        |t| format!("SELECT '{t}', count(*), md5(string_agg(r::text, ',' ORDER BY id)) FROM shop.t{t} r");
    let mut queries: Vec<String> = (0..TABLES).map(table).collect();
    queries.push(
        "SELECT 'indexes', count(*), md5(string_agg(indexdef, ',' ORDER BY indexname)) \
         FROM pg_indexes WHERE schemaname = 'shop'"
            .to_owned(),
    );
    Ok(observer.rows(&(queries.join(" UNION ALL ") + " ORDER BY 1")).await?)
}

async fn dump(entry: &Endpoint, file: &Path) -> anyhow::Result<ProgramOutput> {
    program(
        "pg_dump",
        [OsStr::new("-Fc"), "-n".as_ref(), "shop".as_ref(), "-f".as_ref(), file.as_ref()],
        entry,
    )
    .await
}

async fn restore(entry: &Endpoint, file: &Path) -> anyhow::Result<ProgramOutput> {
    let args = ["-j", "4", "--clean", "--if-exists"].map(OsStr::new);
    program("pg_restore", args.into_iter().chain([file.as_ref()]), entry).await
}

async fn program<'a>(
    name: &str,
    args: impl IntoIterator<Item = &'a OsStr>,
    entry: &Endpoint,
) -> anyhow::Result<ProgramOutput> {
    let mut command = Command::new(binaries::postgres(name)?);
    driver::without_defaults(&mut command);
    command.args(args).arg("-d").arg(entry.url());
    driver::run(command, "", LIMIT).await
}
