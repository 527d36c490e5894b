//! Points at which tests can crash a coordinator.
//!
//! Enabled only if the environment variable `FAILPOINTS` is set at start, even if empty; otherwise a point
//! costs one relaxed load. Its value arms points in the syntax of the `fail` crate
//! (`name=return;name=1*off->return`), and the admin port can arm more. The action `return` sends SIGKILL:
//! nothing is flushed and no destructor runs.
//!
//! Orders have the points `coordinator::<phase>::before_<order>` and `…::after_<order>`. Proposals use
//! `record_<change>` in place of the order. Operations have `coordinator::<operation>::before_<step>` and
//! `…::after_<step>`, including `claim` and `end`. There is no static list: the daemon records the points
//! that it passes, so that a test can check its coverage.

use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

static ARMED: AtomicBool = AtomicBool::new(false);
static PASSED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Reads the environment. Called once, when a node starts.
pub fn arm_from_environment() -> Result<(), String> {
    let Ok(wanted) = std::env::var("FAILPOINTS") else { return Ok(()) };
    tracing::warn!(
        failpoints = wanted,
        "FAILPOINTS is set: this daemon may be told to die; never in production"
    );
    ARMED.store(true, Ordering::Release);
    for one in wanted.split(';').filter(|one| !one.is_empty()) {
        let (name, action) =
            one.split_once('=').ok_or_else(|| format!("FAILPOINTS: {one:?} has no action"))?;
        fail::cfg(name, action)?;
    }
    Ok(())
}

/// Arms one point in this process. Refused unless failpoints are enabled.
pub fn arm(name: &str, action: &str) -> Result<(), String> {
    if !is_armed() {
        return Err("this node was not started with FAILPOINTS in its environment".to_owned());
    }
    tracing::warn!(name, action, "a failpoint was armed");
    fail::cfg(name, action)
}

pub fn is_armed() -> bool {
    ARMED.load(Ordering::Relaxed)
}

/// The points that this process has passed. Empty unless failpoints are enabled.
pub fn passed() -> Vec<String> {
    PASSED.lock().iter().cloned().collect()
}

/// Kills the process if this point is armed.
pub fn hit(scope: &str, when: &str, step: &str) {
    if !is_armed() {
        return;
    }
    hit_named(&name(scope, when, step));
}

/// Whether this point has an action.
pub(super) fn is_set(scope: &str, when: &str, step: &str) -> bool {
    is_armed() && fail::list().iter().any(|(set, _)| *set == name(scope, when, step))
}

fn name(scope: &str, when: &str, step: &str) -> String {
    format!("coordinator::{}::{when}_{}", scope.replace(' ', "_"), step.replace(' ', "_"))
}

/// Like [`hit`], for a point outside the coordinator.
pub fn hit_named(name: &str) {
    if fires(name) {
        tracing::warn!(name, "dying at a failpoint");
        let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
    }
}

/// Passes a point, and tells whether its action is `return`.
pub fn fires(name: &str) -> bool {
    is_armed() && {
        PASSED.lock().insert(name.to_owned());
        fail::eval(name, |_| ()).is_some()
    }
}
