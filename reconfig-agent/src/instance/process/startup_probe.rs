//! Watches a postmaster until it accepts its first connection.
//!
//! PostgreSQL logs every refused connection, and a start can take hours. So the probe reads the status line of
//! `postmaster.pid`, as `pg_ctl` does, and connects when that says `ready`.

use super::PostmasterState;
use crate::instance::error::InstanceError;
use crate::instance::patience::Asked;
use crate::instance::polling::pause_poll;
use crate::instance::session::{SqlPurpose, SqlSession, within};
use crate::instance::{Inner, no_links, orphan, stall};
use quorate_tasks::Backoff;
use rustix::process::Signal;
use std::sync::Arc;
use std::time::{Duration, Instant};

const FIRST_POLL: Duration = Duration::from_millis(3);
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);
/// The pause after a failed connection doubles up to this.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// A full disk can keep the status from being written, so a connection is tried this often whatever it says.
const BLIND_ATTEMPT: Duration = Duration::from_secs(60);
/// A postmaster that is ready, but refuses its first session for this long, is impaired.
const REFUSAL_LIMIT: Duration = Duration::from_secs(10);
const REPLAY_POLL: Duration = Duration::from_millis(100);
/// A standby that has replayed all its WAL and is still not consistent after this long never will be.
const UNUSABLE_AFTER: Duration = Duration::from_secs(15);

/// Returns the first session. Until then, publishes the state of a standby that runs without SQL.
pub async fn first_session(inner: &Arc<Inner>, pid: u32, asked: &Asked) -> SqlSession {
    let session = tokio::select! {
        session = connect_when_ready(inner, pid, asked) => session,
        never = watch_without_sql(inner, pid) => never,
    };
    inner.without_sql.end();
    *inner.refusal.lock() = None;
    session
}

async fn connect_when_ready(inner: &Inner, pid: u32, asked: &Asked) -> SqlSession {
    let began = Instant::now();
    let mut attempted = began;
    let mut refused_since: Option<Instant> = None;
    let mut backoff = Backoff::new(FIRST_POLL, LONGEST_PAUSE);
    loop {
        if is_ready(inner, pid).await || attempted.elapsed() > BLIND_ATTEMPT {
            let connect = async {
                let session = SqlSession::open(&inner.paths.sockets, SqlPurpose::Quick).await?;
                asked.set_backend(stall::backend_of(&session.repeated_row("probe", stall::PROBE).await?));
                Ok::<_, InstanceError>(session)
            };
            match within("probe", CONNECT_DEADLINE, connect).await {
                Ok(session) => return session,
                Err(error) if is_ready(inner, pid).await => {
                    let is_refusal = matches!(error, InstanceError::Sql { .. })
                        && !error.is_busy()
                        && !error.is_not_ready();
                    refused_since = is_refusal.then(|| refused_since.unwrap_or_else(Instant::now));
                    let lasts = refused_since.is_some_and(|since| since.elapsed() >= REFUSAL_LIMIT);
                    *inner.refusal.lock() = lasts.then(|| error.to_string());
                    backoff.wait().await;
                }
                Err(_) => {}
            }
            attempted = Instant::now();
        }
        pause_poll(FIRST_POLL, began.elapsed()).await;
    }
}

async fn is_ready(inner: &Inner, pid: u32) -> bool {
    has_status(inner, pid, "ready").await
}

pub async fn has_status(inner: &Inner, pid: u32, status: &str) -> bool {
    let path = inner.paths.data.join("postmaster.pid");
    let text = quorate_tasks::spawn_blocking(move || no_links::read_text(&path).unwrap_or_default());
    let text = text.await.unwrap_or_default();
    let line = |number: usize| text.lines().nth(number - 1).map(str::trim);
    // The file may still be that of a crashed predecessor.
    line(1) == Some(&pid.to_string()) && line(8) == Some(status)
}

async fn watch_without_sql(inner: &Arc<Inner>, pid: u32) -> ! {
    let (database, replica) = (inner.database, inner.replica);
    let mut backoff = Backoff::new(REPLAY_POLL, LONGEST_PAUSE);
    let mut pause = backoff.next_delay();
    let mut stuck_since = None;
    loop {
        tokio::time::sleep(pause).await;
        if !inner.has_asked_for_log() || is_ready(inner, pid).await {
            stuck_since = None;
            continue;
        }
        match inner.scan_log().await {
            Ok(_) if !is_ready(inner, pid).await => break,
            // It gets no WAL without a position. A rewound one does.
            Err(error @ (InstanceError::Inconsistent | InstanceError::Protocol { .. }))
                if inner.waits_for_log()
                    && !inner.paths.rewinding.exists()
                    && !inner.paths.rewound.exists() =>
            {
                if stuck_since.get_or_insert_with(Instant::now).elapsed() > UNUSABLE_AFTER {
                    inner.storage_failed(format!("its WAL is unusable: {error}")).await;
                    inner.postmaster.lock().iter().for_each(|postmaster| postmaster.signal(Signal::QUIT));
                }
            }
            Ok(_) | Err(InstanceError::Inconsistent) => stuck_since = None,
            Err(error) => {
                tracing::warn!(%database, %replica, %error, "the standby's position is not known yet")
            }
        }
        pause = backoff.next_delay();
    }
    tracing::info!(%database, %replica, pid, "the standby accepts no connections yet and takes part without SQL");
    inner.without_sql.begin();
    loop {
        let now = if orphan::is_stopped(pid) {
            PostmasterState::Hung { pid }
        } else {
            PostmasterState::Running { pid }
        };
        inner.process.send_if_modified(|state| std::mem::replace(state, now.clone()) != now);
        tokio::time::sleep(REPLAY_POLL).await;
    }
}
