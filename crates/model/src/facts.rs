//! Named values that the map holds for the cluster, for each node and for each database. Since 0.3.
//!
//! They are text, so a later release adds a name without a new storage format. Readers ignore unknown names.

use std::collections::BTreeMap;

pub type Facts = BTreeMap<String, String>;

/// The limit for all names and values of one node, of one database or of the cluster.
pub const MAX_FACTS_BYTES: usize = 16 * 1024;
