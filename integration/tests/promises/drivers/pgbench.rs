//! pgbench in all its modes, and with a connection for every transaction.

use super::Event;
use anyhow::{Context, ensure};
use quorate_integration::sql::TestSession;
use quorate_integration::{Endpoint, binaries, driver, pgbench};
use std::time::{Duration, Instant};
use tokio::process::Command;

const SECONDS: u64 = 12;
const LIMIT: Duration = Duration::from_secs(SECONDS + 45);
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
    let runs = async {
        let output = futures::future::try_join_all(RUNS.map(|args| run(&url, args))).await;
        (output, began.elapsed())
    };
    let happened = async { (happening.await, began.elapsed()) };
    let ((output, ran), (happened, took)) = tokio::join!(runs, happened);
    happened?;
    ensure!(took < ran, "it was over after {ran:?}, and {event:?} took {took:?}");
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

async fn run(url: &str, args: &[&str]) -> anyhow::Result<String> {
    let mut command = Command::new(binaries::postgres("pgbench")?);
    driver::without_defaults(&mut command);
    // Retry 40001, as an application would.
    command.args(["-n", "--max-tries=3", "-T", &SECONDS.to_string(), "-R", RATE]);
    // One thread per client: connecting blocks a thread, and its other clients could not finish their
    // transactions.
    command.args(["-c", &CLIENTS.to_string(), "-j", &CLIENTS.to_string()]);
    command.args(args).arg(url);
    let output = driver::run(command, "", LIMIT).await?;
    ensure!(output.success, "pgbench {args:?}: {}{}", output.out, output.err);
    Ok(output.out)
}
