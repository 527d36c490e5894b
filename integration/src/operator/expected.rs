//! What clients may expect of each region after the steps so far. Nothing here does I/O.

use super::view::FullName;
use crate::regions::RegionSide;
use quorate_operator::{OperatorCheck, OperatorFailure};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Index, IndexMut};
use std::time::SystemTime;

/// The settings that follow a server to the other region. Each region has its own retention.
pub const LIMITS: [&str; 2] = ["sessions", "tier"];
pub const RETENTION: &str = "archive_keep";

#[derive(Default)]
pub struct ExpectedPair([ExpectedRegion; 2]);

#[derive(Default)]
pub struct ExpectedRegion {
    pub servers: BTreeMap<String, ExpectedServer>,
    /// The ids of the databases that the region serves.
    pub served: BTreeMap<FullName, String>,
    /// By id, also those that are dropped or follow now.
    pub databases: BTreeMap<String, ExpectedDatabase>,
    /// The id of the database that was dropped last, by its name.
    last_dropped: BTreeMap<FullName, String>,
    /// The servers that the other region has taken by force since the regions last agreed.
    pub failed_over: BTreeSet<String>,
    /// This and the following are as of the last time that the regions agreed.
    pub copies: BTreeMap<FullName, ExpectedCopy>,
    pub followed: BTreeSet<String>,
}

#[derive(Clone, Debug, Default)]
pub struct ExpectedServer {
    pub passwords: ExpectedPasswords,
    pub settings: ExpectedSettings,
}

#[derive(Clone, Debug, Default)]
pub struct ExpectedDatabase {
    pub rows: ExpectedRows,
    pub settings: ExpectedSettings,
    /// Whether the role `web` had a privilege in it at the last check.
    pub depends_on_role: bool,
    /// Whether its role `web` may differ from the server's, as the manual allows for a drill.
    pub has_own_role: bool,
    /// The name of its server, from a statement's drop of the database until that of the server.
    pub dropped_from: Option<String>,
    pub server_at_drop: Option<ExpectedServer>,
}

#[derive(Clone, Debug)]
pub struct ExpectedCopy {
    pub id: String,
    /// The database's id in the other region.
    pub origin: String,
    pub database: ExpectedDatabase,
}

impl Index<RegionSide> for ExpectedPair {
    type Output = ExpectedRegion;

    fn index(&self, side: RegionSide) -> &ExpectedRegion {
        &self.0[side as usize]
    }
}

impl IndexMut<RegionSide> for ExpectedPair {
    fn index_mut(&mut self, side: RegionSide) -> &mut ExpectedRegion {
        &mut self.0[side as usize]
    }
}

impl ExpectedRegion {
    pub fn serve(&mut self, name: FullName, id: String, database: ExpectedDatabase) {
        self.databases.insert(id.clone(), database);
        self.served.insert(name, id);
    }

    pub fn drop_database(&mut self, name: &FullName) {
        let Some(id) = self.served.remove(name) else { return };
        if let Some(database) = self.databases.get_mut(&id) {
            database.dropped_from = Some(name.0.clone());
        }
        self.last_dropped.insert(name.clone(), id);
    }

    /// With `is_archived`, a restore of one of its databases must bring the server back as it is now.
    pub fn drop_server(&mut self, name: &str, is_archived: bool) {
        let server = self.servers.remove(name).filter(|_| is_archived);
        for database in self.databases.values_mut() {
            if database.dropped_from.take_if(|from| from == name).is_some() {
                database.server_at_drop.clone_from(&server);
            }
        }
    }

    /// A database can be altered until its drop has ended.
    pub fn named_or_dropping(&mut self, name: &FullName) -> Option<&mut ExpectedDatabase> {
        if self.served.contains_key(name) || self.copies.contains_key(name) {
            return self.named(name);
        }
        self.databases.get_mut(self.last_dropped.get(name)?)
    }

    /// The database that the region serves or copies under this name.
    pub fn named(&mut self, name: &FullName) -> Option<&mut ExpectedDatabase> {
        match self.served.get(name) {
            Some(id) => self.databases.get_mut(id),
            None => self.copies.get_mut(name).map(|copy| &mut copy.database),
        }
    }
}

impl ExpectedDatabase {
    /// For data whose history no step has seen. It is expected to keep what it has.
    pub fn unknown() -> ExpectedDatabase {
        let mut unknown = ExpectedDatabase::default();
        ["commits", "settings", "roles"].into_iter().for_each(|topic| unknown.excuse(topic));
        unknown
    }

    /// Expects nothing more of what a statement has warned of.
    pub fn excuse(&mut self, warning: &str) {
        let mentions = |words: &[&str]| words.iter().any(|word| warning.contains(word));
        if mentions(&["commits", "archive ends"]) {
            self.rows = ExpectedRows { is_unknown: true, ..ExpectedRows::default() };
        }
        if mentions(&["settings", "limits", "tier"]) {
            self.settings = ExpectedSettings::unknown();
            self.server_at_drop.iter_mut().for_each(|server| server.settings = ExpectedSettings::unknown());
        }
        self.has_own_role |= mentions(&["roles"]);
    }
}

/// The values that are set on a server or a database itself.
#[derive(Clone, Debug, Default)]
pub struct ExpectedSettings {
    own: BTreeMap<String, String>,
    is_unknown: bool,
}

impl ExpectedSettings {
    pub fn unknown() -> ExpectedSettings {
        ExpectedSettings { own: BTreeMap::new(), is_unknown: true }
    }

    pub fn set(&mut self, name: &str, value: Option<String>) {
        self.own.remove(name);
        self.own.extend(value.map(|value| (name.to_owned(), value)));
    }

    pub fn take_limits_of(&mut self, owner: &ExpectedSettings) {
        LIMITS.into_iter().for_each(|name| self.set(name, owner.own.get(name).cloned()));
        self.is_unknown |= owner.is_unknown;
    }

    pub fn compare(&mut self, of: &str, found: BTreeMap<String, String>) -> Result<(), OperatorFailure> {
        OperatorCheck::Settings.require(self.is_unknown || self.own == found, || {
            format!("{of} has {found:?} and not {:?}", self.own)
        })?;
        *self = ExpectedSettings { own: found, is_unknown: false };
        Ok(())
    }
}

#[derive(Clone, Debug, Default)]
pub struct ExpectedRows {
    acknowledged: BTreeMap<u32, SystemTime>,
    /// These may be there or not.
    uncertain: BTreeSet<u32>,
    is_unknown: bool,
}

impl ExpectedRows {
    pub fn attempt(&mut self, row: u32) {
        self.uncertain.insert(row);
    }

    pub fn acknowledge(&mut self, row: u32, now: SystemTime) {
        self.acknowledged.insert(row, now);
    }

    /// A statement has announced that later commits may be lost.
    pub fn whole_until(&mut self, time: SystemTime) {
        self.uncertain.extend(self.acknowledged.keys());
        self.acknowledged.retain(|_, acknowledged_at| *acknowledged_at <= time);
    }

    /// From then on, the rows that were found must stay.
    pub fn compare(
        &mut self,
        of: &str,
        found: &BTreeSet<u32>,
        now: SystemTime,
    ) -> Result<(), OperatorFailure> {
        let missing = Vec::from_iter(self.acknowledged.keys().filter(|row| !found.contains(row)));
        OperatorCheck::Rows.require(missing.is_empty(), || format!("{of} lacks the rows {missing:?}"))?;
        let is_known = |row: &&u32| self.acknowledged.contains_key(row) || self.uncertain.contains(row);
        let foreign = Vec::from_iter(found.iter().filter(|row| !is_known(row)));
        OperatorCheck::Name.require(self.is_unknown || foreign.is_empty(), || {
            format!("{of} has the rows {foreign:?} of another database")
        })?;
        let acknowledged = found.iter().map(|row| (*row, self.acknowledged.get(row).copied().unwrap_or(now)));
        *self = ExpectedRows { acknowledged: acknowledged.collect(), ..ExpectedRows::default() };
        Ok(())
    }
}

#[derive(Clone, Debug, Default)]
pub struct ExpectedPasswords {
    /// By role.
    pub current: BTreeMap<&'static str, String>,
    /// The passwords that must not log in, with their roles, the latest last.
    pub former: Vec<(&'static str, String)>,
}

impl ExpectedPasswords {
    pub fn set(&mut self, role: &'static str, password: Option<String>) {
        self.former.extend(self.current.remove(role).map(|former| (role, former)));
        self.current.extend(password.map(|password| (role, password)));
    }

    /// What this region has set by itself must no longer log in.
    pub fn take_from(&mut self, owner: &ExpectedPasswords) {
        let known = [&self.former, &owner.former].into_iter().flatten().cloned();
        let mut former = Vec::new();
        for login in known.chain(std::mem::take(&mut self.current)) {
            if owner.current.get(login.0) != Some(&login.1) && !former.contains(&login) {
                former.push(login);
            }
        }
        *self = ExpectedPasswords { current: owner.current.clone(), former };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::{Duration, UNIX_EPOCH};

    fn at(second: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(second)
    }

    #[test]
    fn only_an_announced_loss_is_accepted() {
        let mut rows = ExpectedRows::default();
        [1, 2, 3].into_iter().for_each(|row| rows.acknowledge(row, at(row.into())));
        let failure = |rows: &ExpectedRows, found: &[u32]| {
            rows.clone().compare("d", &found.iter().copied().collect(), at(9)).err().map(|of| of.check)
        };
        assert_eq!(failure(&rows, &[1, 2]), Some(OperatorCheck::Rows));
        assert_eq!(failure(&rows, &[1, 2, 3, 4]), Some(OperatorCheck::Name));
        rows.whole_until(at(2));
        assert_eq!([&[1, 2][..], &[1, 2, 3]].map(|found| failure(&rows, found)), [None, None]);
        assert_eq!(failure(&rows, &[1, 3]), Some(OperatorCheck::Rows));
    }

    #[test]
    fn a_password_of_the_losing_region_must_stop_working() {
        let [mut loser, mut winner] = <[ExpectedPasswords; 2]>::default();
        loser.set("admin", Some("lost".to_owned()));
        winner.set("admin", Some("real".to_owned()));
        loser.take_from(&winner);
        assert_eq!((loser.current, loser.former), (winner.current, vec![("admin", "lost".to_owned())]));
    }
}
