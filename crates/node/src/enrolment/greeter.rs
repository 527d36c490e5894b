//! Tells the other nodes this node's address and learns theirs. It needs no majority, so a cluster whose addresses have
//! all changed finds itself again as long as each node reaches one other.

use super::link::EnrolmentLink;
use super::wire::GreetNode;
use crate::directory::stored::StoredMembers;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quorate_model::NodeId;
use quorate_partition_map::MapHandle;
use quorate_ring::Ring;
use quorate_tasks::{Backoff, NextRun, Task, TaskResult, run_blocking, spawn_once, waiting};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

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

/// The node that has answered, and the generation that it was told.
type GreetingOutcome = anyhow::Result<(NodeId, u64)>;

#[derive(Default)]
struct GreetingState {
    contacts: BTreeMap<String, Contact>,
    greetings: FuturesUnordered<BoxFuture<'static, (GreetingOutcome, String)>>,
}

impl Greeter {
    pub fn start(self, stop: &CancellationToken) {
        let state = GreetingState::default();
        let directory = self.link.directory.clone();
        directory.follow(self.map.last_known());
        Task::new("membership.follow_map")
            .on_change("map", self.map.watch())
            .on_change("Raft members", self.map.member_changes())
            .min_pause(TICK)
            .until(stop)
            .repeat((directory.clone(), self.map.clone()), |(directory, map)| {
                Box::pin(async move {
                    directory.follow(map.last_known());
                    Ok(NextRun::OnTrigger)
                })
            })
            .spawn();
        // The greetings must go on while the disk hangs, so another task writes.
        Task::new("membership.store_addresses")
            .on_change("addresses", directory.changes())
            .min_pause(TICK)
            .backoff(Backoff::new(TICK, STORE_PAUSE))
            .until(stop)
            .repeat((directory.clone(), self.data_dir.clone()), |(directory, data_dir)| {
                Box::pin(store(directory.stored(), data_dir.clone()))
            })
            .spawn();
        Task::new("membership.greet")
            .on_change("addresses", directory.changes())
            .on_change("suspects", self.ring.suspect_changes())
            .woken_by("next greeting")
            .woken_by("answer")
            .until(stop)
            .repeat((self, state), |(greeter, state)| Box::pin(greeter.greet_due(state)))
            .spawn();
    }

    #[deprecated(note = "use `start`")]
    pub async fn run(self) {
        crate::scoped::until_dropped(CancellationToken::new(), |stop| self.start(stop)).await;
    }

    async fn greet_due(&self, state: &mut GreetingState) -> TaskResult {
        let GreetingState { contacts, greetings } = state;
        let intervals = self.intervals(contacts);
        contacts.retain(|address, contact| contact.in_flight || intervals.contains_key(address));
        let mut waits = Vec::new();
        for (address, interval) in intervals {
            let contact = contacts.entry(address.clone()).or_default();
            let wait = contact.ended.map_or(Duration::ZERO, |at| interval.saturating_sub(at.elapsed()));
            waits.push(wait);
            let is_due = !contact.in_flight && wait.is_zero();
            if is_due && greetings.len() < GREETINGS_AT_ONCE {
                contact.in_flight = true;
                greetings.push(self.begin_greeting(address));
            }
        }
        let next_greeting = waits.into_iter().min().map_or(NextRun::OnTrigger, NextRun::Within);
        let (outcome, address) =
            match waiting("an answer", tokio::time::timeout(TICK, greetings.next())).await {
                Ok(Some(ended)) => ended,
                Ok(None) => return Ok(next_greeting),
                Err(_) => return Ok(NextRun::Within(Duration::ZERO)),
            };
        let error = outcome.as_ref().err().map(|error| format!("{error:#}"));
        let contact = contacts.entry(address.clone()).or_default();
        if let Some(error) = error.as_ref().filter(|_| error != contact.error) {
            tracing::info!(address, error, "no node answers a greeting");
        }
        if let Some((node, _)) = outcome.as_ref().ok().filter(|now| Some(**now) != contact.greeted) {
            self.warn_of_stranger(&address, *node);
        }
        *contact = Contact { in_flight: false, ended: Some(Instant::now()), greeted: outcome.ok(), error };
        Ok(NextRun::Within(Duration::ZERO))
    }

    fn begin_greeting(&self, address: String) -> BoxFuture<'static, (GreetingOutcome, String)> {
        let link = self.link.clone();
        let to = address.clone();
        let greeting =
            AbortOnDropHandle::new(spawn_once("membership.greet", async move { greet(&link, &to).await }));
        Box::pin(async move { (greeting.await.unwrap_or_else(|error| Err(error.into())), address) })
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
}

async fn store(members: StoredMembers, data_dir: PathBuf) -> TaskResult {
    run_blocking(move || members.store(&data_dir)).await?;
    Ok(NextRun::OnTrigger)
}

async fn greet(link: &EnrolmentLink, address: &str) -> anyhow::Result<(NodeId, u64)> {
    let own = link.directory.announcement();
    let generation = own.generation;
    let request = GreetNode { cluster: link.identity.cluster(), own };
    let (node, book) = link.request(address, request).await?;
    link.directory.merge(book);
    Ok((node, generation))
}
