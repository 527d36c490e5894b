//! What the agent's measurement of progress asks of an instance. None of it runs a query.

use super::patience::{Asked, children};
use super::process::PostmasterProcess;
use super::settings::SUPERUSER;
use super::{Instance, orphan};
use quorate_model::Lsn;
use rustix::process::Signal;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// What a primary's latest probe has found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InstanceWaits {
    /// The end of the WAL on its disk.
    pub flushed: Lsn,
    /// How long a process has waited for that end to advance.
    pub flush: Duration,
    /// How long the daemon has tried to log in. That login waits for no lock or limit of the tenant.
    pub backend: Duration,
}

impl Instance {
    fn running_postmaster(&self) -> Option<Arc<PostmasterProcess>> {
        self.inner.postmaster.lock().clone()
    }

    pub(crate) fn waits(&self) -> InstanceWaits {
        let Some(postmaster) = self.running_postmaster() else { return InstanceWaits::default() };
        let probe = postmaster.probe.lock();
        let login_since = probe.login_since.into_iter().chain(probe.tenant_login_since).min();
        InstanceWaits {
            flushed: probe.flushed,
            flush: probe.flush_since.map_or(Duration::ZERO, |since| since.elapsed()),
            backend: login_since.map_or(Duration::ZERO, |since| since.elapsed()),
        }
    }

    /// How long logins to the tenant's database have waited for a lock.
    pub(crate) fn catalog_locked_for(&self) -> Duration {
        let since =
            self.running_postmaster().and_then(|postmaster| postmaster.probe.lock().catalog_locked_since);
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// How long the latest postmaster has refused logins, including the daemon's.
    pub(crate) fn refused_for(&self) -> Duration {
        self.inner.refused_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Makes the probe log in anew, because a client's login of this age is slow or has failed.
    pub(crate) fn probe_login(&self, age: Duration) {
        if let Some(postmaster) = self.running_postmaster() {
            postmaster.probe.lock().client_login_since.get_or_insert(Instant::now() - age);
        }
    }

    /// While most nodes are slow, the instance may fail its probes for longer.
    pub(crate) fn set_overloaded(&self, is_overloaded: bool) {
        if let Some(postmaster) = self.running_postmaster() {
            postmaster.probe.lock().is_overloaded = is_overloaded;
        }
    }

    /// Whether a lack of processors can explain a wait.
    pub(crate) fn is_starved(&self) -> bool {
        self.running_postmaster().is_some_and(|postmaster| Asked::new(postmaster.pid).is_ready_to_run())
    }

    /// A stopped walsender keeps its standby's slot, and PostgreSQL cannot lose one process and go on. An immediate
    /// shutdown would wait for it. The gate releases nothing once the postmaster is dead (safety:stable-reads).
    pub(crate) fn end_if_walsender_is_stopped(&self) {
        let Some(postmaster) = self.running_postmaster() else { return };
        let title = format!("walsender {SUPERUSER} ");
        let is_walsender = |pid: u32| {
            std::fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains(&title))
        };
        let has_one =
            children(postmaster.pid).into_iter().any(|pid| orphan::is_stopped(pid) && is_walsender(pid));
        if has_one && !orphan::is_stopped(postmaster.pid) {
            postmaster.fail(Signal::KILL, "a stopped walsender held a secondary's slot");
        }
    }
}
