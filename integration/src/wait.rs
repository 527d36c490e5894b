//! Polls for a condition. A timeout reports the last state seen.

use anyhow::bail;
use std::fmt::Debug;
use std::time::{Duration, Instant};

pub const POLL: Duration = Duration::from_millis(25);
const LONGEST_POLL: Duration = Duration::from_millis(250);

/// Probes cost the daemons CPU time, so a long wait polls less often. It ends at most a tenth later for that.
fn pause_after(waited: Duration) -> Duration {
    (waited / 10).clamp(POLL, LONGEST_POLL)
}

/// Polls until `probe` returns `Ok(Ok(value))`. `Ok(Err(seen))` and `Err(error)` mean not yet.
pub async fn until<T, S: Debug>(
    what: &str,
    limit: Duration,
    mut probe: impl AsyncFnMut() -> anyhow::Result<Result<T, S>>,
) -> anyhow::Result<T> {
    let started = Instant::now();
    let mut seen = String::from("nothing");
    loop {
        // A probe that hangs (a paused node takes connections and never answers) must not outlive the limit.
        let left = limit.saturating_sub(started.elapsed());
        match tokio::time::timeout(left, probe()).await {
            Ok(Ok(Ok(value))) => return Ok(value),
            Ok(Ok(Err(state))) => seen = format!("{state:?}"),
            Ok(Err(error)) => seen = format!("error: {error:#}"),
            Err(_) => seen = format!("{seen}, and then no answer"),
        }
        tokio::time::sleep(pause_after(started.elapsed())).await;
        if started.elapsed() >= limit {
            bail!("{what}: not within {limit:?}; last seen: {seen}");
        }
    }
}

/// Like [`until`], for a synchronous condition.
pub async fn until_true(what: &str, limit: Duration, mut probe: impl FnMut() -> bool) -> anyhow::Result<()> {
    until(what, limit, async || Ok(if probe() { Ok(()) } else { Err(()) })).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn says_what_was_last_seen() {
        let limit = Duration::from_millis(60);
        let error = until::<(), _>("seven", limit, async || Ok(Err(6))).await.unwrap_err();
        assert!(error.to_string().contains("last seen: 6"), "{error}");
    }

    #[tokio::test]
    async fn a_probe_that_hangs_ends_at_the_limit() {
        let limit = Duration::from_millis(60);
        let hung = until::<(), ()>("never", limit, async || std::future::pending().await).await;
        assert!(hung.is_err());
    }
}
