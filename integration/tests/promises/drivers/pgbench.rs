//! pgbench in all its modes, and with a connection for every transaction.

use super::{DRIVER_LIMIT, Event, TURNS};
use anyhow::{Context, bail, ensure};
use quorate_integration::sql::TestSession;
use quorate_integration::{Endpoint, binaries, driver, pgbench, process};
use rustix::process::Signal;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

const SHORTEST_RUN: Duration = Duration::from_secs(12);
const STOP_LIMIT: Duration = Duration::from_secs(45);
const CLIENTS: u32 = 2;
/// Transactions per second; low, because all drivers run at once.
const RATE: &str = "20";
const RUNS: [&[&str]; 4] =
    [&["-M", "simple"], &["-M", "extended"], &["-M", "prepared"], &["-M", "simple", "-C"]];

pub async fn prepare(entry: &Endpoint) -> anyhow::Result<()> {
    pgbench::fill(&entry.url(), 1).await
}

/// Runs all modes at once during an event, and checks that exactly the reported transactions committed.
pub async fn during(
    entry: &Endpoint,
    observer: &TestSession,
    event: Event,
    happening: impl Future<Output = anyhow::Result<Instant>>,
) -> anyhow::Result<()> {
    let url = entry.url();
    let began = Instant::now();
    let stop = CancellationToken::new();
    let runs = futures::future::try_join_all(RUNS.map(|args| run(&url, args, &stop)));
    let happened = async {
        let happened = happening.await;
        tokio::time::sleep(SHORTEST_RUN.saturating_sub(began.elapsed()).max(TURNS)).await;
        stop.cancel();
        happened
    };
    let (output, happened) = tokio::join!(runs, happened);
    happened?;
    let mut written = 0;
    for (args, output) in RUNS.iter().zip(output?) {
        let count = |name: &str| -> anyhow::Result<u64> {
            let found = output
                .lines()
                .find_map(|line| line.strip_prefix(name)?.trim().split([' ', '/']).next()?.parse().ok());
            found.with_context(|| format!("pgbench {args:?} says no {name}\n{output}"))
        };
        let done = count("number of transactions actually processed:")?;
        let (failed, retried) =
            (count("number of failed transactions:")?, count("number of transactions retried:")?);
        eprintln!("{event:?}, pgbench {args:?}: {done} transactions, {retried} of them tried again");
        ensure!(done > 0 && failed == 0, "pgbench {args:?}: {output}");
        let most = if event == Event::Switchovers { 0 } else { CLIENTS };
        ensure!(retried <= u64::from(most), "pgbench {args:?}: {output}");
        written += done;
    }
    let sums = "SELECT count(*), sum(delta) = (SELECT sum(abalance) FROM pgbench_accounts) \
        AND sum(delta) = (SELECT sum(bbalance) FROM pgbench_branches) \
        AND sum(delta) = (SELECT sum(tbalance) FROM pgbench_tellers) FROM pgbench_history";
    let found = observer.rows(sums).await?;
    ensure!(
        found == [[Some(written.to_string()), Some("t".to_owned())].to_vec()],
        "of {written} transactions there is {found:?}"
    );
    Ok(())
}

async fn run(url: &str, args: &[&str], stop: &CancellationToken) -> anyhow::Result<String> {
    let mut command = Command::new(binaries::postgres("pgbench")?);
    driver::without_defaults(&mut command);
    // Retry 40001, as an application would.
    command.args(["-n", "--max-tries=3", "-T", &DRIVER_LIMIT.as_secs().to_string(), "-R", RATE]);
    // One thread per client: connecting blocks a thread, and its other clients could not finish their
    // transactions.
    command.args(["-c", &CLIENTS.to_string(), "-j", &CLIENTS.to_string()]);
    command.args(args).arg(url);
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let pid = child.id().context("pgbench has no pid")?;
    let mut ended = std::pin::pin!(child.wait_with_output());
    tokio::select! {
        output = &mut ended => bail!("pgbench {args:?} ended early: {output:?}"),
        () = stop.cancelled() => {}
    }
    // The timer of `-T` sends this signal too: pgbench finishes its transactions and prints its report.
    process::signal(pid, Signal::ALARM)?;
    let output = tokio::time::timeout(STOP_LIMIT, ended).await.context("pgbench did not stop")??;
    ensure!(output.status.success(), "pgbench {args:?}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}
