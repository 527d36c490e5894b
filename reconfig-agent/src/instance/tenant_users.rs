//! Gives each logical server's instances an operating-system user of their own.
//!
//! Nothing is recorded: a user is taken while it owns a data directory, and free again once that is deleted.

use super::make_users;
use super::user::{OsUser, UserError};
use parking_lot::Mutex;
use quorate_model::ServerId;
use quorate_tasks::once;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The users are `quorate-1`, `quorate-2` and so on, up to the first that does not exist.
const PREFIX: &str = "quorate-";
/// Further ids would reach those that distributions reserve.
const MAX_USERS: usize = 4_000;
/// So many more are made when fewer than half as many are free.
const MORE_USERS: usize = 100;
/// After a failure to make them.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

/// A cheap handle.
#[derive(Clone)]
pub struct TenantUsers {
    /// For servers that get none of their own.
    pub shared: OsUser,
    pool: Arc<Mutex<UserPool>>,
}

#[derive(Default)]
struct UserPool {
    own: Vec<OsUser>,
    /// Also covers servers whose directories do not exist yet.
    given: BTreeMap<ServerId, u32>,
    is_growing: bool,
    failed_at: Option<Instant>,
}

/// Blocking.
fn numbered(shared: &OsUser) -> Vec<OsUser> {
    let numbered = (1..=MAX_USERS).map_while(|number| OsUser::named(&format!("{PREFIX}{number}")));
    let mut own = Vec::from_iter(numbered.take_while(|_| rustix::process::geteuid().is_root()));
    // A group in common would share the tunnels.
    let (mut uids, mut gids) = (BTreeSet::from([shared.uid()]), BTreeSet::from([0, shared.gid()]));
    own.retain(|user| uids.insert(user.uid()) && gids.insert(user.gid()));
    own
}

impl TenantUsers {
    /// Blocking.
    pub fn find() -> Result<TenantUsers, UserError> {
        let shared = OsUser::for_instances()?;
        let pool = UserPool { own: numbered(&shared), ..UserPool::default() };
        Ok(TenantUsers { shared, pool: Arc::new(Mutex::new(pool)) })
    }

    /// An operator may have opened the way to the data for the shared user alone, and the node must still start.
    pub fn that_reach(self, directories: &[&Path]) -> TenantUsers {
        let reaches =
            |user: &OsUser| directories.iter().try_for_each(|directory| user.check_reaches(directory));
        let first = self.pool.lock().own.first().map(reaches);
        if let Some(Err(error)) = first {
            tracing::warn!(%error, "the users {PREFIX}N cannot be used");
            self.pool.lock().own.clear();
        }
        self
    }

    pub fn count(&self) -> usize {
        self.pool.lock().own.len()
    }

    pub fn with_uid(&self, uid: Option<u32>) -> OsUser {
        self.pool.lock().own.iter().find(|user| Some(user.uid()) == uid).unwrap_or(&self.shared).clone()
    }

    /// `owners`: of each data directory on this node, with its server if the map knows one. `here`: the servers that the
    /// map places on this node. `None` while its user is being made. Blocking.
    pub fn of(
        &self,
        server: ServerId,
        owners: impl FnOnce() -> Vec<(u32, Option<ServerId>)>,
        here: impl FnOnce() -> BTreeSet<ServerId>,
    ) -> Option<OsUser> {
        let mut pool = self.pool.lock();
        if !pool.own.is_empty() && !pool.given.contains_key(&server) {
            let here = here();
            pool.given.retain(|server, _| here.contains(server));
            let mut owners = owners();
            owners.extend(pool.given.iter().map(|(server, uid)| (*uid, Some(*server))));
            let uids = Vec::from_iter(pool.own.iter().map(OsUser::uid));
            let chosen = choose(server, &uids, &owners, users_with_processes);
            if chosen.is_none() || here.len() + MORE_USERS / 2 > uids.len() {
                self.grow(&mut pool, here.len().max(uids.len()) + MORE_USERS);
            }
            match chosen {
                Some(uid) => _ = pool.given.insert(server, uid),
                None if pool.is_growing => return None,
                None => tracing::warn!(
                    %server,
                    "all {} users {PREFIX}N are taken, so this server's instances share the user {} with others",
                    uids.len(),
                    self.shared.name()
                ),
            }
        }
        let uid = pool.given.get(&server).copied();
        drop(pool);
        Some(self.with_uid(uid))
    }

    fn grow(&self, pool: &mut UserPool, count: usize) {
        if pool.is_growing
            || pool.own.len() >= MAX_USERS
            || pool.failed_at.is_some_and(|at| at.elapsed() < RETRY_PAUSE)
        {
            return;
        }
        let (users, count) = (self.clone(), count.min(MAX_USERS));
        let making = async move {
            let (made, own) = (make_users::make(count), numbered(&users.shared));
            let mut pool = users.pool.lock();
            pool.is_growing = false;
            if own.len() > pool.own.len() {
                tracing::info!(users = own.len(), "more users for logical servers were made");
                pool.own = own;
            } else {
                tracing::warn!(
                    error = made.err(),
                    "no more users were made; hint: run make-users {count} as root"
                );
                pool.failed_at = Some(Instant::now());
            }
        };
        let make = move || futures::executor::block_on(once("instance.make_users", making));
        pool.is_growing = std::thread::Builder::new().name("make-users".to_owned()).spawn(make).is_ok();
    }
}

/// The user that only this server has, or else a free one. A user that still runs a process is not free: the tenant that
/// had it may have left that behind.
fn choose(
    server: ServerId,
    uids: &[u32],
    owners: &[(u32, Option<ServerId>)],
    running: impl FnOnce() -> BTreeSet<u32>,
) -> Option<u32> {
    let of_others: BTreeSet<u32> =
        owners.iter().filter(|(_, of)| *of != Some(server)).map(|(uid, _)| *uid).collect();
    // Starting at the server's id, a user is rarely given again soon.
    let first = usize::try_from(server.0 % uids.len().max(1) as u64).ok()?;
    let mut free = uids[first..].iter().chain(&uids[..first]).copied().filter(|uid| !of_others.contains(uid));
    free.clone().find(|uid| owners.contains(&(*uid, Some(server)))).or_else(|| {
        let running = running();
        free.find(|uid| !running.contains(uid))
    })
}

fn users_with_processes() -> BTreeSet<u32> {
    // A process can hide the owner of its files, but not that of its directory.
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.filter_map(|process| Some(process.metadata().ok()?.uid())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_keeps_its_user_and_never_gets_anothers() {
        let (this, other) = (Some(ServerId(3)), Some(ServerId(4)));
        let choose = |owners: &[_], running: &[u32]| {
            choose(ServerId(3), &[10, 11, 12], owners, || running.iter().copied().collect())
        };
        assert_eq!(choose(&[(12, this), (999, this)], &[12]), Some(12));
        assert_eq!(choose(&[(10, other)], &[11]), Some(12));
        assert_eq!(
            choose(&[(10, this), (10, other)], &[]),
            Some(11),
            "directories of two machines were mixed"
        );
        assert_eq!(choose(&[(10, other), (11, None)], &[12]), None);
    }
}
