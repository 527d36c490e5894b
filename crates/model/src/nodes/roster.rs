//! Who may join the cluster, and which nodes are on their way in or out. Since 0.4.
//!
//! ```text
//! AdmitNode ─▶ joining ─ RegisterNode ─▶ member ─ BeginRemoval ─▶ leaving ─ EndRemoval ─▶ removed
//! ```

use crate::{NodeId, NodeRecord};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Tokens that may be valid at a time.
pub const MAX_TOKENS: usize = 256;
/// Nodes that may have joined without having started yet.
pub const MAX_JOINING: usize = 256;

/// A SHA-256 hash.
pub type Fingerprint = [u8; 32];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    /// By the hash of their secret. The secret itself is stored nowhere.
    pub tokens: BTreeMap<Fingerprint, TokenRecord>,
    /// Admitted nodes whose daemon has not registered yet.
    pub joining: BTreeMap<NodeId, JoiningNode>,
    /// Members that get no new replicas and are removed once they hold none.
    pub leaving: BTreeSet<NodeId>,
    /// Ids that are refused for ever, whatever certificate they show.
    pub removed: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    /// Unix milliseconds. `None`: never.
    pub expires_ms: Option<u64>,
    /// `None`: unlimited.
    pub uses_left: Option<u32>,
    pub created_by: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoiningNode {
    pub record: NodeRecord,
    /// Of its public key. A repeated request with the same key gets the same id.
    pub key: Fingerprint,
    pub token: Fingerprint,
}

/// What a machine asks for with a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applicant {
    /// It gets the `id` in it, unless the map has ever had that one.
    pub record: NodeRecord,
    pub key: Fingerprint,
    pub token: Fingerprint,
    /// The node whose removal begins in the same step, and which gives up its name.
    pub replaces: Option<NodeId>,
}

/// The id that reads like this name, if there is one. Logs name nodes by their ids, so a node that is called n4 should be
/// node 4 in whichever order the machines join.
pub fn id_like(name: &str) -> Option<NodeId> {
    let id = NodeId(name.strip_prefix('n')?.parse::<u32>().ok()?.into());
    (id.0 >= 1 && id.to_string() == name).then_some(id)
}

/// The name of a token in statements.
pub fn token_id(token: &Fingerprint) -> String {
    token[..4].iter().fold("t".to_owned(), |id, byte| format!("{id}{byte:02x}"))
}

impl Roster {
    /// The node that was admitted with this key and has not started yet.
    pub fn joining_with(&self, key: &Fingerprint) -> Option<&JoiningNode> {
        self.joining.values().find(|node| node.key == *key)
    }
}
