//! The snapshots of releases 0.1 to 0.8. Each format has the parts of the one before it, followed by its own.

use crate::state::{MapState, Recent};
use crate::types::{LogId, Membership};
use quorate_model::PartitionMap;
use serde::de::DeserializeOwned;
use std::sync::Arc;

pub(crate) const FIRST: u8 = 2;
/// That of release 0.8, and the only one of them that is still written.
pub(crate) const LAST: u8 = 9;

pub(crate) fn encode(
    MapState { map, recent, last_applied, membership }: &MapState,
) -> Result<Vec<u8>, postcard::Error> {
    // A new field must not be dropped here. If it is not empty, `MapState::encode` has to choose the current format,
    // because a node of the previous release can still register after the upgrade has finished.
    let PartitionMap {
        nodes,
        servers,
        databases,
        operations,
        events,
        last_id,
        last_event,
        cluster,
        cluster_settings,
        node_facts,
        database_facts,
        roster,
        objectives,
        fleet,
        availability,
        access,
        tenants,
        backups,
        usage: _,
        regions: _,
        api_tokens: _,
    } = map.as_ref();
    let parts = (
        (nodes, servers, databases, operations, events, last_id, last_event),
        (recent, last_applied, membership),
        (cluster, cluster_settings, node_facts, database_facts),
        (roster, objectives, fleet, availability, access, tenants, backups),
    );
    postcard::to_extend(&parts, vec![LAST])
}

pub(super) fn decode(format: u8, mut bytes: &[u8]) -> Result<MapState, postcard::Error> {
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

fn next<T: DeserializeOwned>(bytes: &mut &[u8]) -> Result<T, postcard::Error> {
    let value;
    (value, *bytes) = postcard::take_from_bytes(bytes)?;
    Ok(value)
}
