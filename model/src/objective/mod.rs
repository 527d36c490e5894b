//! What a database is promised and what it may use at most. Since 0.5.
//!
//! Objectives are stored as text, like [`crate::facts`], so a later release can add a term. A database gets its
//! server's tier, then its server's values, then its own values. A tier of its own replaces all that it inherits.

mod promises;
mod term;
mod tiers;
mod units;

pub use promises::{CORES_FACT, DISK_FACT, MEMORY_FACT, Promised};
pub use term::Term;
pub use tiers::BUILT_IN_TIERS;
pub use units::Unit;

use crate::{Database, Facts, PartitionMap, ServerId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The name under which a server or a database stores its tier.
pub const TIER: &str = "tier";
/// The stored value that lifts an inherited limit.
pub const UNLIMITED: &str = "unlimited";
/// Begins the names of a database's facts that are its objective.
pub const FACT_PREFIX: &str = "objective.";
/// Tiers of the operator's own.
pub const MAX_TIERS: usize = 256;

/// The tiers and the objectives of servers. Those of databases are among their facts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Objectives {
    pub tiers: BTreeMap<String, Facts>,
    pub servers: BTreeMap<ServerId, Facts>,
}

/// Whose objective a command changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectiveOwner {
    Tier(String),
    Server(String),
    Database { server: String, name: String },
}

/// A value for each [`Term`] that has one, in its [`Unit`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Objective([Option<u64>; Term::ALL.len()]);

impl Objective {
    pub fn get(&self, term: Term) -> Option<u64> {
        self.0[term as usize]
    }

    pub fn with(mut self, term: Term, value: u64) -> Objective {
        self.0[term as usize] = Some(value);
        self
    }

    pub fn is_empty(&self) -> bool {
        *self == Objective::default()
    }

    /// Applies the stored values on top of these.
    fn under(mut self, stored: &Facts) -> Objective {
        for term in Term::ALL {
            if let Some(value) = stored.get(term.name()) {
                self.0[term as usize] = value.parse().ok();
            }
        }
        self
    }

    /// Why the values do not go together, if they do not.
    pub fn contradiction(&self) -> Option<String> {
        let (promised, most) = self.get(Term::Cpu).zip(self.get(Term::CpuMax))?;
        (promised > most).then(|| {
            format!("cpu = {} is more than cpu_max = {}", Unit::Cores.show(promised), Unit::Cores.show(most))
        })
    }
}

impl PartitionMap {
    pub fn tier(&self, name: &str) -> Option<Objective> {
        tiers::built_in(name).or_else(|| Some(Objective::default().under(self.objectives.tiers.get(name)?)))
    }

    /// What the server's databases inherit.
    pub fn server_objective(&self, server: ServerId) -> Objective {
        self.objectives
            .servers
            .get(&server)
            .map(|own| self.layered(Objective::default(), own))
            .unwrap_or_default()
    }

    /// The objective in force.
    pub fn objective(&self, database: &Database) -> Objective {
        self.layered(self.server_objective(database.server), &self.own_objective(database))
    }

    /// What was set on the database itself.
    pub fn own_objective(&self, database: &Database) -> Facts {
        let facts = self.database_facts.get(&database.id).into_iter().flatten();
        facts
            .filter_map(|(name, value)| Some((name.strip_prefix(FACT_PREFIX)?.to_owned(), value.clone())))
            .collect()
    }

    /// `own` on top of `inherited`, or of its tier if it names one.
    pub fn layered(&self, inherited: Objective, own: &Facts) -> Objective {
        own.get(TIER).and_then(|tier| self.tier(tier)).unwrap_or(inherited).under(own)
    }
}

/// An objective's values under the names that they have among a database's facts.
pub fn as_facts(values: &Facts) -> Facts {
    values.iter().map(|(name, value)| (format!("{FACT_PREFIX}{name}"), value.clone())).collect()
}
