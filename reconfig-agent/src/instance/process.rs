//! Launches, monitors and stops a postmaster. An exit is detected at once, a hang in about a second, and
//! stalled WAL flushes in about three ([`super::stall`]). The last two take longer while the instance is [idle](super::idleness).

mod renewal;
mod startup_probe;
mod tenant_probe;

use super::error::InstanceError;
use super::patience::Asked;
use super::server_log::{LOG_LIMIT_BYTES, ServerLog, free_start_of_log};
use super::session::{SqlPurpose, SqlSession};
use super::stall::{self, LogProgress, Stall};
use super::{Inner, Instance, files, orphan, spawn};
use parking_lot::Mutex;
use quorate_model::Lsn;
use quorate_tasks::{Task, begin_run, spawn_once, waiting};
use renewal::{OutwardSigns, SessionRenewal};
use rustix::process::{Pid, PidfdFlags, Signal};
use std::io::{Read, Seek, SeekFrom};
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tenant_probe::{LoginObstacle, TenantProbe};
use tokio::process::Child;

const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// No commit waits for one standby, and two of three instances are standbys.
const STANDBY_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// An instance that does not answer for this long is hung, unless it waits for a processor ([`super::patience`]).
const PROBE_DEADLINE: Duration = Duration::from_secs(1);
const PROBE_RETRY: Duration = Duration::from_millis(20);
/// An instance that refuses new sessions for this long is impaired.
const REFUSAL_LIMIT: Duration = Duration::from_secs(3);
/// How often the probe considers a new session ([`renewal`]).
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// How often the probe of an idle instance logs in anew if it sees writes. Rare writes leave a standby idle.
const IDLE_RENEWAL_INTERVAL: Duration = Duration::from_secs(600);
/// Slow logins of clients make the probe log in at most this often.
const LOGIN_INTERVAL: Duration = Duration::from_secs(1);
/// While most nodes are slow, an instance may fail its probes for this much longer.
const OVERLOAD_PATIENCE: Duration = Duration::from_secs(30);
/// Read back from the log's end to say why the postmaster ended.
const LOG_TAIL_BYTES: u64 = 8 * 1024;

/// The state of an instance's postmaster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PostmasterState {
    /// It was never started here, or was stopped as ordered.
    Down,
    /// It runs and does not answer queries yet.
    Starting { pid: u32 },
    /// It answers, or is a consistent standby that accepts no connections yet (see `without_sql`).
    Running { pid: u32 },
    /// It does not answer probes, or its WAL flushes stall.
    Hung { pid: u32 },
    /// It exited unexpectedly.
    Exited { reason: String, at: Instant },
}

impl PostmasterState {
    pub fn pid(&self) -> Option<u32> {
        match self {
            PostmasterState::Starting { pid }
            | PostmasterState::Running { pid }
            | PostmasterState::Hung { pid } => Some(*pid),
            PostmasterState::Down | PostmasterState::Exited { .. } => None,
        }
    }

    pub fn is_live(&self) -> bool {
        self.pid().is_some()
    }
}

/// What the probe and the agent tell each other.
#[derive(Default)]
pub struct ProbeExchange {
    pub flushed: Lsn,
    /// Since when a process has waited for `flushed` to advance.
    pub flush_since: Option<Instant>,
    /// Since when the probe has tried to log in, over all its attempts.
    pub login_since: Option<Instant>,
    /// Since when its login to the tenant's database has waited for something other than a lock.
    pub tenant_login_since: Option<Instant>,
    /// Since when that login has waited for a lock.
    pub catalog_locked_since: Option<Instant>,
    /// Since when a client has got no backend. The probe's next login clears it.
    pub client_login_since: Option<Instant>,
    pub is_overloaded: bool,
    /// The probe's last attempt failed on a full lock table.
    pub is_lock_table_full: bool,
}

/// A child postmaster that has not been reaped. The pidfd protects against pid reuse.
pub struct PostmasterProcess {
    pub pid: u32,
    descriptor: OwnedFd,
    /// Whether the daemon requested the exit.
    pub stopping: AtomicBool,
    pub probe: Mutex<ProbeExchange>,
    /// Why the daemon has ended it as failed.
    failure: OnceLock<&'static str>,
}

impl PostmasterProcess {
    fn new(pid: u32) -> Result<PostmasterProcess, InstanceError> {
        let open = || {
            let raw = i32::try_from(pid).ok().and_then(Pid::from_raw);
            let raw = raw.ok_or(std::io::ErrorKind::InvalidInput)?;
            Ok(rustix::process::pidfd_open(raw, PidfdFlags::empty())?)
        };
        let descriptor =
            open().map_err(|source| InstanceError::Spawn { program: "postgres".to_owned(), source })?;
        Ok(PostmasterProcess {
            pid,
            descriptor,
            stopping: AtomicBool::new(false),
            probe: Mutex::default(),
            failure: OnceLock::new(),
        })
    }

    pub fn signal(&self, signal: Signal) {
        // It may have exited, which the watcher reports.
        let _ = rustix::process::pidfd_send_signal(&self.descriptor, signal);
    }

    /// Ends it in a way that counts as a crash, unless the daemon is stopping it already.
    pub fn fail(&self, signal: Signal, why: &'static str) {
        if !self.stopping.load(Ordering::Acquire) {
            self.failure.get_or_init(|| why);
            self.signal(signal);
        }
    }

    fn is_stopped(&self) -> bool {
        orphan::is_stopped(self.pid)
    }
}

/// Sends SIGQUIT to the postmaster if the runtime drops its watcher.
struct QuitOnDrop(Arc<PostmasterProcess>);

impl Drop for QuitOnDrop {
    fn drop(&mut self) {
        self.0.signal(Signal::QUIT);
    }
}

impl Instance {
    /// Whether statements should succeed. If not, the replica's report says why, and their errors are no task's failure.
    pub fn accepts_sql(&self) -> bool {
        let is_running = matches!(*self.inner.process.borrow(), PostmasterState::Running { .. });
        is_running && !self.inner.without_sql.is_active() && self.inner.refusal.lock().is_none()
    }

    pub fn is_lock_table_full(&self) -> bool {
        let postmaster = self.inner.postmaster.lock().clone();
        postmaster.is_some_and(|postmaster| postmaster.probe.lock().is_lock_table_full)
    }
}

/// Starts `postgres` and its watcher task on a prepared data directory.
pub async fn launch(inner: &Arc<Inner>) -> Result<(), InstanceError> {
    let mut command = spawn::command(&inner.pg.bin("postgres"), &inner.user, Signal::QUIT);
    command.arg("-D").arg(&inner.paths.data);
    // The jobs of pg_cron name no host, and so connect to the proxy of whichever node has the primary.
    command
        .env("PGHOST", inner.paths.sockets.with_file_name(quorate_model::tenants::extensions::CRON_SOCKETS));
    let log = ServerLog::attach(inner, &mut command)?;
    let child = spawn::spawn(command).await?;
    let pid = child.id().ok_or(InstanceError::NotRunning)?;
    let postmaster = Arc::new(PostmasterProcess::new(pid).inspect_err(|_| spawn::kill_group(Some(pid)))?);
    *inner.postmaster.lock() = Some(postmaster.clone());
    inner.timeline.clear();
    *inner.sync_names_in_force.lock() = None;
    *inner.refusal.lock() = None;
    inner.process.send_replace(PostmasterState::Starting { pid });
    tracing::info!(database = %inner.database, replica = %inner.replica, pid, "postmaster started");
    Task::new("instance.watch_postmaster")
        .subject(inner.replica)
        .woken_by("exit")
        .woken_by("timer")
        .critical_until_done(watch(inner.clone(), postmaster, child, log))
        .spawn();
    Ok(())
}

async fn watch(inner: Arc<Inner>, postmaster: Arc<PostmasterProcess>, mut child: Child, log: Arc<ServerLog>) {
    let quit_on_drop = QuitOnDrop(postmaster.clone());
    let status = tokio::select! {
        biased;
        status = child.wait() => status,
        never = probe_forever(&inner, &postmaster) => never,
        never = inner.receive_during_replay() => never,
    };
    let _run = begin_run();
    // The child is reaped, so the signal has no effect.
    drop(quit_on_drop);
    *inner.postmaster.lock() = None;
    inner.sessions.clear();
    inner.without_sql.end();
    let log_from = log.from;
    let _ = tokio::time::timeout(PROBE_DEADLINE, log.flush()).await;
    let failure = end_of_log(&inner.paths.log, log_from, super::unusable::LOG_SEARCH_BYTES)
        .and_then(|text| super::unusable::storage_failure(&text).map(str::to_owned));
    if let Some(failure) = &failure {
        // Recorded before the exit is published, which could trigger a restart.
        inner.storage_failed(failure.clone()).await;
    }
    let (database, replica, pid) = (inner.database, inner.replica, postmaster.pid);
    if postmaster.stopping.load(Ordering::Acquire) {
        tracing::info!(%database, %replica, pid, "postmaster stopped");
        inner.tuning.lock().end_run(None);
        inner.process.send_replace(PostmasterState::Down);
        return;
    }
    let is_refusal = matches!(*inner.process.borrow(), PostmasterState::Starting { .. })
        && status.as_ref().is_ok_and(|status| status.code().is_some());
    // Its log's last error is then of some earlier event.
    let was_killed = status.as_ref().is_ok_and(|status| status.signal() == Some(Signal::KILL.as_raw()));
    let status = match status {
        Ok(status) => status.to_string(),
        Err(e) => e.to_string(),
    };
    let at = Instant::now();
    let last_words =
        || super::unusable::last_words(&end_of_log(&inner.paths.log, log_from, LOG_TAIL_BYTES)?, pid);
    let failure = failure.or_else(|| postmaster.failure.get().copied().map(str::to_owned));
    let reason = match failure.or_else(|| last_words().filter(|_| !was_killed)) {
        Some(words) => format!("{status}: {words}"),
        None => status,
    };
    tracing::warn!(%database, %replica, pid, reason, "postmaster ended");
    inner.tuning.lock().end_run(is_refusal.then_some(&reason));
    inner.process.send_replace(PostmasterState::Exited { reason, at });
}

async fn probe_forever(inner: &Arc<Inner>, postmaster: &PostmasterProcess) -> ! {
    let pid = postmaster.pid;
    *inner.refused_since.lock() = None;
    let asked = Asked::new(pid);
    let first =
        waiting("the first connection", Box::pin(startup_probe::first_session(inner, pid, &asked))).await;
    let admitted = asked.answer(PROBE_DEADLINE, inner.admit_roles(&first)).await;
    let mut session = matches!(admitted, Some(Ok(()))).then_some(first);
    inner.process.send_replace(PostmasterState::Running { pid });
    inner.remember_parameters();
    let mut silent_since: Option<Instant> = None;
    let (mut looked, mut is_standby) = (Instant::now(), false);
    let mut login_probed = Instant::now();
    let mut renewal = SessionRenewal::new(pid);
    let mut stall = Stall::default();
    let mut tenant = TenantProbe::default();
    let mut refused_since: Option<Instant> = None;
    loop {
        // PostgreSQL logs every refusal.
        let is_refusing = inner.refusal.lock().is_some();
        let interval = if is_standby { STANDBY_PROBE_INTERVAL } else { PROBE_INTERVAL };
        inner.idleness.until_next_probe(if is_refusing { REFUSAL_LIMIT } else { interval }).await;
        let _run = begin_run();
        let began = Instant::now();
        if looked.elapsed() >= IDLE_RENEWAL_INTERVAL && inner.idleness.has_recent_write() {
            looked = Instant::now();
            session = None;
        } else if looked.elapsed() >= LOOK_INTERVAL && !inner.idleness.is_idle() {
            looked = Instant::now();
            let log_bytes = std::fs::metadata(&inner.paths.log).ok().map(|log| log.len());
            if renewal.is_due(OutwardSigns { sleeps: orphan::is_asleep(pid), log_bytes }, is_standby) {
                session = None;
                if log_bytes > Some(2 * LOG_LIMIT_BYTES) {
                    let log = inner.paths.log.clone();
                    quorate_tasks::spawn_blocking(move || free_start_of_log(&log));
                }
            }
            spawn_once("instance.admit_roles", admit_new_roles(inner.clone()));
        }
        if login_probed.elapsed() >= LOGIN_INTERVAL && postmaster.probe.lock().client_login_since.is_some() {
            login_probed = Instant::now();
            session = None;
        }
        let mut client_wait = Duration::ZERO;
        if session.is_none() {
            let mut probe = postmaster.probe.lock();
            probe.login_since.get_or_insert_with(Instant::now);
            if let Some(since) = probe.client_login_since.take() {
                client_wait = since.elapsed();
                tenant.request_login();
            }
        }
        let is_stopped = postmaster.is_stopped();
        let answer = match is_stopped {
            true => None,
            false => asked.answer(PROBE_DEADLINE, answer(inner, postmaster, &mut session, &asked)).await,
        };
        is_standby = matches!(answer, Some(Ok(None))) && session.is_some();
        if answer.is_none() {
            session = None;
        } else if let Some(since) = postmaster.probe.lock().login_since.take() {
            renewal.note_login(since.elapsed());
        }
        let (progress, refusal) = match &answer {
            Some(Ok(progress)) => {
                let refusal = tenant.refusal(inner, pid).await;
                let is_overloaded = postmaster.probe.lock().is_overloaded;
                let hang = tenant.hang(inner.limits.patience, is_overloaded, Instant::now());
                // The agent judges a primary by the length of the wait.
                (*progress, refusal.or(hang.filter(|_| is_standby)))
            }
            Some(Err(refusal)) => (None, Some(refusal.clone())),
            None => (None, None),
        };
        postmaster.probe.lock().tenant_login_since = tenant.waiting_since(LoginObstacle::Unknown);
        postmaster.probe.lock().catalog_locked_since = tenant.waiting_since(LoginObstacle::CatalogLock);
        let is_refused = refusal.is_some() || postmaster.failure.get().is_some();
        refused_since = is_refused.then(|| first_refusal(refused_since, client_wait, Instant::now()));
        *inner.refused_since.lock() = refused_since;
        let lasts = refused_since.is_some_and(|since| since.elapsed() >= REFUSAL_LIMIT);
        *inner.refusal.lock() = refusal.filter(|_| lasts);
        let flush_since = match (progress, &session) {
            (Some(progress), Some(session)) => {
                postmaster.probe.lock().flushed = progress.flushed;
                stall.observe(progress, session).await
            }
            _ => None,
        };
        postmaster.probe.lock().flush_since = flush_since;
        let writes = match progress {
            Some(progress) => stall.writes(progress, pid, &inner.paths.sockets).await,
            None => !stall.is_known(),
        };
        let answers = answer.is_some() && writes;
        silent_since = (!answers).then(|| silent_since.unwrap_or(began));
        if !answers || is_refused || flush_since.is_some() || tenant.is_waiting() {
            inner.idleness.note_use();
        }
        let may_be_slow = !is_stopped && postmaster.probe.lock().is_overloaded;
        let allowance = if may_be_slow { OVERLOAD_PATIENCE } else { Duration::ZERO };
        let is_excused =
            silent_since.is_some_and(|since| since.elapsed() < inner.limits.patience + allowance);
        let now = if answers || is_excused {
            PostmasterState::Running { pid }
        } else {
            PostmasterState::Hung { pid }
        };
        inner.process.send_if_modified(|state| {
            let changed = *state != now;
            if changed {
                tracing::warn!(database = %inner.database, replica = %inner.replica, pid, answers, writes, "probe");
                *state = now;
            }
            changed
        });
    }
}

/// Returns when the refusals began. The probe may be refused before it hears of a client that was refused earlier.
fn first_refusal(known: Option<Instant>, client_wait: Duration, now: Instant) -> Instant {
    // A client that failed before the previous login of the probe had a reason of its own.
    known.unwrap_or(now).min(now - client_wait.min(LOGIN_INTERVAL))
}

/// What fails is tried again at the probe's next look.
async fn admit_new_roles(inner: Arc<Inner>) {
    let is_under_way = inner.listing_roles.try_lock().is_err();
    if inner.pg.version().maps_all_roles() || inner.refusal.lock().is_some() || is_under_way {
        return;
    }
    let sessions = inner.sessions.clone();
    let admit = sessions.run_periodic("listing the roles", PROBE_DEADLINE, move |session| {
        Box::pin(async move { inner.admit_roles(session).await })
    });
    let _ = admit.await;
}

/// Probes until the instance responds; the caller bounds the wait. Returns a primary's WAL positions, or the
/// error with which a non-busy instance refuses sessions.
async fn answer(
    inner: &Inner,
    postmaster: &PostmasterProcess,
    kept: &mut Option<SqlSession>,
    asked: &Asked,
) -> Result<Option<LogProgress>, String> {
    loop {
        let session = match kept.take() {
            Some(session) if !session.is_closed() => Ok(session),
            _ => {
                asked.begin_login();
                SqlSession::open(&inner.paths.sockets, SqlPurpose::Quick).await
            }
        };
        let outcome = match session {
            Ok(session) => session.repeated_row("probe", stall::PROBE).await.map(|row| (session, row)),
            Err(e) => Err(e),
        };
        postmaster.probe.lock().is_lock_table_full =
            outcome.as_ref().is_err_and(InstanceError::is_lock_table_full);
        match outcome {
            Ok((session, row)) => {
                *kept = Some(session);
                asked.set_backend(stall::backend_of(&row));
                inner.idleness.note_snapshot(stall::snapshot_of(&row));
                return Ok(LogProgress::read(&row));
            }
            Err(e) if e.is_busy() => return Ok(None),
            Err(e) if e.is_not_ready() && is_shutting_down(inner, postmaster).await => {
                // A smart shutdown waits for every session, and a fast one would end quorum waits and expose their
                // commits. An immediate one does neither (safety:stable-reads).
                postmaster.fail(Signal::QUIT, "it began a shutdown that the daemon did not order");
                return Ok(None);
            }
            Err(InstanceError::Sql { message, .. }) => return Err(message),
            Err(_) => tokio::time::sleep(PROBE_RETRY).await,
        }
    }
}

/// A postmaster also refuses sessions after a backend's crash. It then exits by itself, and logs the reason.
async fn is_shutting_down(inner: &Inner, postmaster: &PostmasterProcess) -> bool {
    postmaster.stopping.load(Ordering::Acquire)
        || startup_probe::has_status(inner, postmaster.pid, "stopping").await
}

/// Ends the postmaster and everything below it within `deadline`, plus what killing takes.
pub async fn stop(
    inner: &Arc<Inner>,
    mode: super::StopMode,
    deadline: Duration,
) -> Result<(), InstanceError> {
    /// Time for an immediate shutdown before SIGKILL.
    const QUIT_GRACE: Duration = Duration::from_millis(1000);
    /// For a process that cannot even be killed: its disk is stuck.
    const KILL_GRACE: Duration = Duration::from_secs(10);
    let running = inner.postmaster.lock().clone();
    let Some(postmaster) = running else {
        // One that has just ended by itself counts as live until its log has been read.
        let mut process = inner.process.subscribe();
        let _ = tokio::time::timeout(KILL_GRACE, process.wait_for(|state| !state.is_live())).await;
        inner.backlog.forget().await;
        inner.process.send_if_modified(|state| {
            let changed = matches!(state, PostmasterState::Exited { .. });
            if changed {
                *state = PostmasterState::Down;
            }
            changed
        });
        return Ok(());
    };
    postmaster.stopping.store(true, Ordering::Release);
    let steps = match mode {
        super::StopMode::Fast => {
            vec![(Signal::INT, deadline), (Signal::QUIT, QUIT_GRACE), (Signal::KILL, KILL_GRACE)]
        }
        super::StopMode::Immediate => {
            vec![(Signal::QUIT, deadline.min(QUIT_GRACE)), (Signal::KILL, KILL_GRACE)]
        }
    };
    let mut ended = false;
    for (signal, grace) in steps {
        if signal != Signal::KILL && postmaster.is_stopped() {
            continue;
        }
        postmaster.signal(signal);
        ended = ends_within(inner, &postmaster, signal, grace).await;
        if ended {
            break;
        }
        tracing::warn!(database = %inner.database, replica = %inner.replica, pid = postmaster.pid, ?signal, "the postmaster does not stop in time");
    }
    if !ended {
        return Err(InstanceError::Timeout { what: "stopping the instance", after: deadline });
    }
    inner.backlog.forget().await;
    let data = inner.paths.data.clone();
    let pids = files::blocking("stopping the instance", move || Ok(orphan::kill_all(&data))).await?;
    if pids.is_empty() { Ok(()) } else { Err(InstanceError::Leftovers { pids }) }
}

/// Waits for the exit, but gives up on a suspended process unless the signal was SIGKILL.
async fn ends_within(inner: &Inner, postmaster: &PostmasterProcess, signal: Signal, grace: Duration) -> bool {
    const STOPPED_CHECK: Duration = Duration::from_millis(100);
    let mut process = inner.process.subscribe();
    let deadline = tokio::time::Instant::now() + grace;
    loop {
        let look = deadline.min(tokio::time::Instant::now() + STOPPED_CHECK);
        let gone = process.wait_for(|state| !state.is_live());
        if tokio::time::timeout_at(look, gone).await.is_ok() {
            return true;
        }
        let deaf = signal != Signal::KILL && postmaster.is_stopped();
        if deaf || tokio::time::Instant::now() >= deadline {
            return false;
        }
    }
}

/// The whole lines in the last `limit` bytes that this postmaster logged. A line that is cut could begin with any text
/// that a tenant has put into it.
pub(super) fn end_of_log(path: &Path, from: u64, limit: u64) -> Option<String> {
    let mut file = std::fs::File::open(path).ok()?;
    let begin = from.max(file.metadata().ok()?.len().saturating_sub(limit));
    file.seek(SeekFrom::Start(begin)).ok()?;
    let mut bytes = Vec::new();
    file.take(limit).read_to_end(&mut bytes).ok()?;
    let first = if begin == from { 0 } else { bytes.iter().position(|byte| *byte == b'\n')? + 1 };
    Some(String::from_utf8_lossy(&bytes[first..]).into_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn no_cut_of_the_log_makes_a_tenants_text_a_line() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let text = "2026 [7] session LOG:  2026 [9] PANIC:  could not fsync\n2026 [8] LOG:  end\n";
        std::fs::write(&log, text).unwrap();
        for limit in 0..100 {
            let end = end_of_log(log.path(), 0, limit).unwrap_or_default();
            assert_eq!(crate::instance::unusable::storage_failure(&end), None, "{end}");
        }
    }

    #[test]
    fn refusals_date_from_the_first_client_even_if_the_probe_hears_of_it_late() {
        let began = Instant::now();
        let ms = Duration::from_millis;
        assert_eq!(first_refusal(Some(began + ms(400)), ms(700), began + ms(700)), began);
        assert_eq!(first_refusal(Some(began), ms(300), began + ms(2_000)), began);
        assert_eq!(first_refusal(None, ms(5_000), began + LOGIN_INTERVAL), began);
    }
}
