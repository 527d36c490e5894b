//! What a database is promised and what it may use at most. Since 0.5.
//!
//! Objectives are stored as text, like [`crate::facts`], so a later release can add a term. A database gets its
//! server's tier, then its server's values, then its own values. A tier of its own replaces all that it inherits.

mod term;
mod tiers;

pub use crate::settings::Unit;
pub use term::Term;
pub use tiers::BUILT_IN_TIERS;
pub(crate) use tiers::built_in;

use crate::facts::travel::with_rule;
use crate::shared::CopyOnWrite;
use crate::{Facts, ServerId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The name under which a server or a database stores its tier.
pub const TIER: &str = "tier";
/// The stored value that lifts an inherited limit.
pub const UNLIMITED: &str = "unlimited";
/// Begins the names of a database's facts that are its objective.
pub const FACT_PREFIX: &str = with_rule("objective.");
/// Tiers of the operator's own.
pub const MAX_TIERS: usize = 256;

/// The tiers and the objectives of servers. Those of databases are among their facts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Objectives {
    pub tiers: BTreeMap<String, Facts>,
    pub servers: CopyOnWrite<BTreeMap<ServerId, Facts>>,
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

    /// Whether it has nothing to enforce. `memory` only sizes the instance.
    pub fn is_empty(&self) -> bool {
        Term::ALL.into_iter().all(|term| term == Term::Memory || self.get(term).is_none())
    }

    /// Applies the stored values on top of these.
    pub(crate) fn under(mut self, stored: &Facts) -> Objective {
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

/// An objective's values under the names that they have among a database's facts.
pub fn as_facts(values: &Facts) -> Facts {
    values.iter().map(|(name, value)| (format!("{FACT_PREFIX}{name}"), value.clone())).collect()
}
