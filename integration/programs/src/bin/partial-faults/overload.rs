//! Saturates the processors and the disk that all nodes share. No primary may move.

use super::{Section, table};
use anyhow::{Context, ensure};
use quorate_integration::partial_faults::{NamespaceCluster, WatchTimes};
use quorate_integration::{DEMO_DATABASE, harness, scratch};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

const SPINNERS_PER_CORE: usize = 4;
const WRITERS: usize = 4;
/// A writer flushes after each write of this size.
const WRITE_BYTES: usize = 16 << 20;
const SATURATED_PERCENT: u64 = 95;

#[derive(Default)]
struct Counters {
    is_over: AtomicBool,
    has_failed: AtomicBool,
    bytes: AtomicU64,
}

/// The threads run until this is dropped.
struct Load(Arc<Counters>);

impl Load {
    fn begin(directory: &Path, spinners: usize) -> anyhow::Result<Load> {
        let load = Load(Arc::default());
        for _ in 0..spinners {
            let counters = load.0.clone();
            std::thread::spawn(move || {
                while !counters.is_over.load(Ordering::Relaxed) {
                    std::hint::black_box(0);
                }
            });
        }
        for _ in 0..WRITERS {
            let counters = load.0.clone();
            let file = tempfile::tempfile_in(directory)?;
            let block = vec![0x5a_u8; WRITE_BYTES];
            std::thread::spawn(move || {
                while !counters.is_over.load(Ordering::Relaxed) {
                    if file.write_all_at(&block, 0).and_then(|()| file.sync_all()).is_err() {
                        counters.has_failed.store(true, Ordering::Relaxed);
                        break;
                    }
                    counters.bytes.fetch_add(WRITE_BYTES as u64, Ordering::Relaxed);
                }
            });
        }
        Ok(load)
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

pub(super) fn run(time: Duration, logs: &Path) -> anyhow::Result<Section> {
    let mut section = None;
    harness::run_program(async {
        let mut cluster = NamespaceCluster::prepare(Path::new(scratch::ON_DISK), None)?;
        let measured = measure(&mut cluster, time).await;
        cluster.copy_logs(&logs.join("overload"))?;
        section = Some(measured?);
        Ok(())
    })?;
    section.context("nothing was measured")
}

async fn measure(cluster: &mut NamespaceCluster, time: Duration) -> anyhow::Result<Section> {
    cluster.start().await?;
    cluster.roles().await?;
    let (ledger, meter) = cluster.begin_clients().await?;
    let before = primary_and_term(cluster).await?;
    let spinners = SPINNERS_PER_CORE * std::thread::available_parallelism()?.get();
    eprintln!("saturating the machine for {time:?}");
    let load = Load::begin(cluster.nodes.directory(), spinners)?;
    let (idle_before, all_before) = processor_ticks()?;
    let outage =
        meter.watch(meter.now(), WatchTimes { least: time, limit: time, ..WatchTimes::DEFAULT }).await;
    let (idle, all) = processor_ticks()?;
    let busy = 100 - 100 * idle.saturating_sub(idle_before) / (all - all_before).max(1);
    let seconds = outage.watched.as_secs();
    let rate = load.0.bytes.load(Ordering::Relaxed) / 1_000_000 / seconds.max(1);
    let has_failed = load.0.has_failed.load(Ordering::Relaxed);
    drop(load);
    drop(meter);
    cluster.write_notes(&cluster.nodes.admin(1).await?, &format!("{outage:.2?}")).await?;
    ensure!(busy >= SATURATED_PERCENT, "the processors were only {busy} % busy");
    ensure!(!has_failed, "a writer of the load has failed");

    let after = primary_and_term(cluster).await?;
    let commits = cluster.verify(ledger, 1).await?;
    let verdict = if after == before {
        "The primary stayed on its node and in its term.".to_owned()
    } else {
        format!("**Failed**: the primary went from {before} to {after}.")
    };
    let text = format!(
        "For {seconds} s, {spinners} threads kept the processors {busy} % busy, and {WRITERS} more wrote and flushed \
         {rate} MB/s without a pause on the nodes' disk. {verdict} The longest time without a commit was {} for open \
         sessions and {} for new ones. All {commits} commits of the ledger were kept.",
        table::seconds(outage.open_sessions),
        table::seconds(outage.new_sessions),
    );
    println!("{text}");
    // With autogroups, each PostgreSQL process may get as large a share as all the spinners together.
    let autogroup = std::fs::read_to_string("/proc/sys/kernel/sched_autogroup_enabled");
    let autogroup = if autogroup.is_ok_and(|value| value.trim() == "1") { "on" } else { "off" };
    Ok(Section {
        text,
        conditions: format!("data in {}; scheduler autogroups {autogroup}", scratch::ON_DISK),
        failures: usize::from(after != before),
    })
}

/// The term also reveals a primary that has moved away and back.
async fn primary_and_term(cluster: &NamespaceCluster) -> anyhow::Result<String> {
    let (leader, primary) = cluster.roles().await?;
    let view = cluster.nodes.admin(leader).await?.database(DEMO_DATABASE).await?;
    let (term, _) = view.row.epoch.rsplit_once('.').context("the epoch has no term")?;
    Ok(format!("m{primary} in term {term}"))
}

/// Returns the idle ticks of all processors since the boot, and all their ticks.
fn processor_ticks() -> anyhow::Result<(u64, u64)> {
    let statistics = std::fs::read_to_string("/proc/stat")?;
    let fields = statistics.split_whitespace().skip(1).take(8);
    let ticks = fields.map(str::parse).collect::<Result<Vec<u64>, _>>()?;
    let idle = ticks.get(3..5).context("a malformed /proc/stat")?;
    Ok((idle.iter().sum(), ticks.iter().sum()))
}
