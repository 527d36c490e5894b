//! Where the commits of a sleeping or dropped database end, and where its copies in the other region do.

use super::sleep::SLEPT_END;
use crate::facts::FactKey;
use crate::facts::travel::with_rule;
use crate::regions::news::{GeoCommand, ServerNews};
use crate::release::ReplayedFeature;
use crate::tenants::DroppedDatabase;
use crate::{Command, Database, DatabaseId, Facts, Lsn, PartitionMap};

/// A fact of a dropped database, and of its dropped copy: the [`PartitionMap::geo_id`] that they shared.
pub(crate) const SHARED_ID: &str = with_rule("end.geo_id");
/// Every acknowledged commit is before this position. A dropped database and its dropped copy have this fact.
pub(crate) const COMMITS_END: FactKey<u64> = FactKey::for_database("end.commits");
/// At least two copies have the WAL up to this position, or none has data if it is 0. A sleeping database has this fact too.
pub(crate) const COPIES_END: FactKey<u64> = FactKey::for_database("end.copies");

/// How the copies of a stopped database compare with its commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyEnd {
    Complete,
    /// The copies have not confirmed this much WAL.
    Short {
        bytes: u64,
    },
    /// No copy had been seeded.
    Empty,
    Unknown,
}

impl CopyEnd {
    fn of(commits: &FactKey<u64>, facts: Option<&Facts>) -> CopyEnd {
        match (commits.of(facts), COPIES_END.of(facts)) {
            (_, Some(0)) => CopyEnd::Empty,
            (Some(commits), Some(copies)) if copies >= commits => CopyEnd::Complete,
            (Some(commits), Some(copies)) => CopyEnd::Short { bytes: commits - copies },
            (None, _) | (_, None) => CopyEnd::Unknown,
        }
    }
}

impl DroppedDatabase {
    /// Adds the end that this region knows by itself.
    pub(crate) fn tell_end(&self, news: &mut ServerNews) {
        let (key, ends) = match self.record.is_following() {
            true => (COPIES_END, &mut news.copy_ends),
            false => (COMMITS_END, &mut news.commit_ends),
        };
        if let Some((id, end)) = self.facts.get(SHARED_ID).zip(key.of(Some(&self.facts))) {
            // Each undrop at the owner leaves another copy here.
            let told = ends.entry(id.clone()).or_default();
            *told = Lsn(end).max(*told);
        }
    }

    /// The fact that the other region's news change, with its new value.
    pub(crate) fn heard_end(&self, theirs: &ServerNews) -> Option<(&'static str, Option<String>)> {
        let id = self.facts.get(SHARED_ID)?;
        let is_back = theirs
            .manifest
            .as_ref()
            .is_some_and(|manifest| manifest.databases.contains_key(id) || manifest.turned_off.contains(id));
        let (key, end) = match self.record.is_following() {
            true if is_back => (COMMITS_END, None),
            true => (COMMITS_END, Some(theirs.commit_ends.get(id)?.0)),
            false => (COPIES_END, Some(theirs.copy_ends.get(id)?.0)),
        };
        (key.of(Some(&self.facts)) != end).then(|| (key.0, end.map(|end| end.to_string())))
    }
}

impl PartitionMap {
    /// For a database that sleeps or was dropped while it had copies, and for a dropped copy. `None` for all others.
    pub fn copy_end(&self, id: DatabaseId) -> Option<CopyEnd> {
        if let Some(kept) = self.tenants.dropped.get(&id) {
            let has_copy = kept.facts.contains_key(SHARED_ID) && self.geo(kept.record.server).is_some();
            return (has_copy || kept.record.is_following())
                .then(|| CopyEnd::of(&COMMITS_END, Some(&kept.facts)));
        }
        let sleeper = self.databases.get(&id).filter(|database| database.is_asleep())?;
        self.geo_of(sleeper).map(|_| CopyEnd::of(&SLEPT_END, self.database_facts.get(&id)))
    }

    /// The command that records how far the copies of a sleeping database are, unless the map says so already.
    pub fn record_copies_end(&self, database: &Database, end: Option<Lsn>) -> Option<Command> {
        let end = end.map(|end| end.0);
        let is_due = self.geo_of(database).is_some()
            && self.database_value(database.id, &COPIES_END) != end
            && self.supports_replayed(ReplayedFeature::Invariants);
        let text = end.map(|end| end.to_string()).unwrap_or_default();
        is_due.then(|| Command::SetDatabaseFacts {
            database: database.id,
            facts: [(COPIES_END.0.to_owned(), text)].into(),
        })
    }

    /// The command that records where the commits of a database end that was dropped awake, if it had copies.
    pub fn record_commits_end(&self, database: DatabaseId, end: Lsn) -> Option<Command> {
        let kept = self.tenants.dropped.get(&database).filter(|kept| kept.facts.contains_key(SHARED_ID))?;
        let command = GeoCommand::RecordEnd { database, drop: kept.number, end };
        kept.record.has_confirmed_primary().then_some(Command::Geo(command))
    }

    /// The facts that a dropped database keeps. `record` is from before the drop.
    pub(crate) fn facts_at_drop(&self, record: &Database) -> Facts {
        let mut facts = self.database_facts.get(&record.id).cloned().unwrap_or_default();
        if !record.is_following()
            && self.geo_of(record).is_some()
            && self.supports_replayed(ReplayedFeature::Invariants)
        {
            facts.insert(SHARED_ID.to_owned(), self.geo_id(record));
            match self.slept_end(record) {
                Some(end) => facts.extend([COMMITS_END.entry(end.0)]),
                None => facts.retain(|name, _| name != COPIES_END.0),
            }
        }
        facts
    }
}
