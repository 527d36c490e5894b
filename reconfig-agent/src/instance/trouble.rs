//! What keeps an instance that runs and answers from being of use. Its tunnel knows a part of it.

use super::Instance;
use super::session::lock;
use crate::tunnel::Ledger;
use std::sync::Arc;
use std::time::Duration;

/// A standby that flushes nothing of what it gets for so long is stuck: its disk is full, or hangs.
const STUCK_AFTER: Duration = Duration::from_secs(5);

impl Instance {
    /// Its log comes through this tunnel. Told once, before the first start.
    pub fn follow_through(&self, tunnel: Arc<Ledger>) {
        // A second tunnel would be another instance's.
        let _ = self.inner.tunnel.set(tunnel);
    }

    /// Whether this standby asks in vain for log that its primary has recycled. It will never stream.
    pub fn is_log_gone(&self) -> bool {
        self.inner.tunnel.get().is_some_and(|tunnel| tunnel.is_log_gone())
    }

    /// Why it is not to be relied on although it runs, or cannot be started.
    pub fn trouble(&self, leads: bool) -> Option<String> {
        if let Some(missing) = self.inner.pg.missing() {
            return Some(missing.to_string());
        }
        if let Some(refusal) = &*lock(&self.inner.refusal) {
            return Some(format!("it takes no new sessions: {refusal}"));
        }
        let stuck = self.inner.tunnel.get().filter(|_| !leads)?.takes_no_log_for()?;
        (stuck >= STUCK_AFTER)
            .then(|| format!("it has flushed nothing of the log that it gets for {} s", stuck.as_secs()))
    }
}
