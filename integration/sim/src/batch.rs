//! Runs many seeds in parallel, one process each, and prints a summary and the failures.

use crate::SimArgs;
use crate::oracle::ReadingCounts;
use crate::run::SeedResult;
use comfy_table::Table;
use std::collections::BTreeMap;
use std::process::{Child, Command, ExitCode, Output, Stdio};
use std::time::{Duration, Instant};

/// A world that takes longer counts as hung. Time spent waiting for a processor does not count.
const WORLD_LIMIT: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(10);
/// No further seed starts after this many failures.
const ENOUGH_FAILURES: usize = 10;

/// `RESULT key=value …`; the faults by kind are `fault:KIND=count`, with underscores for blanks.
pub fn line(seed: u64, verdict: &SeedResult, real_ms: u64) -> String {
    let v = verdict;
    let mut text = format!(
        "RESULT seed={seed} faults={} acknowledged={} reads={} confirmed={} unknown={} lost={} recoveries={} accepted={} paid={} refused={} unsure={} looks={} heal_ms={} elections={} simulated_ms={} messages={} lost_messages={} doubled_messages={} real_ms={real_ms} hash={:016x}",
        v.faults,
        v.acknowledged,
        v.reads,
        v.confirmed,
        v.unknown,
        v.lost,
        v.recoveries,
        v.accepted,
        v.payments[0],
        v.payments[1],
        v.payments[2],
        v.looks,
        v.heal_ms,
        v.elections,
        v.simulated_ms,
        v.messages,
        v.lost_messages,
        v.doubled_messages,
        v.hash
    );
    let lasting = u64::from(v.had_lasting_fault);
    text.push_str(&format!(" lasting={lasting} resume_ms={} uncovered={}", v.resume_ms, v.uncovered));
    let ReadingCounts { on_secondaries, on_primaries, failed } = v.reading;
    text.push_str(&format!(
        " on_secondaries={on_secondaries} on_primaries={on_primaries} failed_reads={failed}"
    ));
    for (kind, count) in &v.tally {
        text.push_str(&format!(" fault:{}={count}", kind.replace(' ', "_")));
    }
    text
}

#[derive(Default)]
struct Sum {
    seeds: u64,
    failed: Vec<(u64, String)>,
    values: BTreeMap<String, u64>,
    heals: Vec<u64>,
    resumes: Vec<u64>,
}

impl Sum {
    fn take(&mut self, seed: u64, output: &Output, options: &SimArgs) {
        self.seeds += 1;
        let text = String::from_utf8_lossy(&output.stdout);
        let Some(result) = text.lines().find_map(|l| l.strip_prefix("RESULT ")) else {
            let errors = String::from_utf8_lossy(&output.stderr);
            let last = errors.lines().last().unwrap_or("it hung, or was killed").to_owned();
            return self.fail(seed, last, options);
        };
        for (key, value) in result.split(' ').filter_map(|pair| pair.split_once('=')) {
            let Ok(number) = value.parse::<u64>() else { continue };
            if key == "heal_ms" {
                self.heals.push(number);
            } else if key == "resume_ms" {
                self.resumes.push(number);
            }
            *self.values.entry(key.to_owned()).or_default() += number;
        }
        if !output.status.success() {
            let reason = text.lines().rfind(|l| l.starts_with("seed ")).unwrap_or("seed ?: no reason given");
            self.fail(seed, reason.to_owned(), options);
        }
    }

    fn fail(&mut self, seed: u64, why: String, options: &SimArgs) {
        println!("FAILED {why}\n       replay: {}", replay(seed, options));
        self.failed.push((seed, why));
    }

    fn value(&self, key: &str) -> u64 {
        self.values.get(key).copied().unwrap_or(0)
    }
}

fn replay(seed: u64, options: &SimArgs) -> String {
    let program = std::env::args().next().unwrap_or_else(|| "sim".to_owned());
    format!("{program} {}", arguments(seed, options).join(" "))
}

/// The arguments that play one seed.
fn arguments(seed: u64, options: &SimArgs) -> Vec<String> {
    let mut all = vec![format!("--seed={seed}"), format!("--fault-seconds={}", options.fault_seconds)];
    all.extend(choice("plant", options.plant));
    all.extend(choice("scenario", options.scenario));
    all.extend(choice("lasting", options.lasting));
    all.extend(options.nodes.map(|nodes| format!("--nodes={nodes}")));
    all.extend(options.default_timers.then(|| "--default-timers".to_owned()));
    all.extend(options.readers.then(|| "--readers".to_owned()));
    all
}

fn choice(flag: &str, value: Option<impl clap::ValueEnum>) -> Option<String> {
    Some(format!("--{flag}={}", value?.to_possible_value()?.get_name()))
}

fn start(seed: u64, options: &SimArgs) -> std::io::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(arguments(seed, options));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
}

pub fn run(options: &SimArgs) -> ExitCode {
    let jobs = options.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let began = Instant::now();
    let first = options.from;
    println!("seeds from {first}, {jobs} at a time");
    let (next, sum) = (std::sync::atomic::AtomicU64::new(first), parking_lot::Mutex::new(Sum::default()));
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                while sum.lock().failed.len() < ENOUGH_FAILURES {
                    let seed = next.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
                    if seed >= first + options.seeds {
                        return;
                    }
                    match play(seed, options) {
                        Ok(output) => sum.lock().take(seed, &output, options),
                        Err(error) => sum.lock().fail(seed, error.to_string(), options),
                    }
                }
            });
        }
    });
    let sum = sum.into_inner();
    report(&sum, first, began.elapsed());
    if sum.failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs one seed in a child process, and kills it at the time limit.
fn play(seed: u64, options: &SimArgs) -> std::io::Result<Output> {
    let mut child = start(seed, options)?;
    // Read while waiting: a long trace would fill the pipe and block the child.
    let pipes = (child.stdout.take(), child.stderr.take());
    std::thread::scope(|scope| {
        let stdout = scope.spawn(|| read(pipes.0));
        let stderr = scope.spawn(|| read(pipes.1));
        let until = Instant::now() + WORLD_LIMIT;
        let mut waited = Duration::ZERO;
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            // A thread that ends takes its count along.
            waited = waited.max(starved(child.id()));
            if Instant::now() > until + waited {
                child.kill()?;
            }
            std::thread::sleep(POLL);
        };
        let text = |handle: std::thread::ScopedJoinHandle<'_, Vec<u8>>| handle.join().unwrap_or_default();
        Ok(Output { status, stdout: text(stdout), stderr: text(stderr) })
    })
}

/// The longest that a thread of the process has waited for a processor, in sum: the second field of its `schedstat`.
fn starved(pid: u32) -> Duration {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let waits = threads.filter_map(|thread| {
        let counters = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
        counters.split(' ').nth(1)?.parse().ok()
    });
    Duration::from_nanos(waits.max().unwrap_or(0))
}

fn read(pipe: Option<impl std::io::Read>) -> Vec<u8> {
    let mut text = Vec::new();
    // A read error shows up as a missing result.
    let _ = pipe.map(|mut pipe| pipe.read_to_end(&mut text));
    text
}

fn percentiles(times_ms: &[u64]) -> String {
    let mut sorted = times_ms.to_vec();
    sorted.sort_unstable();
    let last = sorted.len().saturating_sub(1);
    let at = |share: usize| sorted.get((sorted.len() * share / 100).min(last)).copied().unwrap_or(0);
    format!("p50 {} ms, p99 {} ms, longest {} ms", at(50), at(99), at(100))
}

fn report(sum: &Sum, first: u64, took: Duration) {
    let hours = took.as_secs_f64() / 3600.0;
    let mut table = Table::new();
    table.load_style(comfy_table::presets::UTF8_BORDERS_ONLY);
    let mut row = |name: &str, value: String| {
        table.add_row(vec![name.to_owned(), value]);
    };
    row("seeds", format!("{} ({first}..{})", sum.seeds, first + sum.seeds));
    row("failed", sum.failed.len().to_string());
    row("faults", format!("{} ({:.0} an hour)", sum.value("faults"), sum.value("faults") as f64 / hours));
    for (key, count) in &sum.values {
        if let Some(kind) = key.strip_prefix("fault:") {
            row(&format!("  {}", kind.replace('_', " ")), count.to_string());
        }
    }
    row(
        "messages",
        format!(
            "{} ({} lost, {} doubled)",
            sum.value("messages"),
            sum.value("lost_messages"),
            sum.value("doubled_messages")
        ),
    );
    row("elections", sum.value("elections").to_string());
    row("commits acknowledged", sum.value("acknowledged").to_string());
    row("  lost", sum.value("lost").to_string());
    row("  outcome unknown", sum.value("unknown").to_string());
    row("reads", sum.value("reads").to_string());
    row("reads of reading sessions on secondaries", sum.value("on_secondaries").to_string());
    row("  on primaries", sum.value("on_primaries").to_string());
    row("  failed", sum.value("failed_reads").to_string());
    let payments = format!(
        "{} ({} refused, {} unknown, {} looked for)",
        sum.value("paid"),
        sum.value("refused"),
        sum.value("unsure"),
        sum.value("looks")
    );
    row("payments of applications", payments);
    row("results by confirmation", sum.value("confirmed").to_string());
    row("forced recoveries", sum.value("recoveries").to_string());
    row("  results given up by them", sum.value("accepted").to_string());
    row("lasting faults", sum.value("lasting").to_string());
    row("  databases without a cover", sum.value("uncovered").to_string());
    row("  time until all others serve", percentiles(&sum.resumes));
    row("time to heal", percentiles(&sum.heals));
    let simulated = sum.value("simulated_ms") / 1000;
    row("time", format!("{simulated} s simulated in {:.0} s", took.as_secs_f64()));
    println!("{table}");
    for (seed, why) in &sum.failed {
        println!("failed seed {seed}: {why}");
    }
    // The test runner counts results by this line, which has libtest's format.
    let failed = sum.failed.len() as u64;
    let verdict = if failed == 0 { "ok" } else { "FAILED" };
    println!("test result: {verdict}. {} passed; {failed} failed; 0 ignored", sum.seeds - failed);
}
