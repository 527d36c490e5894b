//! The PostgreSQL majors and collation libraries of nodes and databases, as recorded in the map's facts.
//!
//! Nothing is recorded before every node runs 0.3. What is unknown restricts nothing and causes no warning.

use crate::facts::travel::with_rule;
use crate::{Database, DatabaseId, Facts, NodeId, PartitionMap, SqlError};
use std::ops::RangeInclusive;

/// The majors that the test suite runs on. New databases get no other.
pub const TESTED_MAJORS: RangeInclusive<u32> = 15..=18;

const INSTALLED: &str = "postgres.installed";
const OFFERED: &str = "postgres.offered";
const MAJOR: &str = with_rule("postgres.major");
const COLLATIONS: &str = with_rule("postgres.collations");

/// The facts of a node: each installed major with its collation libraries, and the majors that it offers to new
/// databases, the preferred one first.
pub fn node_facts(installed: &[(u32, String)], offered: &[u32]) -> Facts {
    let mut facts: Facts = installed
        .iter()
        .map(|(major, libraries)| (format!("{COLLATIONS}.{major}"), libraries.clone()))
        .collect();
    facts.insert(INSTALLED.to_owned(), list(installed.iter().map(|(major, _)| *major)));
    facts.insert(OFFERED.to_owned(), list(offered.iter().copied()));
    facts
}

/// The major in a database's facts.
pub fn major_in(facts: &Facts) -> Option<u32> {
    facts.get(MAJOR)?.parse().ok()
}

/// `15,17`
pub fn list(majors: impl IntoIterator<Item = u32>) -> String {
    majors.into_iter().map(|major| major.to_string()).collect::<Vec<_>>().join(",")
}

/// The warning for a major that is not tested.
pub fn untested(major: u32) -> Option<String> {
    let (oldest, newest) = TESTED_MAJORS.into_inner();
    (!TESTED_MAJORS.contains(&major)).then(|| {
        format!("PostgreSQL {major} is not tested with this release of Quorate ({oldest} to {newest} are)")
    })
}

/// A node may sort text differently from how a database's indexes are sorted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("collations differ: node {node} has {found}, database {database} uses {expected}")]
pub struct CollationMismatch {
    pub database: String,
    pub expected: String,
    pub node: String,
    pub found: String,
}

impl From<&CollationMismatch> for SqlError {
    fn from(mismatch: &CollationMismatch) -> SqlError {
        SqlError::warning(mismatch.to_string()).hint(mismatch.hint())
    }
}

impl CollationMismatch {
    pub fn hint(&self) -> String {
        let CollationMismatch { node, database, .. } = self;
        format!(
            "With the primary on {node}, indexes that use a glibc or ICU collation (the default sorts by code point) \
             can miss rows and admit duplicates. Install the same libraries there or move the copy; or, with the \
             primary there, REINDEX them and run ALTER DATABASE {database} REFRESH COLLATION VERSION on the admin port."
        )
    }
}

impl PartitionMap {
    pub fn installed_majors(&self, node: NodeId) -> Option<Vec<u32>> {
        self.majors(node, INSTALLED)
    }

    /// The majors that a node offers to new databases, the preferred one first.
    pub fn offered_majors(&self, node: NodeId) -> Option<Vec<u32>> {
        self.majors(node, OFFERED)
    }

    fn majors(&self, node: NodeId, fact: &str) -> Option<Vec<u32>> {
        Some(self.node_fact(node, fact)?.split(',').filter_map(|major| major.parse().ok()).collect())
    }

    /// For example `glibc 2.36, ICU 72.1`. Each installation may bring its own libraries.
    pub fn node_collations(&self, node: NodeId, major: u32) -> Option<&str> {
        self.node_fact(node, &format!("{COLLATIONS}.{major}"))
    }

    pub fn database_major(&self, database: DatabaseId) -> Option<u32> {
        major_in(self.database_facts.get(&database)?)
    }

    pub fn database_collations(&self, database: DatabaseId) -> Option<&str> {
        self.database_fact(database, COLLATIONS)
    }

    /// The facts of a database whose indexes were built on `node`; none unless that node has registered the major.
    pub fn facts_of_database_on(&self, node: NodeId, major: u32) -> Option<Facts> {
        let collations = self.node_collations(node, major)?.to_owned();
        Some([(MAJOR.to_owned(), major.to_string()), (COLLATIONS.to_owned(), collations)].into())
    }

    /// The database's major, if the node is known not to have it.
    pub fn missing_major(&self, database: DatabaseId, node: NodeId) -> Option<u32> {
        let major = self.database_major(database)?;
        (!self.installed_majors(node)?.contains(&major)).then_some(major)
    }

    pub fn collation_mismatch(&self, database: &Database, node: NodeId) -> Option<CollationMismatch> {
        let expected = self.database_collations(database.id)?;
        let found = self.node_collations(node, self.database_major(database.id)?)?;
        let node = &self.nodes.get(&node)?.name;
        (found != expected).then(|| CollationMismatch {
            database: self.full_name(database),
            expected: expected.to_owned(),
            node: node.clone(),
            found: found.to_owned(),
        })
    }

    /// The mismatches of all nodes that hold a copy of the database.
    pub fn collation_mismatches(&self, database: &Database) -> Vec<CollationMismatch> {
        database
            .copies()
            .filter_map(|copy| self.collation_mismatch(database, database.node_of(copy)?))
            .collect()
    }
}
