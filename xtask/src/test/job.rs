//! Runs one program of the test suite and counts its results.

use super::memory;
use crate::workspace::{script, target};
use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// A job that prints nothing for so long hangs, and is killed so that the others still report.
const SILENCE_LIMIT: Duration = Duration::from_secs(45 * 60);
/// A job at idle priority may get no CPU time until the others have ended.
const IDLE_SILENCE_LIMIT: Duration = Duration::from_secs(3 * 3_600);
/// Lines that are shown as soon as a job has failed.
const FIRST_LOOK: usize = 15;
const POLL: Duration = Duration::from_millis(50);

pub struct Job {
    name: String,
    command: Command,
    /// It prints libtest's `test result:` lines. Otherwise it counts as one test, by its exit status.
    prints_results: bool,
    /// Used instead of the seed of the run.
    seed: Option<u64>,
    silence_limit: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TestCounts {
    pub passed: u32,
    pub failed: u32,
    pub skipped: u32,
}

pub struct JobResult {
    pub name: String,
    pub counts: TestCounts,
    pub seconds: u64,
    /// Of the program and of all that it has waited for.
    pub processor_seconds: u64,
    pub output: String,
}

impl JobResult {
    pub fn print(&self) {
        let JobResult { name, counts, seconds, processor_seconds, output } = self;
        let verdict = if counts.failed == 0 { "ok" } else { "FAILED" };
        let (passed, all) = (counts.passed, counts.passed + counts.failed);
        println!("{verdict:>6} {seconds:>4} s {processor_seconds:>4} s busy  {name} ({passed} of {all})");
        if counts.failed > 0 {
            // The whole output comes with the report, which a run that is cut off never prints.
            let lines: Vec<&str> = output.lines().collect();
            println!("{}", lines[lines.len().saturating_sub(FIRST_LOOK)..].join("\n"));
        }
    }
}

pub fn log_directory() -> PathBuf {
    target().join("test-logs")
}

/// The name of a job or a run as a file name.
pub fn file_name(name: &str) -> String {
    name.replace(|c: char| !c.is_alphanumeric() && c != '_', "-")
}

impl Job {
    pub fn tests(name: impl Into<String>, command: Command) -> Job {
        Job { name: name.into(), command, prints_results: true, seed: None, silence_limit: SILENCE_LIMIT }
    }

    pub fn step(name: impl Into<String>, command: Command) -> Job {
        Job { name: name.into(), command, prints_results: false, seed: None, silence_limit: SILENCE_LIMIT }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn with_seed(self, seed: u64) -> Job {
        Job { name: format!("{} with seed {seed}", self.name), seed: Some(seed), ..self }
    }

    /// Runs the job by `scripts/in-cpu-group` with these flags, so that a job with many processes cannot starve another.
    pub fn in_cpu_group(self, flags: &[&str]) -> Job {
        let mut command = script("in-cpu-group", flags);
        command.arg(self.command.get_program()).args(self.command.get_args());
        command.envs(self.command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        if let Some(directory) = self.command.get_current_dir() {
            command.current_dir(directory);
        }
        let silence_limit = if flags.contains(&"--idle") { IDLE_SILENCE_LIMIT } else { SILENCE_LIMIT };
        Job { command, silence_limit, ..self }
    }

    pub fn run(mut self, size: &str, seed: u64) -> JobResult {
        let seed = self.seed.unwrap_or(seed).to_string();
        self.command
            .env("QUORATE_TEST_SIZE", size)
            .env("QUORATE_SEED", &seed)
            .env("PROPTEST_RNG_SEED", &seed);
        self.command.envs(memory::directory().filter(|_| size == "quick").map(|path| ("TMPDIR", path)));
        let began = Instant::now();
        let log = log_directory().join(file_name(&self.name)).with_extension("log");
        let mut processor_seconds = 0;
        let ended = self.wait(&log, &mut processor_seconds);
        let mut output =
            without_backtraces(&String::from_utf8_lossy(&std::fs::read(&log).unwrap_or_default()));
        if let Err(error) = &ended {
            output += &format!("\n{error:#}\n");
        }
        let counts = count(self.prints_results.then_some(&output), ended.is_ok());
        let seconds = began.elapsed().as_secs();
        JobResult { name: self.name, counts, seconds, processor_seconds, output }
    }

    fn wait(&mut self, log: &Path, processor_seconds: &mut u64) -> anyhow::Result<()> {
        std::fs::create_dir_all(log_directory())?;
        let log = File::create(log)?;
        let mut child =
            self.command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log.try_clone()?).spawn()?;
        let (mut printed, mut printed_at) = (0, Instant::now());
        while printed_at.elapsed() < self.silence_limit {
            let length = log.metadata()?.len();
            if length != printed {
                (printed, printed_at) = (length, Instant::now());
            }
            if let Some((status, used)) = reap(&child)? {
                *processor_seconds = used;
                anyhow::ensure!(status.success(), "{status}");
                return Ok(());
            }
            std::thread::sleep(POLL);
        }
        child.kill()?;
        child.wait()?;
        anyhow::bail!("killed after {:?} without output", self.silence_limit)
    }
}

/// Like `try_wait`, with the seconds of processor time.
fn reap(child: &Child) -> std::io::Result<Option<(ExitStatus, u64)>> {
    // SAFETY: `rusage` is a plain struct, and both pointers are valid for the call.
    let (pid, status, usage) = unsafe {
        let (mut status, mut usage) = (0, std::mem::zeroed::<libc::rusage>());
        (libc::wait4(child.id().cast_signed(), &mut status, libc::WNOHANG, &mut usage), status, usage)
    };
    let seconds = (usage.ru_utime.tv_sec + usage.ru_stime.tv_sec).cast_unsigned();
    match pid {
        -1 => Err(std::io::Error::last_os_error()),
        0 => Ok(None),
        _ => Ok(Some((ExitStatus::from_raw(status), seconds))),
    }
}

/// The frames of a backtrace would push the cause of a failure out of the lines that are shown. The log keeps them.
fn without_backtraces(output: &str) -> String {
    let mut is_backtrace = false;
    let is_shown = |line: &&str| {
        is_backtrace =
            line.trim_end().eq_ignore_ascii_case("stack backtrace:") || is_backtrace && line.starts_with(' ');
        !is_backtrace
    };
    output.split_inclusive('\n').filter(is_shown).collect()
}

/// A job that tested nothing has failed, and so has one that exited with an error whatever it printed.
fn count(output: Option<&str>, succeeded: bool) -> TestCounts {
    let mut counts = TestCounts { passed: u32::from(output.is_none() && succeeded), ..TestCounts::default() };
    for line in output.unwrap_or_default().lines().filter(|line| line.starts_with("test result:")) {
        let mut numbers = line.split_whitespace().filter_map(|word| word.parse::<u32>().ok());
        for sum in [&mut counts.passed, &mut counts.failed, &mut counts.skipped] {
            *sum += numbers.next().unwrap_or(0);
        }
    }
    if !succeeded || counts.passed == 0 {
        counts.failed = counts.failed.max(1);
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_reaped_with_its_status() {
        for code in [0, 3] {
            #[allow(clippy::zombie_processes)]
            let child = Command::new("sh").args(["-c", &format!("exit {code}")]).spawn().unwrap();
            let (status, _) = std::iter::repeat_with(|| reap(&child).unwrap()).flatten().next().unwrap();
            assert_eq!(status.code(), Some(code));
        }
    }

    #[test]
    fn a_failure_is_shown_with_its_causes_and_without_frames() {
        let cause = "Error: no data\n\nCaused by:\n    0: no folder\n\n";
        let frames = "Stack backtrace:\n   0: open\n             at ./open.rs:4:8\n  10: clone3\n";
        assert_eq!(without_backtraces(&format!("{cause}{frames}FAILED\n")), format!("{cause}FAILED\n"));
    }

    #[test]
    fn only_a_job_that_passed_a_test_and_exited_cleanly_is_good() {
        let good = Some("test result: ok. 3 passed; 0 failed; 1 ignored; 0 measured");
        assert_eq!(count(good, true), TestCounts { passed: 3, failed: 0, skipped: 1 });
        assert_eq!(count(good, false).failed, 1);
        assert_eq!(count(Some("test result: FAILED. 3 passed; 2 failed; 0 ignored"), true).failed, 2);
        assert_eq!(count(Some("test result: ok. 0 passed; 0 failed; 0 ignored"), true).failed, 1);
        assert_eq!((count(None, true).failed, count(None, false).failed), (0, 1));
    }
}
