//! Databases that an online import or a major upgrade fills. Only an operator's granted login gets into one.
//!
//! A cutover is an attempt with a number. Once it is cancelled it cannot finish, so its source may then be opened again.

use crate::facts::FactKey;
use crate::facts::travel::{is_setting, with_rule};
use crate::objective::FACT_PREFIX;
use crate::settings::LOGICAL;
use crate::{Database, DatabaseId, Facts, PartitionMap};

pub use crate::tenants::CutoverStep;

/// A database fact: it is being imported, from the database of this name. Its copies in another region have it too.
pub const IMPORT_SOURCE: &str = with_rule("tenant.import_source");
/// A database fact: the database of this server whose settings it has, and which it may replace.
pub const IMPORT_LIKE: FactKey<DatabaseId> = FactKey::for_database("import.like");
/// A database fact: `following` while its subscription stays connected, else [`STALLED`]. There is none while it is filled.
pub const IMPORT_STATE: &str = with_rule("import.state");
pub const STALLED: &str = "stalled";
/// A database fact: the attempt that may finish its import.
pub const CUTOVER: FactKey<u64> = FactKey::for_database("import.cutover");
/// A database fact: the term in which that attempt has frozen the database that it replaces.
pub const FROZEN_TERM: &str = with_rule("import.frozen_term");
/// A database fact: no session gets a new backend. It is the attempt's number, and the time after which the map's leader
/// removes it.
pub const FROZEN_UNTIL: FactKey<u64> = FactKey::for_database("import.frozen_until_ms");

/// Inside an instance: the import's subscription, and the role that owns it.
pub const SUBSCRIPTION: &str = "quorate_import";
pub const SUBSCRIBER: &str = "quorate import";

impl PartitionMap {
    /// The facts that hold a database's own settings and parameters, and its rollbacks of parameters.
    pub fn setting_facts(&self, database: DatabaseId) -> Facts {
        let all = self.database_facts.get(&database).into_iter().flatten();
        all.filter(|(name, _)| is_setting(name)).map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    /// The database that has taken a dropped one's place by a major upgrade.
    pub fn upgrade_of(&self, former: DatabaseId) -> Option<&Database> {
        let kept = self.tenants.dropped.get(&former)?;
        let successor = self.databases.called(&kept.record.name, Some(kept.record.server)).pop()?;
        (self.database_value(successor.id, &IMPORT_LIKE) == Some(former)).then_some(successor)
    }
}

/// An upgrade turns `logical` on at its source, and that is not inherited.
pub(crate) fn logical_fact() -> String {
    format!("{FACT_PREFIX}{}", LOGICAL.name)
}
