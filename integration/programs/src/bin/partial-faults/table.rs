//! Runs each fault at each target, and makes a row of each trial.

use super::Section;
use anyhow::anyhow;
use parking_lot::Mutex;
use quorate_integration::partial_faults::{
    ClientOutage, PartialFault, TrialResult, TrialTarget, WatchTimes, run_trial,
};
use quorate_integration::{harness, scratch};
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::time::{Duration, Instant};

const AIM: Duration = Duration::from_secs(5);
const TOLERANCE: Duration = Duration::from_secs(1);
const HEAD: &str = "| Fault | Node | Open sessions | New sessions | Interruption: measured, recorded | Status said | Result |\n\
    |---|---|---|---|---|---|---|";

pub(super) fn run(
    faults: &[PartialFault],
    targets: &[TrialTarget],
    times: WatchTimes,
    jobs: u8,
    logs: &Path,
) -> anyhow::Result<Section> {
    let trials = faults.iter().flat_map(|fault| targets.iter().map(move |target| (*fault, *target)));
    println!("{HEAD}");
    let results =
        run_parallel(trials.collect(), jobs, async |(fault, target): (PartialFault, TrialTarget)| {
            Ok(trial(fault, target, times, logs).await)
        })?;
    let recovered = Vec::from_iter(results.values().flatten().filter(|result| result.outage.has_recovered));
    let within_aim = recovered.iter().filter(|result| result.outage.longest() <= AIM).count();
    let failures = results.values().filter(|result| !has_passed(result.as_ref())).count();
    let summary = format!(
        "Of {} trials, {} recovered by themselves, {within_aim} of them within {} s; {failures} failed a check.",
        results.len(),
        recovered.len(),
        AIM.as_secs(),
    );
    println!("{summary}");
    let rows =
        results.iter().map(|((fault, target), result)| row(&fault.description(), *target, result.as_ref()));
    let text = format!("{summary}\n\n{HEAD}\n{}", Vec::from_iter(rows).join("\n"));
    let conditions = format!("data in {}; trials at once: {jobs}", scratch::for_tests().display());
    Ok(Section { text, conditions, failures })
}

/// Runs `jobs` trials at once. Each job has a thread, because the steps that block would disturb another trial's clock.
pub fn run_parallel<K: Copy + Ord + Send, R: Send>(
    trials: VecDeque<K>,
    jobs: u8,
    run_one: impl AsyncFn(K) -> anyhow::Result<R> + Sync,
) -> anyhow::Result<BTreeMap<K, R>> {
    let queue = Mutex::new(trials);
    let next = || queue.lock().pop_front();
    let results = Mutex::new(BTreeMap::new());
    let work = || {
        harness::run_program(Box::pin(async {
            while let Some(key) = next() {
                let result = run_one(key).await?;
                results.lock().insert(key, result);
            }
            Ok(())
        }))
    };
    std::thread::scope(|threads| {
        let workers = Vec::from_iter((0..jobs).map(|_| threads.spawn(work)));
        workers.into_iter().try_for_each(|worker| worker.join().map_err(|_| anyhow!("a trial panicked"))?)
    })?;
    Ok(results.into_inner())
}

/// Runs a trial, and prints its row or its error.
pub async fn trial(
    fault: PartialFault,
    target: TrialTarget,
    times: WatchTimes,
    logs: &Path,
) -> Option<TrialResult> {
    let began = Instant::now();
    let logs = logs.join(format!("{}-{}", fault.name(), target.name()));
    let result = Box::pin(run_trial(fault, target, times, &logs)).await;
    let note = match &result {
        Ok(result) => format!("{}; {} commits verified", result.evidence, result.commits),
        Err(error) => format!("{error:#}"),
    };
    println!("{} {note}; took {:.0?}", row(&fault.name(), target, result.as_ref().ok()), began.elapsed());
    result.ok()
}

pub fn has_passed(result: Option<&TrialResult>) -> bool {
    result.is_some_and(|result| result.violations(TOLERANCE).is_empty())
}

fn row(fault: &str, target: TrialTarget, result: Option<&TrialResult>) -> String {
    let target = target.name();
    let Some(result) = result else { return format!("| {fault} | {target} | | | | | **failed** |") };
    let codes = Vec::from_iter(result.status.codes.iter().map(|code| format!("`{code}`")));
    let status = if codes.is_empty() { "no problem".to_owned() } else { codes.join(", ") };
    let violations = result.violations(TOLERANCE);
    let verdict = if !violations.is_empty() {
        format!("**failed**: {}", violations.join("; "))
    } else if result.outage.longest() > AIM {
        "above the aim".to_owned()
    } else {
        "ok".to_owned()
    };
    let [open, new, measured, recorded] =
        [result.outage.open_sessions, result.outage.new_sessions, result.measured, result.recorded]
            .map(seconds);
    format!("| {fault} | {target} | {open} | {new} | {measured}, {recorded} | {status} | {verdict} |")
}

pub fn outage_cell(outage: Option<&ClientOutage>) -> String {
    match outage {
        Some(outage) if outage.has_recovered => seconds(outage.longest()),
        Some(outage) => format!("no lasting recovery in {} s", outage.watched.as_secs()),
        None => "the trial failed".to_owned(),
    }
}

pub fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}
