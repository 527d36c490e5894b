//! Leases bound the time during which a primary may return results (safety:bounded-clock-drift). See
//! docs/internals/safety.md.
//!
//! A voter promises not to take part in a takeover for the lease's duration. The requester counts from when
//! it *sent* the request and subtracts 0.1 %. The granter counts from when it *received* it. The requester's
//! lease therefore ends first, whatever the network delay, provided that clock rates differ by less than 0.1
//! %.
//!
//! A request names a replica, because its node may by now hold another replica of the database with a
//! different promise. Release 0.1 addresses nodes only and answers for its newest replica.
//!
//! An answer counts only for the open request with its nonce. A request is forgotten when its lease would
//! have expired, and all are forgotten after a scheduling gap.

use crate::packet::{LeaseAnswer, LeaseEntry, LeaseRequest, MAX_BODY};
use quorate_clock::{BootTime, nanos};
use quorate_model::{DatabaseId, Epoch, LeaseTargets, NodeId, ReplicaId};
use std::collections::BTreeMap;
use std::time::Duration;

/// The requester shortens a lease by one part in this many: the bound on clock drift.
pub const DRIFT_DIVISOR: u64 = 1_000;
/// Requests that may be unanswered at once; the oldest are forgotten.
pub const MAX_OPEN: usize = 4_096;
/// Maximum size of a request without its entries: kind, nonce, lease, count.
const REQUEST_OVERHEAD: usize = 1 + 10 + 5 + 3;

/// The replica agent's side of leases. Called on the ring's thread: it must not block.
pub trait LeaseAgent: Send + Sync + 'static {
    /// The voters to ask, for each primary on this node.
    fn wants(&self) -> Vec<LeaseTargets>;
    /// Whether requests to that node name a replica. Release 0.8 sends the other form to nodes that are not in its map.
    fn knows_replicas(&self, _: NodeId) -> bool {
        true
    }
    /// Requester: replica `by` granted a lease that ends at `until` on this node's clock.
    fn granted(&self, database: DatabaseId, epoch: Epoch, by: ReplicaId, until: BootTime);
    /// Granter: must record the promise before returning true. `until` is on this node's clock. Without
    /// `replica`, the newest local replica answers.
    fn grant(&self, database: DatabaseId, replica: Option<ReplicaId>, epoch: Epoch, until: BootTime) -> bool;
    /// The process was paused for `gap`: all held leases must be dropped.
    fn scheduling_gap(&self, gap: Duration);
}

/// When a lease requested at `sent` ends for the requester.
pub fn requester_until(sent: BootTime, lease: Duration) -> BootTime {
    let lease = nanos(lease);
    sent.saturating_add(lease - lease.div_ceil(DRIFT_DIVISOR))
}

/// When a lease granted at `now` ends for the granter.
pub fn granter_until(now: BootTime, lease: Duration) -> BootTime {
    now.saturating_add(nanos(lease))
}

/// What an answer grants, and what it refuses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Granted {
    pub until: BootTime,
    pub entries: Vec<LeaseEntry>,
    pub refused: usize,
}

/// This node's unanswered requests.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Requests {
    me: NodeId,
    lease: Duration,
    next_nonce: u64,
    open: BTreeMap<u64, Open>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Open {
    to: NodeId,
    sent: BootTime,
    entries: Vec<LeaseEntry>,
}

impl Requests {
    /// `first_nonce` must be random, so that answers to an earlier run of the process do not match.
    pub fn new(me: NodeId, lease: Duration, first_nonce: u64) -> Self {
        // Leaves half the range for counting up.
        Requests { me, lease, next_nonce: first_nonce >> 1, open: BTreeMap::new() }
    }

    /// Builds one round of requests, to be sent after `now`: one per node, split if it exceeds a datagram.
    pub fn round(&mut self, now: BootTime, wants: &[LeaseTargets]) -> Vec<(NodeId, LeaseRequest)> {
        self.forget(now);
        let mut by_node: BTreeMap<NodeId, Vec<LeaseEntry>> = BTreeMap::new();
        for want in wants {
            for (&replica, &node) in want.voters.iter().filter(|(_, node)| **node != self.me) {
                let entry = LeaseEntry { database: want.database, epoch: want.epoch, replica };
                by_node.entry(node).or_default().push(entry);
            }
        }
        let lease_us = u32::try_from(self.lease.as_micros()).unwrap_or(u32::MAX);
        let mut requests = Vec::new();
        for (to, entries) in by_node {
            for entries in chunks(entries) {
                let nonce = self.next_nonce;
                self.next_nonce = self.next_nonce.wrapping_add(1);
                self.open.insert(nonce, Open { to, sent: now, entries: entries.clone() });
                requests.push((to, LeaseRequest { nonce, lease_us, entries }));
            }
        }
        while self.open.len() > MAX_OPEN {
            self.open.pop_first();
        }
        requests
    }

    /// Processes an answer. Returns `None` unless it matches an unexpired request to that node.
    pub fn answer(&mut self, now: BootTime, from: NodeId, answer: &LeaseAnswer) -> Option<Granted> {
        if self.open.get(&answer.nonce)?.to != from {
            return None;
        }
        let Open { sent, entries, .. } = self.open.remove(&answer.nonce)?;
        let until = requester_until(sent, self.lease);
        if until <= now {
            return None;
        }
        let asked = entries.len();
        let is_granted = |at: usize| answer.granted.get(at / 8).is_some_and(|byte| byte >> (at % 8) & 1 == 1);
        let entries: Vec<LeaseEntry> = entries
            .into_iter()
            .enumerate()
            .filter(|(at, _)| is_granted(*at))
            .map(|(_, entry)| entry)
            .collect();
        Some(Granted { until, refused: asked - entries.len(), entries })
    }

    /// Invalidates all open requests after a scheduling gap.
    pub fn gap(&mut self) {
        self.open.clear();
    }

    fn forget(&mut self, now: BootTime) {
        let lease = self.lease;
        self.open.retain(|_, open| requester_until(open.sent, lease) > now);
    }
}

/// Answers a request, calling `grant` for each entry. A request for longer than `lease` is refused entirely,
/// because the promise would end before the requester's lease.
pub fn answer<Entry>(
    request: &LeaseRequest<Entry>,
    lease: Duration,
    mut grant: impl FnMut(&Entry) -> bool,
) -> LeaseAnswer {
    let is_too_long = Duration::from_micros(request.lease_us.into()) > lease;
    let mut granted = vec![0; request.entries.len().div_ceil(8)];
    for (at, entry) in request.entries.iter().enumerate().filter(|_| !is_too_long) {
        if grant(entry) {
            granted[at / 8] |= 1 << (at % 8);
        }
    }
    LeaseAnswer { nonce: request.nonce, granted }
}

/// Splits entries into chunks that each fit a datagram.
fn chunks(entries: Vec<LeaseEntry>) -> Vec<Vec<LeaseEntry>> {
    let mut chunks: Vec<Vec<LeaseEntry>> = Vec::new();
    let mut room = 0;
    for entry in entries {
        let size = entry.encoded_len();
        match chunks.last_mut() {
            Some(chunk) if size <= room => chunk.push(entry),
            Some(_) | None => {
                chunks.push(vec![entry]);
                room = MAX_BODY - REQUEST_OVERHEAD;
            }
        }
        room = room.saturating_sub(size);
    }
    chunks
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::packet::{Body, Codec, Envelope};
    use quorate_model::Configuration;
    use std::collections::BTreeSet;

    const MS: u64 = 1_000_000;
    const ME: NodeId = NodeId(1);
    const LEASE: Duration = Duration::from_millis(400);

    fn want(database: u64, voters: &[u64]) -> LeaseTargets {
        LeaseTargets {
            database: DatabaseId(database),
            epoch: Epoch::new(0, database, 0),
            voters: voters.iter().map(|&voter| (ReplicaId(voter), NodeId(voter))).collect(),
        }
    }

    fn grants(of: &[(u64, u64)]) -> BTreeMap<ReplicaId, BootTime> {
        of.iter().map(|&(replica, until)| (ReplicaId(replica), until)).collect()
    }

    fn configuration(voters: &[u64], k: u32) -> Configuration {
        Configuration::new(ReplicaId(1), voters.iter().copied().map(ReplicaId), k)
    }

    #[test]
    fn the_kth_latest_grant_of_a_voter_ends_the_lease() {
        let until = |k, granted: &[(u64, u64)]| {
            configuration(&[2, 3, 4], k).lease_until(|replica| grants(granted).get(&replica).copied())
        };
        assert_eq!(until(1, &[]), None);
        assert_eq!(until(1, &[(2, 10)]), Some(10));
        assert_eq!(until(1, &[(2, 10), (3, 20)]), Some(20));
        assert_eq!(until(1, &[(1, 99), (5, 99)]), None, "neither is a voter");
        assert_eq!(until(2, &[(2, 10)]), None);
        assert_eq!(until(2, &[(2, 10), (3, 20), (4, 30)]), Some(20));
    }

    /// While a lease holds, no fence set without the primary can be complete unless a granter broke its promise:
    /// every covering set of voters has a member whose grant runs at least as long.
    #[test]
    fn no_takeover_fits_into_a_lease() {
        for voters in 1..=4_u64 {
            for k in 1..=voters as u32 {
                let ids: Vec<u64> = (2..2 + voters).collect();
                let configuration = configuration(&ids, k);
                for given in 0..1_u32 << voters {
                    let granted: BTreeMap<ReplicaId, BootTime> = (0..voters)
                        .filter(|at| given >> at & 1 == 1)
                        .map(|at| (ReplicaId(2 + at), 10 + at))
                        .collect();
                    let Some(until) = configuration.lease_until(|r| granted.get(&r).copied()) else {
                        continue;
                    };
                    for fenced in 0..1_u32 << voters {
                        let fenced: BTreeSet<ReplicaId> = (0..voters)
                            .filter(|at| fenced >> at & 1 == 1)
                            .map(|at| ReplicaId(2 + at))
                            .collect();
                        if configuration.is_covered_by(&fenced) {
                            let waits = fenced.iter().filter_map(|r| granted.get(r)).max();
                            assert!(waits >= Some(&until), "{configuration:?} {granted:?} {fenced:?}");
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn the_requester_ends_before_the_granter() {
        let sent = 1_000 * MS;
        let until = requester_until(sent, LEASE);
        assert_eq!(until, sent + 400 * MS - 400 * MS / 1_000);
        assert!(until < granter_until(sent, LEASE), "even if the datagram took no time");
    }

    #[test]
    fn a_round_is_one_request_a_node() {
        let mut requests = Requests::new(ME, LEASE, 0);
        let round = requests.round(0, &[want(1, &[2, 3]), want(2, &[3, 1])]);
        let shape: Vec<(u64, Vec<u64>)> = round
            .iter()
            .map(|(to, request)| (to.0, request.entries.iter().map(|e| e.database.0).collect()))
            .collect();
        assert_eq!(shape, [(2, vec![1]), (3, vec![1, 2])]);
        assert_eq!(round[0].1.lease_us, 400_000);
    }

    #[test]
    fn many_databases_are_cut_into_datagrams() {
        let huge = |database| LeaseTargets {
            epoch: Epoch::new(u64::MAX, u64::MAX, u64::MAX),
            ..want(database, &[2])
        };
        let wants: Vec<LeaseTargets> =
            (0..500).map(|n| want(n, &[2])).chain((0..100).map(|n| huge(u64::MAX - n))).collect();
        let round = Requests::new(ME, LEASE, u64::MAX).round(0, &wants);
        assert_eq!(round.iter().map(|(_, request)| request.entries.len()).sum::<usize>(), 600);
        assert!(round.len() < 10, "{} datagrams", round.len());
        let envelope = Envelope { from: ME, to: NodeId(2), incarnation: u64::MAX, sequence: u64::MAX };
        for (_, request) in round {
            let answer = answer(&request, LEASE, |_| true);
            assert!(Codec::new(&[0; 32]).seal(&envelope, &Body::NodeLeaseRequest(request.to_node())).is_ok());
            assert!(Codec::new(&[0; 32]).seal(&envelope, &Body::LeaseRequest(request)).is_ok());
            assert!(Codec::new(&[0; 32]).seal(&envelope, &Body::LeaseAnswer(answer)).is_ok());
        }
    }

    #[test]
    fn an_answer_grants_what_it_says_once_and_counts_from_the_request() {
        let mut requests = Requests::new(ME, LEASE, 7);
        let wants = [want(1, &[2]), want(2, &[2]), want(3, &[2])];
        let (_, request) = requests.round(1_000 * MS, &wants).remove(0);
        let answer = answer(&request, LEASE, |entry| entry.database != DatabaseId(2));
        assert_eq!(requests.answer(1_100 * MS, NodeId(3), &answer), None, "another node cannot answer");
        let granted = requests.answer(1_300 * MS, NodeId(2), &answer).unwrap();
        assert_eq!(granted.until, requester_until(1_000 * MS, LEASE));
        assert_eq!(granted.entries.iter().map(|e| e.database.0).collect::<Vec<_>>(), [1, 3]);
        assert_eq!(granted.refused, 1);
        assert_eq!(requests.answer(1_300 * MS, NodeId(2), &answer), None, "an answer counts once");
    }

    #[test]
    fn late_answers_and_answers_across_a_gap_grant_nothing() {
        let mut requests = Requests::new(ME, LEASE, 7);
        let (_, request) = requests.round(0, &[want(1, &[2])]).remove(0);
        let yes = answer(&request, LEASE, |_| true);
        assert_eq!(requests.answer(400 * MS, NodeId(2), &yes), None);
        let (_, request) = requests.round(0, &[want(1, &[2])]).remove(0);
        requests.gap();
        let yes = answer(&request, LEASE, |_| true);
        assert_eq!(requests.answer(MS, NodeId(2), &yes), None);
    }

    #[test]
    fn a_bitmap_of_the_wrong_length_is_tolerated() {
        let mut requests = Requests::new(ME, LEASE, 7);
        let (_, request) = requests.round(0, &[want(1, &[2])]).remove(0);
        let empty = LeaseAnswer { nonce: request.nonce, granted: Vec::new() };
        assert_eq!(requests.answer(MS, NodeId(2), &empty).unwrap().refused, 1);
        let (_, request) = requests.round(0, &[want(1, &[2])]).remove(0);
        let long = LeaseAnswer { nonce: request.nonce, granted: vec![0xff; 100] };
        assert_eq!(requests.answer(MS, NodeId(2), &long).unwrap().entries.len(), 1);
    }

    #[test]
    fn a_lease_longer_than_ours_is_refused() {
        let mut requests = Requests::new(ME, LEASE * 2, 7);
        let (_, request) = requests.round(0, &[want(1, &[2])]).remove(0);
        let answer = answer(&request, LEASE, |_| panic!("nothing may be promised"));
        assert_eq!(answer.granted, [0]);
    }

    #[test]
    fn unanswered_requests_are_bounded() {
        let mut requests = Requests::new(ME, LEASE, 7);
        for _ in 0..2 * MAX_OPEN {
            requests.round(0, &[want(1, &[2])]);
        }
        assert_eq!(requests.open.len(), MAX_OPEN);
        requests.round(400 * MS, &[]);
        assert!(requests.open.is_empty());
    }
}
