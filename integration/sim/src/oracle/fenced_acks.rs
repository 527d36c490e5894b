//! No result of an old term reaches a client after a newer term has opened (safety:fenced-acks).
//!
//! A confirmation uses no clock and may be delayed. It proves only that the statement began before a newer
//! term opened. For leases and confirmations alike, safety:fresh-reads and safety:stable-reads check that the
//! result is fresh.

use super::ReleasedResult;
use quorate_model::{Epoch, Reads, ReplicaId};
use std::collections::BTreeMap;

pub fn check(opened: &BTreeMap<Epoch, ReplicaId>, egress: ReleasedResult) -> Result<(), String> {
    if egress.by == Reads::Confirm {
        return match egress.began_in > egress.term {
            false => Ok(()),
            true => Err(format!(
                "fenced-acks: {}: a statement that began in term {} was confirmed by {} in term {}",
                egress.database, egress.began_in, egress.replica, egress.term
            )),
        };
    }
    match opened.last_key_value() {
        Some((newest, by)) if *newest > egress.term => Err(format!(
            "fenced-acks: {}: a result left {} in term {} after {by} opened in term {newest}",
            egress.database, egress.replica, egress.term
        )),
        _ => Ok(()),
    }
}
