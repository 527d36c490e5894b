//! Which replicas are known to be damaged, and how far a database's scrubs are. Both are facts of the database.

use crate::facts::FactKey;
use crate::facts::travel::with_rule;
use crate::{Command, Database, Event, EventKind, Facts, PartitionMap, ReplicaId};
use serde::{Deserialize, Serialize};
use std::ops::Bound;

const DAMAGED: &str = with_rule("damaged.");
/// Begins a fact for each file that [`Damage::may_have_spread`] in. It outlasts the replica.
const OVERWRITTEN: &str = with_rule("overwritten.");
const SCRUBBED: &str = with_rule("scrubbed");
/// Grows with each `CHECK DATABASE`.
pub const SCRUB_REQUEST: FactKey<u64> = FactKey::for_database("scrub_request");

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Damage {
    pub reason: String,
    /// The file that lacks pages. No checksum shows that, so the damage lasts as long as the file.
    pub short_file: Option<String>,
    /// The primary has written at the end of its short file. If it has added pages, their WAL has replaced the missing
    /// ones on all replicas.
    pub may_have_spread: bool,
    /// By `REBUILD REPLICA`.
    pub is_requested: bool,
    /// The end of the last scrub before the mark, which [`PartitionMap::mark_damaged`] fills in.
    pub last_scrub_ms: u64,
}

/// The last scrub that came to its end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScrubRecord {
    /// The [`SCRUB_REQUEST`] at its start.
    pub request: u64,
    pub ended_ms: u64,
    /// The end of the last one that left no voter out.
    pub whole_ms: Option<u64>,
    /// Those that were read from the first page to the last.
    pub replicas: Vec<ReplicaId>,
}

impl ScrubRecord {
    pub fn command(&self, database: &Database) -> Command {
        let facts = [(SCRUBBED.to_owned(), serde_json::to_string(self).unwrap_or_default())].into();
        Command::SetDatabaseFacts { database: database.id, facts }
    }
}

impl PartitionMap {
    /// Of dropped replicas too.
    fn damage_marks(&self, database: &Database) -> impl Iterator<Item = (ReplicaId, &str)> {
        let facts = self.database_facts.get(&database.id).into_iter();
        let from =
            facts.flat_map(|facts| facts.range::<str, _>((Bound::Included(DAMAGED), Bound::Unbounded)));
        from.map_while(|(name, text)| {
            Some((ReplicaId::from_standby_name(name.strip_prefix(DAMAGED)?)?, text.as_str()))
        })
    }

    /// The replicas that are known to be damaged.
    pub fn damaged(&self, database: &Database) -> impl Iterator<Item = ReplicaId> {
        let marked = self.damage_marks(database).map(|(replica, _)| replica);
        marked.filter(|replica| database.copies().any(|copy| copy == *replica))
    }

    pub fn is_damaged(&self, database: &Database, replica: ReplicaId) -> bool {
        self.damaged(database).any(|marked| marked == replica)
    }

    pub fn damage(&self, database: &Database, replica: ReplicaId) -> Option<Damage> {
        let (_, text) = self.damage_marks(database).find(|(marked, _)| *marked == replica)?;
        Some(serde_json::from_str(text).unwrap_or_default())
    }

    /// The files that may have lost rows on all replicas, each with the time at which that was found.
    pub fn overwritten(&self, database: &Database) -> impl Iterator<Item = (&str, u64)> {
        let facts = self.database_facts.get(&database.id).into_iter();
        let from =
            facts.flat_map(|facts| facts.range::<str, _>((Bound::Included(OVERWRITTEN), Bound::Unbounded)));
        from.map_while(|(name, ms)| Some((name.strip_prefix(OVERWRITTEN)?, ms.parse().unwrap_or(0))))
    }

    /// Whether a damaged replica must be kept, because no scrub has read the primary to its end since the mark. The
    /// primary may be damaged elsewhere.
    pub fn awaits_scrub(&self, database: &Database, replica: ReplicaId) -> bool {
        self.damage(database, replica).is_some_and(|damage| {
            let has_read = |last: ScrubRecord| {
                last.ended_ms != damage.last_scrub_ms && last.replicas.contains(&database.current.primary)
            };
            // A follower's copy is seeded from the owner's archive.
            !damage.is_requested
                && !database.is_following()
                && !self.scrub_record(database).is_some_and(has_read)
        })
    }

    /// Records the damage with an event, and forgets that of dropped replicas.
    pub fn mark_damaged(
        &self,
        database: &Database,
        replica: ReplicaId,
        damage: &Damage,
        now_ms: u64,
    ) -> Command {
        let dropped =
            self.damage_marks(database).filter(|(marked, _)| !database.replicas.contains_key(marked));
        let mut facts =
            Facts::from_iter(dropped.map(|(marked, _)| (format!("{DAMAGED}{marked}"), String::new())));
        let damage = Damage {
            last_scrub_ms: self.scrub_record(database).map_or(0, |last| last.ended_ms),
            ..damage.clone()
        };
        facts.insert(format!("{DAMAGED}{replica}"), serde_json::to_string(&damage).unwrap_or_default());
        let spread = damage.short_file.iter().filter(|_| damage.may_have_spread);
        facts.extend(spread.map(|file| (format!("{OVERWRITTEN}{file}"), now_ms.to_string())));
        let node = database.node_of(replica).map(|node| self.name_of(node)).unwrap_or_default();
        let event = Event {
            id: 0,
            at_ms: now_ms,
            database: database.id,
            target: self.full_name(database),
            kind: EventKind::Damaged,
            epoch: database.epoch,
            reason: format!("{replica} on {node}: {}", damage.reason),
            reported_by: None,
            from: Some(replica),
            to: None,
            steps: Vec::new(),
        };
        Command::WithEvent {
            command: Box::new(Command::SetDatabaseFacts { database: database.id, facts }),
            event,
        }
    }

    pub fn scrub_record(&self, database: &Database) -> Option<ScrubRecord> {
        serde_json::from_str(self.database_facts.get(&database.id)?.get(SCRUBBED)?).ok()
    }
}

pub fn mark_sound(database: &Database, replica: ReplicaId) -> Command {
    Command::SetDatabaseFacts {
        database: database.id,
        facts: [(format!("{DAMAGED}{replica}"), String::new())].into(),
    }
}

/// The file is gone, because its table was dropped or rewritten.
pub fn forget_overwritten(database: &Database, file: &str) -> Command {
    Command::SetDatabaseFacts {
        database: database.id,
        facts: [(format!("{OVERWRITTEN}{file}"), String::new())].into(),
    }
}
