//! A snapshot of named sections, each in postcard.
//!
//! An empty section is left out, so a release can add one that its predecessor never sees until it is used. An unknown
//! section is an error, because its contents would be lost.

use super::EncodeError;
use crate::state::MapState;
use bytes::Bytes;
use quorate_model::{ClusterId, Extensible, PartitionMap};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) const FORMAT: u8 = 10;

/// The map's single values.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Header {
    cluster: Option<ClusterId>,
    last_id: u64,
    last_event: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Sections(BTreeMap<String, Bytes>);

impl Sections {
    fn put<T: Serialize + Default + PartialEq>(&mut self, name: &str, value: &T) -> Result<(), EncodeError> {
        if *value != T::default() {
            self.0.insert(name.to_owned(), postcard::to_vec(value)?.into());
        }
        Ok(())
    }

    fn take<T: DeserializeOwned + Default>(&mut self, name: &str) -> Result<T, String> {
        let value =
            self.0.remove(name).map_or_else(|| Ok(T::default()), |bytes| postcard::from_bytes(&bytes));
        value.map_err(|error| format!("the snapshot's section \"{name}\" cannot be decoded: {error:?}"))
    }
}

/// Both functions name every field, so one that is not listed here does not compile.
macro_rules! sections {
    (state: $($state:ident),*; map: $($map:ident),*;) => {
        pub(crate) fn encode(MapState { map, $($state),* }: &MapState) -> Result<Vec<u8>, EncodeError> {
            let &PartitionMap { cluster, last_id, last_event, $(ref $map),* } = map.as_ref();
            let mut sections = Sections::default();
            sections.put("header", &Extensible(Header { cluster, last_id, last_event }))?;
            $(sections.put(stringify!($state), $state)?;)*
            $(sections.put(stringify!($map), $map)?;)*
            let mut bytes = vec![FORMAT];
            postcard::to_extend(&sections, &mut bytes)?;
            Ok(bytes)
        }

        pub(super) fn decode(bytes: &[u8]) -> Result<MapState, String> {
            let mut sections: Sections = postcard::from_bytes(bytes).map_err(super::undecodable)?;
            let Extensible(Header { cluster, last_id, last_event }) = sections.take("header")?;
            let map = PartitionMap { cluster, last_id, last_event, $($map: sections.take(stringify!($map))?),* };
            let state = MapState { map: Arc::new(map), $($state: sections.take(stringify!($state))?),* };
            match sections.0.keys().next() {
                Some(name) => Err(format!("the snapshot has the section \"{name}\" of a later release")),
                None => Ok(state),
            }
        }
    };
}

// These names are stored.
sections! {
    state: recent, last_applied, membership;
    map: nodes, servers, databases, operations, events, cluster_settings, node_facts, database_facts, roster,
        objectives, fleet, availability, access, tenants, backups, usage, regions, api_tokens, grants,
        next_region_key, jobs, login_scopes;
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_record_may_gain_and_lack_fields_but_no_section_is_skipped() {
        let mut sections = Sections::default();
        sections.put("header", &r#"{"last_id":7,"later":[1]}"#.to_owned()).unwrap();
        let map = decode(&postcard::to_vec(&sections).unwrap()).unwrap().map;
        assert_eq!(*map, PartitionMap { last_id: 7, ..PartitionMap::default() });
        sections.put("regions", &1).unwrap();
        assert!(decode(&postcard::to_vec(&sections).unwrap()).unwrap_err().contains("\"regions\""));
        assert!(MapState::decode(&[FORMAT + 1, 0]).is_err() && MapState::decode(&[]).is_err());
    }
}
