//! The snapshots of releases 0.1 to 0.8. Each format has the parts of the one before it, followed by its own.

use super::DecodeError;
use crate::entry::Membership;
use crate::state::{MapState, Recent};
use crate::types::LogId;
use quorate_model::PartitionMap;
use serde::de::DeserializeOwned;
use std::sync::Arc;

pub(crate) const FIRST: u8 = 2;
pub(crate) const LAST: u8 = 9;

pub(super) fn decode(format: u8, mut bytes: &[u8]) -> Result<MapState, DecodeError> {
    let (mut map, rest) = (PartitionMap::default(), &mut bytes);
    (map.nodes, map.servers, map.databases, map.operations, map.events, map.last_id, map.last_event) =
        next(rest)?;
    let (recent, last_applied, membership): (Recent, Option<LogId>, Membership) = next(rest)?;
    for part in FIRST + 1..=format {
        match part {
            // Later formats make the id optional.
            3 => map.cluster = if format == 3 { Some(next(rest)?) } else { next(rest)? },
            4 => (map.cluster_settings, map.node_facts, map.database_facts) = next(rest)?,
            5 => map.roster = next(rest)?,
            6 => map.objectives = next(rest)?,
            7 => (map.fleet, map.availability) = next(rest)?,
            8 => (map.access, map.tenants) = next(rest)?,
            _ => map.backups = next(rest)?,
        }
    }
    Ok(MapState { map: Arc::new(map), recent, last_applied, membership })
}

fn next<T: DeserializeOwned>(bytes: &mut &[u8]) -> Result<T, DecodeError> {
    let value;
    (value, *bytes) = postcard::take_from_bytes(bytes)?;
    Ok(value)
}
