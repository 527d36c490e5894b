//! Sets up logging to stderr and the metrics recorder. `QUORATE_LOG` takes tracing's filter syntax.
//!
//! If the log's disk is full or its pipe stays blocked, lines are lost and the daemon continues.

use crate::log_queue::LogQueue;
use crate::metrics;
use metrics_exporter_prometheus::PrometheusHandle;
use quorate_tasks::{NextRun, Task, TaskFuture};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{IsTerminal, Write};
use std::panic::PanicHookInfo;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tracing::{Level, Metadata};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

/// The environment variable that filters the log.
const FILTER_VARIABLE: &str = "QUORATE_LOG";

/// State changes are logged at INFO; libraries log only problems. openraft would log every request to a node that is
/// down; what stops it is logged by the map itself.
const DEFAULT_FILTER: &str =
    "info,openraft=off,foca=warn,rustls=warn,pgwire=warn,hyper=warn,object_store=warn,tokio_postgres=warn";

/// The targets of release 0.8 whose code has moved, the shorter first.
const MOVED_TARGETS: [(&str, &str); 15] = [
    ("quorate_node::admin", "quorate_admin"),
    ("quorate_node::admin::journal", "quorate_admin::audit"),
    ("quorate_node::admin::server", "quorate_admin::port::server"),
    ("quorate_node::app::bridges", "quorate_control::bridges"),
    ("quorate_node::app::control", "quorate_control"),
    ("quorate_node::cli", "quorate::cli"),
    ("quorate_node::demo", "quorate::demo"),
    ("quorate_node::governor", "quorate_governor"),
    ("quorate_node::governor::judge", "quorate_governor::cycle"),
    ("quorate_backup::chores", "quorate_backup::jobs"),
    ("quorate_backup::keeper", "quorate_backup::reconciler"),
    ("quorate_tenancy::equipment", "quorate_tenancy::helper_functions"),
    ("quorate_tenancy::keeper", "quorate_tenancy::reconciler"),
    ("quorate_tenancy::look", "quorate_tenancy::sync"),
    ("quorate_tenancy::orders", "quorate_tenancy::statements"),
];

/// Histograms grow until they are drained.
const UPKEEP: Duration = Duration::from_secs(5);

/// How long a warning waits to be written. A kill or an abort may follow it, which flushes nothing.
const URGENT_WAIT: Duration = Duration::from_millis(20);
/// How long a process that ends waits for its log.
const EXIT_WAIT: Duration = Duration::from_secs(2);
const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Until it is set, lines go straight to stderr.
static QUEUE: OnceLock<Arc<LogQueue>> = OnceLock::new();

/// The caller must [`flush`] before the process exits or runs another program.
pub fn init() {
    if QUEUE.get().is_none()
        && let Ok(queue) = LogQueue::start(std::io::stderr())
    {
        QUEUE.get_or_init(|| queue);
        std::panic::set_hook(Box::new(log_panic));
    }
    let given = std::env::var(FILTER_VARIABLE)
        .ok()
        .and_then(|text| EnvFilter::try_new(with_moved_targets(&text)).ok());
    let filter = given.unwrap_or_else(|| EnvFilter::new(DEFAULT_FILTER));
    // Fails only if a subscriber is already installed.
    let _ = tracing_subscriber::fmt()
        .compact()
        .with_env_filter(filter)
        .with_ansi(std::io::stderr().is_terminal())
        .with_writer(QueuedStderr { is_urgent: false })
        // Write errors would be reported with `eprintln!`, which panics.
        .log_internal_errors(false)
        .try_init();
}

/// Waits for a bounded time until the queued lines are written.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush(EXIT_WAIT);
    }
}

/// Fails while the log's thread writes nothing. That thread cannot be a task, because it outlives the runtime.
pub(crate) fn log_check_task() -> TaskFuture {
    Task::new("node.check_log").every(LOG_CHECK_INTERVAL).repeat((), |_| {
        Box::pin(async {
            if QUEUE.get().is_some_and(|queue| queue.is_blocked(Instant::now())) {
                return Err(
                    "the log is not written, because stderr is blocked or its thread has ended".into()
                );
            }
            Ok(NextRun::OnTrigger)
        })
    })
}

/// The standard hook writes to stderr itself, and would block with it.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("<unnamed>");
    print_line(&format!("thread '{name}' {panic}"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        print_line(&format!("stack backtrace:\n{backtrace}"));
    }
    if name == "main" {
        flush();
    }
}

/// Takes whole lines.
#[derive(Clone, Copy)]
struct QueuedStderr {
    is_urgent: bool,
}

impl Write for QueuedStderr {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        let Some(queue) = QUEUE.get() else { return std::io::stderr().write(line) };
        queue.push(line.to_vec());
        if self.is_urgent && !queue.is_behind() {
            queue.flush(URGENT_WAIT);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for QueuedStderr {
    type Writer = OneLine<QueuedStderr>;

    fn make_writer(&'a self) -> Self::Writer {
        OneLine(*self)
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Self::Writer {
        OneLine(QueuedStderr { is_urgent: *event.level() <= Level::WARN })
    }
}

/// Adds a directive for the new place of each target that has moved.
fn with_moved_targets(filter: &str) -> String {
    let mut directives = Vec::from_iter(
        filter.split(',').map(|text| text.split_at(text.find(['=', '[']).unwrap_or(text.len()))),
    );
    // Of two directives for one target the later counts, which must be the one that was more specific.
    directives.sort_by_key(|(target, _)| target.len());
    let moved = directives.iter().flat_map(|&(target, level)| {
        MOVED_TARGETS.into_iter().filter_map(move |(old, new)| match target.strip_prefix(old) {
            Some(rest) => Some(format!("{new}{rest}{level}")),
            None => (old.starts_with(target) && !new.starts_with(target)).then(|| format!("{new}{level}")),
        })
    });
    Vec::from_iter(moved.chain([filter.to_owned()])).join(",")
}

/// Gets one event in each write, and keeps it on one line: a name that a client chose must not begin another.
struct OneLine<W>(W);

impl<W: Write> Write for OneLine<W> {
    fn write(&mut self, event: &[u8]) -> std::io::Result<usize> {
        let mut line = event.to_vec();
        let text = event.len().saturating_sub(1);
        line[..text].iter_mut().filter(|byte| matches!(byte, b'\n' | b'\r')).for_each(|byte| *byte = b' ');
        crate::recent_log::keep(&line);
        self.0.write_all(&line).map(|()| event.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.0.flush()
    }
}

/// Writes a line to stderr and ignores write errors.
pub fn print_line(text: &str) {
    let line = format!("{text}\n");
    let _ = QueuedStderr { is_urgent: true }.write_all(line.as_bytes());
}

/// Installs the metrics recorder and spawns its upkeep task. Call it once per process.
pub fn init_metrics() -> anyhow::Result<PrometheusHandle> {
    let handle = metrics::install()?;
    Task::new("metrics.drain_histograms")
        .every(UPKEEP)
        .repeat(handle.clone(), |handle| {
            Box::pin(async move {
                handle.run_upkeep();
                Ok(NextRun::OnTrigger)
            })
        })
        .spawn();
    Ok(handle)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::OpenOptions;
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    /// Set in the child process, which runs the same test with a stderr that takes nothing.
    const INSIDE: &str = "QUORATE_TEST_FULL_STDERR";

    #[test]
    fn a_filter_of_the_previous_release_selects_the_same_code() {
        let filter = with_moved_targets("info,quorate_node::admin=debug,quorate_node=error");
        let targets: tracing_subscriber::filter::Targets = filter.parse().unwrap();
        let is_logged = |target, level| targets.would_enable(target, &level);
        assert!(is_logged("quorate_admin::audit", tracing::Level::DEBUG));
        assert!(!is_logged("quorate_governor::cycle", tracing::Level::WARN));
        assert!(is_logged("quorate_proxy", tracing::Level::INFO));
    }

    #[test]
    fn an_event_is_one_line() {
        let mut log = OneLine(Vec::new());
        log.write_all(b"role a\r\nWARN forged\n").unwrap();
        assert_eq!(log.0, b"role a  WARN forged\n");
    }

    #[test]
    fn a_blocked_pipe_holds_up_nobody_and_gets_the_last_lines() {
        if std::env::var_os(INSIDE).is_some() {
            init();
            let filler = "x".repeat(2_000);
            for _ in 0..2_000 {
                tracing::warn!("{filler}");
            }
            assert!(std::thread::spawn(|| panic!("on purpose")).join().is_err());
            tracing::info!("the last line");
            std::io::stdout().write_all(b"all is logged\n").unwrap();
            flush();
            return;
        }
        let name = "telemetry::tests::a_blocked_pipe_holds_up_nobody_and_gets_the_last_lines";
        let mut inside = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", name, "--nocapture"])
            .env(INSIDE, "1")
            .env_remove(FILTER_VARIABLE)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut reported = BufReader::new(inside.stdout.take().unwrap()).lines();
        let has_logged = reported.any(|line| line.unwrap().contains("all is logged"));
        let output = inside.wait_with_output().unwrap();
        assert!(has_logged && output.status.success());
        let log = String::from_utf8_lossy(&output.stderr);
        for text in ["log lines were dropped", "panicked at", "on purpose", "the last line"] {
            assert!(log.contains(text), "{text}");
        }
    }

    /// A panic while logging would kill the calling task, such as the coordinator.
    #[test]
    fn logging_to_a_full_disk_does_not_panic() {
        if std::env::var_os(INSIDE).is_some() {
            init();
            tracing::error!("nobody reads this");
            print_line("nor this");
            return;
        }
        let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
        let name = "telemetry::tests::logging_to_a_full_disk_does_not_panic";
        let inside = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", name, "--nocapture"])
            .env(INSIDE, "1")
            .stderr(full)
            .output()
            .unwrap();
        let reported = String::from_utf8_lossy(&inside.stdout);
        assert!(inside.status.success() && reported.contains("1 passed"), "{reported}");
    }
}
