//! Sums up a port's failed logins in the log.

use parking_lot::Mutex;
use quorate_model::PartitionMap;
use quorate_tasks::NextRun;
use quorate_throttle::{LoginAttempt, LoginFailures};
use std::sync::Arc;
use tokio::time::{Duration, Instant};

pub(super) const REPORT_EVERY: Duration = Duration::from_secs(60);
/// Origins of failed logins in a line of the log.
const NAMED_IN_LOG: usize = 10;

pub(super) struct FailureLog {
    port: &'static str,
    failures: Arc<Mutex<LoginFailures>>,
    /// When the next line may be written.
    pub(super) due: Instant,
}

impl FailureLog {
    pub(super) fn new(port: &'static str, failures: Arc<Mutex<LoginFailures>>) -> FailureLog {
        FailureLog { port, failures, due: Instant::now() }
    }

    pub(super) fn write_if_due(&mut self, map: &PartitionMap) -> NextRun {
        let now = Instant::now();
        if now < self.due {
            return NextRun::Within(self.due - now);
        }
        let (count, origins) = self.failures.lock().take_untold();
        if count == 0 {
            return NextRun::OnTrigger;
        }
        let describe = |(LoginAttempt { address, server, role }, times): &(LoginAttempt, u64)| {
            let server =
                server.and_then(|id| map.servers.get(&id)).map(|server| format!(" of {}", server.name));
            let address = address.map_or("an unknown address".to_owned(), |address| address.to_string());
            format!("{times} as {role:?}{} from {address}", server.unwrap_or_default())
        };
        let named = Vec::from_iter(origins.iter().take(NAMED_IN_LOG).map(describe));
        tracing::warn!(port = self.port, count, "logins have failed: {}", named.join(", "));
        self.due = now + REPORT_EVERY;
        NextRun::OnTrigger
    }
}
