//! Gives each logical server's instances an operating-system user of their own.
//!
//! Nothing is recorded: a user is taken while it owns a data directory, and free again once that is deleted.

use super::user::{OsUser, UserError};
use parking_lot::Mutex;
use quorate_model::ServerId;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The users are `quorate-1`, `quorate-2` and so on, up to the first that does not exist.
const PREFIX: &str = "quorate-";
const MAX_USERS: usize = 10_000;

pub struct TenantUsers {
    /// For servers that get none of their own.
    pub shared: OsUser,
    own: Vec<OsUser>,
    /// Also covers servers whose directories do not exist yet.
    given: Mutex<BTreeMap<ServerId, u32>>,
}

impl TenantUsers {
    /// Blocking.
    pub fn find() -> Result<TenantUsers, UserError> {
        let numbered = (1..=MAX_USERS).map_while(|number| OsUser::named(&format!("{PREFIX}{number}")));
        let mut own = Vec::from_iter(numbered.take_while(|_| rustix::process::geteuid().is_root()));
        let shared = OsUser::for_instances()?;
        // A group in common would share the tunnels.
        let (mut uids, mut gids) = (BTreeSet::from([shared.uid()]), BTreeSet::from([0, shared.gid()]));
        own.retain(|user| uids.insert(user.uid()) && gids.insert(user.gid()));
        Ok(TenantUsers { shared, own, given: Mutex::default() })
    }

    /// An operator may have opened the way to the data for the shared user alone, and the node must still start.
    pub fn that_reach(mut self, directories: &[&Path]) -> TenantUsers {
        let reaches =
            |user: &OsUser| directories.iter().try_for_each(|directory| user.check_reaches(directory));
        if let Some(Err(error)) = self.own.first().map(reaches) {
            tracing::warn!(%error, "the users {PREFIX}N cannot be used");
            self.own.clear();
        }
        self
    }

    pub fn count(&self) -> usize {
        self.own.len()
    }

    pub fn with_uid(&self, uid: Option<u32>) -> &OsUser {
        self.own.iter().find(|user| Some(user.uid()) == uid).unwrap_or(&self.shared)
    }

    /// `owners`: of each data directory on this node, with its server if the map knows one. `is_here`: whether the map
    /// places a server on this node. Blocking.
    pub fn of(
        &self,
        server: ServerId,
        owners: impl FnOnce() -> Vec<(u32, Option<ServerId>)>,
        is_here: impl Fn(ServerId) -> bool,
    ) -> &OsUser {
        if self.own.is_empty() {
            return &self.shared;
        }
        let mut given = self.given.lock();
        if !given.contains_key(&server) {
            given.retain(|server, _| is_here(*server));
            let mut owners = owners();
            owners.extend(given.iter().map(|(server, uid)| (*uid, Some(*server))));
            let uids = Vec::from_iter(self.own.iter().map(OsUser::uid));
            match choose(server, &uids, &owners, users_with_processes) {
                Some(uid) => _ = given.insert(server, uid),
                None => tracing::warn!(
                    %server,
                    "all {} users {PREFIX}N are taken, so this server's instances share the user {} with others; hint: make \
                     more with make-users, and restart",
                    uids.len(),
                    self.shared.name()
                ),
            }
        }
        self.with_uid(given.get(&server).copied())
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
