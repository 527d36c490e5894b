//! Before a daemon announces itself, it asks whether it was removed, and whether another one runs with its identity.

use super::link::ask_at;
use super::wire::GetAddresses;
use crate::address::{self, DEFAULT_PEER_PORT, HostPort};
use crate::config::Config;
use crate::directory::book::AddressBook;
use crate::directory::stored::StoredMembers;
use quorate_model::{ClusterId, NodeId};
use quorate_transport::Identity;
use quorate_transport::enrolment::ClusterTrust;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// A machine that is switched off delays each start by this.
const DEADLINE: Duration = Duration::from_millis(700);
const MAX_ASKED: usize = 16;

pub enum Standing {
    Unchallenged,
    Removed,
    RunsAt(String),
}

pub async fn ask(config: &Config, identity: Arc<Identity>) -> Standing {
    let (me, stored) = (identity.node(), StoredMembers::load(&config.data_dir));
    let of_disk =
        stored.cluster.as_deref().and_then(|digits| u128::from_str_radix(digits, 16).ok()).map(ClusterId);
    let Some(cluster) = config.cluster_id().or(of_disk) else { return Standing::Unchallenged };
    let (known, trust) = (stored.of(Some(cluster)).book, ClusterTrust::Member(identity));
    let call = async |address: &str| -> Option<(NodeId, AddressBook)> {
        let to = address::resolve(address, config.listen.peer.ip()).await.ok()?;
        let reply = ask_at(to, &trust, GetAddresses { cluster }, DEADLINE).await.ok()?;
        let book = reply.outcome.ok()?;
        (!known.removed.contains(&reply.node)).then_some((reply.node, book))
    };
    let seeds = config.seeds.iter().filter_map(|seed| HostPort::parse(seed, DEFAULT_PEER_PORT).ok());
    let of_file = config
        .peers
        .iter()
        .filter_map(|peer| Some(peer.address()?.to_string()))
        .chain(seeds.map(|seed| seed.to_string()));
    let own_address = |book: &AddressBook| Some(book.nodes.get(&me)?.address.clone());
    let all = own_address(&known)
        .into_iter()
        .chain(known.nodes.values().map(|node| node.address.clone()))
        .chain(of_file);
    let mut addresses = BTreeSet::from_iter(all.take(MAX_ASKED));
    // The second round asks where the others last saw this node.
    for _ in 0..2 {
        let calls = addresses
            .iter()
            .map(async |at| Some((at, tokio::time::timeout(DEADLINE, call(at)).await.ok()??)));
        let mut seen_at = BTreeSet::new();
        for (address, (node, book)) in futures::future::join_all(calls).await.into_iter().flatten() {
            if book.removed.contains(&me) {
                return Standing::Removed;
            }
            if node == me {
                return Standing::RunsAt(address.clone());
            }
            seen_at.extend(own_address(&book));
        }
        addresses = &seen_at - &addresses;
    }
    Standing::Unchallenged
}
