//! What a statement does in each life-cycle state of the databases that it names. Pure.
//!
//! The table of statements gives each one a rule, and [`execute`](crate::execute) enforces it.

mod refusal;
pub(crate) mod rules;

use quorate_model::{ActivityState, DatabaseName, Existence, Home, PartitionMap, SqlError};
use refusal::StateRefusal;

#[derive(Clone, Copy, Debug)]
pub struct LifecycleRule {
    verdict: fn(Part) -> Verdict,
    /// The verdict on each database that the statement names after its first.
    of_others: fn(Part) -> Verdict,
    /// Whether a stale map must not let the statement pass.
    pub(crate) needs_current_map: bool,
}

/// One of the three parts of a state. A refusal for any part wins over a wake.
#[derive(Clone, Copy, Debug)]
enum Part {
    Existence(Existence),
    Home(Home),
    Activity(ActivityState),
}

enum Verdict {
    Run,
    /// The statement fails with the SQLSTATE `or_else` if the database does not wake.
    WakeFirst {
        or_else: &'static str,
    },
    Refuse(StateRefusal),
}

enum StatementStart {
    Now,
    AfterWake { or_else: &'static str },
}

impl LifecycleRule {
    /// For a statement that fails by itself if a stale map lets it pass, as when the leader refuses its command. Such a
    /// statement starts without a read barrier, and so also without a majority.
    const fn by_local_map(verdict: fn(Part) -> Verdict) -> LifecycleRule {
        LifecycleRule { verdict, of_others: verdict, needs_current_map: false }
    }

    const fn by_current_map(verdict: fn(Part) -> Verdict) -> LifecycleRule {
        LifecycleRule { verdict, of_others: verdict, needs_current_map: true }
    }

    const fn with_others(self, others: LifecycleRule) -> LifecycleRule {
        let needs_current_map = self.needs_current_map || others.needs_current_map;
        LifecycleRule { verdict: self.verdict, of_others: others.verdict, needs_current_map }
    }

    /// Returns the databases to wake first, each with the SQLSTATE for a failed wake. Any refusal wins over them.
    pub(crate) fn decide<'n>(
        &self,
        map: &PartitionMap,
        names: &'n [DatabaseName],
    ) -> Result<Vec<(&'n DatabaseName, &'static str)>, SqlError> {
        let mut wakes = Vec::new();
        for (position, name) in names.iter().enumerate() {
            let verdict = if position == 0 { self.verdict } else { self.of_others };
            if let StatementStart::AfterWake { or_else } = Self::decide_one(verdict, map, name)? {
                wakes.push((name, or_else));
            }
        }
        Ok(wakes)
    }

    /// A name means a dropped database only if no other has it. An unknown name is left to the statement.
    fn decide_one(
        verdict: fn(Part) -> Verdict,
        map: &PartitionMap,
        name: &DatabaseName,
    ) -> Result<StatementStart, SqlError> {
        let dropped = || {
            let server = map.server_named(&name.server)?.id;
            let mut records = map.tenants.dropped.values().map(|kept| &kept.record);
            records.find(|record| record.server == server && record.name == name.database)
        };
        let database = map.database_named(&name.server, &name.database).or_else(dropped);
        let state = database.and_then(|database| map.lifecycle(database.id));
        let Some((database, state)) = database.zip(state) else { return Ok(StatementStart::Now) };
        let mut start = StatementStart::Now;
        for part in [Part::Existence(state.existence), Part::Home(state.home), Part::Activity(state.activity)]
        {
            match verdict(part) {
                Verdict::Run => {}
                Verdict::WakeFirst { or_else } => start = StatementStart::AfterWake { or_else },
                Verdict::Refuse(refusal) => return Err(refusal.error(map, database, part)),
            }
        }
        Ok(start)
    }
}
