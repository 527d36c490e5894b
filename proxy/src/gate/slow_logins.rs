//! Notices that new backends do not start. That is only a hint, since a tenant can block its own logins: the agent
//! then times a login of its own.

use super::Gate;
use std::time::Duration;
use tokio::time::Instant;

const SLOW_LOGIN: Duration = Duration::from_millis(250);

impl Gate {
    pub(crate) fn begin_login(&self) {
        self.login_since.lock().get_or_insert_with(Instant::now);
    }

    pub(super) fn end_login(&self) {
        *self.login_since.lock() = None;
    }

    /// The age of a login that began a while ago, if no backend has started since. Each such login is reported once.
    pub fn take_slow_login(&self) -> Option<Duration> {
        self.login_since.lock().take_if(|since| since.elapsed() >= SLOW_LOGIN).map(|since| since.elapsed())
    }
}
