//! Logs in to the tenant's database, whose files can fail while the maintenance database works.
//!
//! Only a client that got no backend causes such a login. It is then repeated until it succeeds, also after
//! a restart as a standby. A tenant can forbid the login or delay it by a lock, so only an error of the files counts
//! against the replica, and only a wait that no lock explains.

use super::{OVERLOAD_PATIENCE, PROBE_DEADLINE};
use crate::instance::Inner;
use crate::instance::error::InstanceError;
use crate::instance::patience::Asked;
use crate::instance::session::SqlSession;
use quorate_tasks::spawn_once;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::task::AbortOnDropHandle;

/// A slower login goes on in the probe's next round.
const ROUND_WAIT: Duration = Duration::from_millis(100);
/// A login that has waited this long for no lock may hang on the database's files.
const HANG_AFTER: Duration = Duration::from_secs(1);

/// What keeps a login from ending.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LoginObstacle {
    CatalogLock,
    Unknown,
}

#[derive(Default)]
pub struct TenantProbe {
    /// A client got no backend, or the last login said nothing about the database.
    is_requested: bool,
    /// A login goes on while the postmaster runs, or backends that wait for a tenant's lock would pile up. It is a task,
    /// since its queries would miss their deadlines between the probe's rounds.
    login: Option<AbortOnDropHandle<Result<Option<String>, InstanceError>>>,
    refusal: Option<String>,
    /// What the pending login waits for, and since when.
    wait: Option<(LoginObstacle, Instant)>,
    /// At some look during that wait, no process of the instance waited for a CPU. It stays set, because later looks may
    /// see unrelated work.
    has_blocked: bool,
}

impl TenantProbe {
    pub fn request_login(&mut self) {
        self.is_requested = true;
    }

    /// Returns the error of the files that ended the latest login.
    pub async fn refusal(&mut self, inner: &Arc<Inner>, postmaster: u32) -> Option<String> {
        if !self.is_requested && self.login.is_none() && !*inner.has_tenant_file_error.lock() {
            return None;
        }
        let login = self.login.get_or_insert_with(|| {
            self.is_requested = false;
            AbortOnDropHandle::new(spawn_once("instance.tenant_login", log_in(inner.clone())))
        });
        if let Ok(outcome) = tokio::time::timeout(ROUND_WAIT, login).await {
            self.login = None;
            self.wait = None;
            self.refusal = None;
            if let Ok(Ok(refusal)) = outcome {
                *inner.has_tenant_file_error.lock() = refusal.is_some();
                self.refusal = refusal;
            } else {
                self.is_requested = true;
            }
        } else {
            // Before the query, because a backend that has just answered is often still ready to run.
            let is_starved = Asked::new(postmaster).is_ready_to_run();
            self.note_wait(login_obstacle(inner).await, is_starved, Instant::now());
            *inner.has_tenant_file_error.lock() |= self.unexplained_wait(Instant::now()) >= HANG_AFTER;
        }
        self.refusal.clone()
    }

    /// A look whose query failed changes nothing, since the login is still pending.
    fn note_wait(&mut self, obstacle: Option<LoginObstacle>, is_starved: bool, now: Instant) {
        let Some(obstacle) = obstacle else { return };
        self.wait.take_if(|(before, _)| *before != obstacle);
        self.wait.get_or_insert((obstacle, now));
        self.has_blocked = self.unexplained_wait(now) >= HANG_AFTER && (self.has_blocked || !is_starved);
    }

    /// Describes a login that hangs. `is_overloaded` says that most nodes are slow.
    pub fn hang(&self, patience: Duration, is_overloaded: bool, now: Instant) -> Option<String> {
        let excess = self.unexplained_wait(now).checked_sub(HANG_AFTER + patience)?;
        (excess >= OVERLOAD_PATIENCE || self.has_blocked && !is_overloaded)
            .then(|| "a login to the tenant's database hangs".to_owned())
    }

    fn unexplained_wait(&self, now: Instant) -> Duration {
        self.waiting_since(LoginObstacle::Unknown).map_or(Duration::ZERO, |since| now - since)
    }

    pub fn is_waiting(&self) -> bool {
        self.wait.is_some()
    }

    pub fn waiting_since(&self, obstacle: LoginObstacle) -> Option<Instant> {
        self.wait.filter(|(found, _)| *found == obstacle).map(|(_, since)| since)
    }
}

/// `None` if the instance does not answer, which the probe of the maintenance database judges.
async fn login_obstacle(inner: &Inner) -> Option<LoginObstacle> {
    // A backend that logs in has no activity yet, or since PostgreSQL 18 the state `starting`.
    const LOCKED_LOGINS: &str = "SELECT 1 FROM pg_locks WHERE NOT granted AND pid NOT IN \
        (SELECT pid FROM pg_stat_get_activity(NULL) WHERE state IS DISTINCT FROM 'starting') LIMIT 1";
    let locked = inner.sessions.rows("looking for lock waits", LOCKED_LOGINS, PROBE_DEADLINE).await.ok()?;
    Some(if locked.is_empty() { LoginObstacle::Unknown } else { LoginObstacle::CatalogLock })
}

/// Fails if the attempt says nothing about the database.
async fn log_in(inner: Arc<Inner>) -> Result<Option<String>, InstanceError> {
    const WHAT: &str = "finding the tenant's database";
    const TENANT: &str = "SELECT datname, xmin, current_setting('event_triggers', true) IS NOT NULL \
        FROM pg_database WHERE datname NOT IN (current_database(), 'template0', 'template1') ORDER BY oid LIMIT 1";
    let Some(before) = inner.sessions.rows(WHAT, TENANT, PROBE_DEADLINE).await?.pop() else {
        return Ok(None);
    };
    let name: String = before.get(0)?;
    let has_login_triggers = before.is_true(2)?;
    match SqlSession::check_login(&name, &inner.paths.sockets, has_login_triggers).await {
        Err(error) if error.is_busy() || error.is_not_ready() => Err(error),
        Err(InstanceError::Sql { sqlstate, message, .. }) => {
            let after = inner.sessions.rows(WHAT, TENANT, PROBE_DEADLINE).await?.pop();
            let is_unchanged = after.is_some_and(|after| after.text(1) == before.text(1));
            Ok(is_file_error(&sqlstate, &message, is_unchanged).then_some(message))
        }
        other => other.map(|()| None),
    }
}

/// Judges a refusal of the superuser. `is_unchanged` says that nobody altered or dropped the database meanwhile.
fn is_file_error(sqlstate: &str, message: &str, is_unchanged: bool) -> bool {
    match sqlstate {
        // Only the operating system denies the superuser a permission.
        "42501" | "42809" | "58P01" | "58030" | "XX001" | "XX002" => true,
        // PostgreSQL reports a missing directory as a missing database.
        "3D000" => is_unchanged,
        // The file PG_VERSION is missing or damaged.
        "22023" => message.starts_with("\"base/"),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the login hangs at each of the looks, which are a second apart.
    fn hangs(looks: &[(Option<LoginObstacle>, bool)], is_overloaded: bool) -> Vec<bool> {
        let (mut probe, began) = (TenantProbe::default(), Instant::now());
        let look = |(second, (obstacle, is_starved)): (u64, &(Option<LoginObstacle>, bool))| {
            let now = began + Duration::from_secs(second);
            probe.note_wait(*obstacle, *is_starved, now);
            probe.hang(Duration::ZERO, is_overloaded, now).is_some()
        };
        (0..).zip(looks).map(look).collect()
    }

    #[test]
    fn other_work_of_the_instance_does_not_excuse_a_blocked_login() {
        let (starved, blocked) =
            ((Some(LoginObstacle::Unknown), true), (Some(LoginObstacle::Unknown), false));
        let (locked, unanswered) = ((Some(LoginObstacle::CatalogLock), false), (None, true));
        let looks = [blocked, starved, blocked, starved, unanswered, locked, starved, starved];
        assert_eq!(hangs(&looks, false), [false, false, true, true, true, false, false, false]);
        assert_eq!(hangs(&looks, true), [false; 8]);
        let first_hang = hangs(&[starved; 40], true).iter().position(|hangs| *hangs);
        assert_eq!(first_hang, Some((HANG_AFTER + OVERLOAD_PATIENCE).as_secs() as usize));
    }

    #[test]
    fn unreadable_missing_and_damaged_files_count() {
        for (sqlstate, message) in [
            ("42501", "could not open file \"base/16399/2601\": Operation not permitted"),
            ("58P01", "could not open file \"base/16399/2601\": No such file or directory"),
            ("XX001", "invalid page in block 0 of relation base/16399/2601"),
            ("22023", "\"base/16399\" is not a valid data directory"),
            ("3D000", "database \"app\" does not exist"),
        ] {
            assert!(is_file_error(sqlstate, message, true), "{message}");
        }
    }

    #[test]
    fn refusals_that_a_tenant_can_cause_do_not_count() {
        for (sqlstate, message, is_unchanged) in [
            ("55000", "database \"app\" is not currently accepting connections", true),
            ("53300", "sorry, too many clients already", true),
            ("22023", "invalid value for parameter \"TimeZone\": \"base/1\"", true),
            ("40P01", "deadlock detected", true),
            ("3D000", "database \"app\" does not exist", false),
        ] {
            assert!(!is_file_error(sqlstate, message, is_unchanged), "{message}");
        }
    }
}
