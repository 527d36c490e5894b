//! Setup and teardown of a cluster test.

use crate::cluster::{Cluster, ClusterOptions};
use crate::{binaries, scratch};
use anyhow::Context;
use futures::FutureExt;
use parking_lot::Mutex;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

/// Limit for a test's body, excluding the start and stop of its cluster.
pub const BODY_LIMIT: Duration = Duration::from_secs(240);

/// The error of a [program](run_program) that a signal has ended.
pub const INTERRUPTION: &str = "interrupted";

/// Runs `work` on the calling thread. Clusters must be started there: their processes die with the starting thread.
pub fn block_on(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    // Two clusters on a small machine miss each other's deadlines.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _turn = binaries::is_plain_cargo_test().then(|| ONE_AT_A_TIME.lock());
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?.block_on(work)
}

/// Runs a program's `work`. Ctrl-C and SIGTERM drop it, which ends its servers and removes their directories.
pub fn run_program(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    block_on(async {
        let (mut interrupt, mut terminate) =
            (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        tokio::select! {
            biased;
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            outcome = work => return outcome,
        }
        anyhow::bail!(INTERRUPTION)
    })
}

/// Runs `body` against a new cluster and then stops it. On failure, prints the cause and the end of each log.
///
/// # Panics
/// When the body fails, takes longer than [`BODY_LIMIT`], a daemon panics, or the cluster leaves a process behind.
pub fn with_cluster(options: ClusterOptions, body: impl AsyncFnOnce(&mut Cluster) -> anyhow::Result<()>) {
    let outcome = block_on(async {
        let started = Instant::now();
        let limit = options.limit.unwrap_or(BODY_LIMIT);
        let parent = if options.disks { Path::new(scratch::ON_DISK) } else { scratch::for_tests() };
        let mut cluster = Cluster::start_in(parent, options).await.context("starting the cluster")?;
        eprintln!(
            "cluster ready after {:.1} s in {}",
            started.elapsed().as_secs_f64(),
            cluster.directory().display()
        );
        let started = Instant::now();
        let steps = tokio::time::timeout(limit, body(&mut cluster));
        match AssertUnwindSafe(steps).catch_unwind().await {
            Ok(Ok(Ok(()))) => {
                eprintln!("steps took {:.1} s", started.elapsed().as_secs_f64());
                let started = Instant::now();
                let stopped = cluster.stop().await.context("stopping the cluster");
                eprintln!("the stop took {:.1} s", started.elapsed().as_secs_f64());
                stopped
            }
            Ok(Ok(Err(error))) => {
                cluster.show_logs();
                Err(error)
            }
            Ok(Err(_)) => {
                cluster.show_logs();
                Err(anyhow::anyhow!("the steps did not end within {limit:?}"))
            }
            Err(panic) => {
                cluster.show_logs();
                drop(cluster);
                resume_unwind(panic)
            }
        }
    });
    if let Err(error) = outcome {
        // The causes, without the stacks that `{:?}` would add.
        panic!("{error:#}");
    }
}
