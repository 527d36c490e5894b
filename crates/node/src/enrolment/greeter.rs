//! Tells the other nodes this node's address and learns theirs. It needs no majority, so a cluster whose addresses have
//! all changed finds itself again as long as each node reaches one other.

use super::link::EnrolmentLink;
use super::wire::GreetNode;
use crate::directory::stored::StoredMembers;
use quorate_model::NodeId;
use quorate_partition_map::MapHandle;
use quorate_ring::Ring;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

const TICK: Duration = Duration::from_millis(250);
/// For a node that is suspected, or has not heard this node's address yet.
const URGENT: Duration = Duration::from_secs(1);
/// For seeds, while a node is missing.
const SEEDS: Duration = Duration::from_secs(5);
/// For the others. It grows in large clusters, so that a node sends at most one such greeting a second.
const CALM_S: u64 = 30;
const GREETINGS_AT_ONCE: usize = 32;
const STORE_PAUSE: Duration = Duration::from_secs(5);

pub struct Greeter {
    pub link: EnrolmentLink,
    pub map: MapHandle,
    pub ring: Ring,
    pub seeds: Vec<String>,
    pub data_dir: PathBuf,
}

#[derive(Default)]
struct Contact {
    in_flight: bool,
    ended: Option<Instant>,
    /// Who answered last, and the generation of this node's announcement that it has.
    greeted: Option<(NodeId, u64)>,
    error: Option<String>,
}

impl Greeter {
    /// Runs until it is dropped.
    pub async fn run(self) {
        tokio::join!(self.greet_all(), self.keep_stored());
    }

    async fn greet_all(&self) {
        let mut contacts: BTreeMap<String, Contact> = BTreeMap::new();
        let mut greetings = JoinSet::new();
        loop {
            self.link.directory.follow(self.map.last_known());
            let intervals = self.intervals(&contacts);
            contacts.retain(|address, contact| contact.in_flight || intervals.contains_key(address));
            for (address, interval) in intervals {
                let contact = contacts.entry(address.clone()).or_default();
                let is_due = !contact.in_flight && contact.ended.is_none_or(|at| at.elapsed() >= interval);
                if is_due && greetings.len() < GREETINGS_AT_ONCE {
                    contact.in_flight = true;
                    let link = self.link.clone();
                    greetings.spawn(async move { (greet(&link, &address).await, address) });
                }
            }
            let (outcome, address) = tokio::select! {
                Some(Ok(ended)) = greetings.join_next() => ended,
                () = tokio::time::sleep(TICK) => continue,
            };
            let error = outcome.as_ref().err().map(|error| format!("{error:#}"));
            let contact = contacts.entry(address.clone()).or_default();
            if let Some(error) = error.as_ref().filter(|_| error != contact.error) {
                tracing::info!(address, error, "no node answers a greeting");
            }
            if let Some((node, _)) = outcome.as_ref().ok().filter(|now| Some(**now) != contact.greeted) {
                self.warn_of_stranger(&address, *node);
            }
            *contact =
                Contact { in_flight: false, ended: Some(Instant::now()), greeted: outcome.ok(), error };
        }
    }

    /// Machines that get their addresses from DHCP may have exchanged them.
    fn warn_of_stranger(&self, address: &str, answering: NodeId) {
        let nodes = self.link.directory.addresses();
        let Some(found) = nodes.get(&answering).filter(|known| known.address != address) else { return };
        for expected in nodes.values().filter(|known| known.address == address) {
            tracing::warn!(
                "{} answers at {address}, the address of {}; hint: correct advertise on both, and restart them",
                found.name,
                expected.name
            );
        }
    }

    /// The addresses to greet, and how often.
    fn intervals(&self, contacts: &BTreeMap<String, Contact>) -> BTreeMap<String, Duration> {
        let directory = &self.link.directory;
        let generation = directory.announcement().generation;
        let mut others = directory.addresses();
        others.remove(&self.link.identity.node());
        let calm = Duration::from_secs(CALM_S.max(others.len() as u64));
        let mut is_one_missing = others.is_empty();
        let mut intervals = BTreeMap::new();
        for (node, known) in others {
            let is_told = contacts.get(&known.address).is_some_and(|c| c.greeted == Some((node, generation)));
            let is_missing = self.ring.is_suspect(node) || !is_told;
            is_one_missing |= is_missing;
            let interval = intervals.entry(known.address).or_insert(calm);
            if is_missing {
                *interval = URGENT;
            }
        }
        for seed in self.seeds.iter().filter(|_| is_one_missing) {
            intervals.entry(seed.clone()).or_insert(SEEDS);
        }
        intervals
    }

    /// Apart from the greetings, which must go on while the disk hangs.
    async fn keep_stored(&self) {
        let mut written = StoredMembers::default();
        loop {
            let (now, data_dir) = (self.link.directory.stored(), self.data_dir.clone());
            if now != written {
                match tokio::task::spawn_blocking(move || now.store(&data_dir).map(|()| now)).await {
                    Ok(Ok(stored)) => written = stored,
                    // The disk monitor reports the cause.
                    _ => tokio::time::sleep(STORE_PAUSE).await,
                }
            }
            tokio::time::sleep(TICK).await;
        }
    }
}

async fn greet(link: &EnrolmentLink, address: &str) -> anyhow::Result<(NodeId, u64)> {
    let own = link.directory.announcement();
    let generation = own.generation;
    let request = GreetNode { cluster: link.identity.cluster(), own };
    let (node, book) = link.request(address, request).await?;
    link.directory.merge(book);
    Ok((node, generation))
}
