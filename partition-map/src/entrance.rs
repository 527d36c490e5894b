//! The startup check: whether this node may run Raft on the state on its disk.
//!
//! Raft relies on every member's votes and acknowledgements. A replaced, emptied or restored disk has lost
//! some of them. A node therefore numbers its starts (*incarnations*) and announces each before it runs Raft.
//! Its state is outdated if a peer knows of a later incarnation, or has seen more of its log
//! ([`crate::rollback`]).
//!
//! An outdated node rejoins: the leader removes it from the group, it discards its state, and the leader adds
//! it like a new node. It waits while the other voters cannot elect a leader.

use crate::rollback::{Acknowledgements, DurableMark};
use crate::store::{LogStore, Shown};
use crate::types::LogId;
use crate::wire::{Answer, Question};
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use quorate_model::NodeId;
use quorate_transport::{CallError, Fault, Handler, PeerNetwork, Service, decode, encode};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;
use tokio::time::{Duration, Instant, sleep, timeout_at};

/// The limit of one request to all peers.
const ROUND: Duration = Duration::from_millis(500);
/// The pause after an inconclusive round.
const PAUSE: Duration = Duration::from_millis(50);
/// The pause between requests for removal from the group.
const LEAVE_PAUSE: Duration = Duration::from_millis(250);
/// A node that has waited this long for a majority reports it.
const REPORT_AFTER: Duration = Duration::from_secs(5);

/// The voters according to one node's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownVoters {
    /// The end of that log.
    pub(crate) as_of: Option<LogId>,
    /// Two sets during a change, none if the log is empty.
    pub(crate) configs: Vec<BTreeSet<u64>>,
}

impl KnownVoters {
    /// Whether in each set more voters count than `threshold` gives for its size.
    fn exceed(&self, threshold: fn(usize) -> usize, counts: impl Fn(NodeId) -> bool) -> bool {
        self.configs
            .iter()
            .all(|set| set.iter().filter(|id| counts(NodeId(**id))).count() > threshold(set.len()))
    }

    /// The voters of the most recent log. After a long absence, a node may know only voters that were
    /// replaced.
    fn newest<'a>(&'a self, own: Own, memories: &'a BTreeMap<NodeId, Memory>) -> &'a KnownVoters {
        memories.values().filter(|memory| !memory.is_ignorant(own)).fold(
            self,
            |newest, memory| match memory {
                Memory::Of { voters, .. } if voters.as_of > newest.as_of && !voters.configs.is_empty() => {
                    voters
                }
                _ => newest,
            },
        )
    }
}

/// A summary of this node's store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Own {
    pub(crate) life: Option<u64>,
    /// No log, no vote, no snapshot.
    pub(crate) is_empty: bool,
    pub(crate) durable: DurableMark,
}

/// What a peer reports about this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Memory {
    /// The peer runs release 0.1, which records no incarnations.
    Older,
    Of {
        life: Option<u64>,
        /// The peer's map contains this node.
        registered: bool,
        /// The peer has a log.
        initialised: bool,
        /// The peer leads the group, so it has every acknowledged entry.
        leads: bool,
        /// What the peer knows this node to have had on disk. Empty from release 0.2, as is `voters`.
        durable: DurableMark,
        voters: KnownVoters,
    },
}

impl Memory {
    /// A peer that knows nothing of an established node has lost its own state, so its report does not count.
    fn is_ignorant(&self, own: Own) -> bool {
        !own.is_empty
            && own.life.is_some()
            && matches!(self, Memory::Of { life: None, registered: false, .. })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Welcome,
    /// This node has lost votes or acknowledged entries.
    Forgetful,
    /// Too few voters with intact state have answered.
    Wait {
        ignorant: Vec<NodeId>,
    },
}

/// Decides from the peers' reports. `voters` comes from this node's log.
pub(crate) fn judge(
    me: NodeId,
    own: Own,
    memories: &BTreeMap<NodeId, Memory>,
    voters: &KnownVoters,
) -> Verdict {
    let knows_more = |memory: &Memory| match *memory {
        Memory::Older => false,
        Memory::Of { life, registered, durable, .. } => {
            life > own.life || durable > own.durable || (own.is_empty && registered)
        }
    };
    if memories.values().any(knows_more) {
        return Verdict::Forgetful;
    }
    let ignorant: Vec<NodeId> =
        memories.iter().filter(|(_, m)| m.is_ignorant(own)).map(|(node, _)| *node).collect();
    let counts = |node| node == me || memories.get(&node).is_some_and(|m| !m.is_ignorant(own));
    let voters = voters.newest(own, memories);
    // An empty node may have been part of a quorum of the existing group. Either the leader must answer, or
    // enough voters to include another member of any such quorum.
    let exists = memories.values().any(|m| matches!(m, Memory::Of { initialised: true, .. }));
    let is_led = memories.values().any(|m| matches!(m, Memory::Of { leads: true, .. }));
    let enough = if own.is_empty && exists && !is_led {
        voters.exceed(|all| all - all / 2, counts)
    } else {
        voters.exceed(|all| all / 2, counts)
    };
    if enough { Verdict::Welcome } else { Verdict::Wait { ignorant } }
}

/// Answers peers until Raft runs.
pub(crate) struct Entrance {
    pub(crate) log: LogStore,
    pub(crate) shown: Shown,
    pub(crate) is_empty: bool,
    pub(crate) acknowledged: Acknowledgements,
    pub(crate) voters: KnownVoters,
}

#[async_trait]
impl Handler for Entrance {
    async fn call(&self, from: NodeId, body: Bytes) -> Result<Bytes, Fault> {
        Ok(encode(&match decode(&body)? {
            Question::Recall => recall(&self.log, &self.shown, from, !self.is_empty, false),
            Question::Evidence => evidence(&self.log, &self.acknowledged, from, self.voters.clone()),
            Question::Live { life } => note(&self.log, from, life).await,
            Question::Status => Answer::Status { initialised: !self.is_empty },
            _ => Answer::Uncertain,
        }))
    }
}

pub(crate) fn recall(log: &LogStore, shown: &Shown, from: NodeId, initialised: bool, leads: bool) -> Answer {
    // The log is not applied until Raft runs.
    let registered = shown.map.borrow().nodes.contains_key(&from) || log.registers(from);
    Answer::Recalled { life: log.life_of(from), registered, initialised, leads }
}

pub(crate) fn evidence(
    log: &LogStore,
    acknowledged: &Acknowledgements,
    from: NodeId,
    voters: KnownVoters,
) -> Answer {
    Answer::Evidence { durable: acknowledged.of(from).max(log.written_by(from)), voters }
}

pub(crate) async fn note(log: &LogStore, from: NodeId, life: u64) -> Answer {
    match log.remember(from, life).await {
        Ok(()) => Answer::Noted,
        Err(_) => Answer::Uncertain,
    }
}

/// The requesting side of the check.
pub(crate) struct Visitor<'a> {
    pub(crate) me: NodeId,
    pub(crate) others: BTreeSet<NodeId>,
    pub(crate) own: Own,
    pub(crate) voters: KnownVoters,
    pub(crate) peers: &'a dyn PeerNetwork,
    pub(crate) fault: &'a watch::Sender<Option<String>>,
}

impl Visitor<'_> {
    /// Whether this node's state may be used. Queries the peers until that is known.
    pub(crate) async fn is_welcome(&mut self) -> bool {
        let (own, begun) = (self.own, Instant::now());
        loop {
            let verdict = |memories: &_| judge(self.me, own, memories, &self.voters);
            // A peer may have missed the last announcement, so only a negative result ends the round early.
            let is_clear = |memories: &_| matches!(verdict(memories), Verdict::Forgetful);
            let memories = self.recall(is_clear).await;
            let verdict = verdict(&memories);
            self.learn_voters(&memories);
            match verdict {
                Verdict::Welcome => return true,
                Verdict::Forgetful => return false,
                Verdict::Wait { ignorant } => {
                    let exists = |m: &Memory| matches!(m, Memory::Of { initialised: true, .. });
                    if own.is_empty && memories.values().any(exists) {
                        self.say(
                            "this node has no copy of the partition map, and those who would know whether it had one do not answer"
                                .to_owned(),
                        );
                    } else if !ignorant.is_empty() {
                        self.say(format!(
                            "{} of the partition map's voters have lost their copies of it, and too few are left that remember",
                            ignorant.len()
                        ));
                    } else if begun.elapsed() >= REPORT_AFTER {
                        self.say(
                            "the partition map has not been read yet: most of its voters are down, unreachable or in another cluster"
                                .to_owned(),
                        );
                    }
                }
            }
            sleep(PAUSE).await;
        }
    }

    async fn recall(
        &self,
        is_enough: impl Fn(&BTreeMap<NodeId, Memory>) -> bool,
    ) -> BTreeMap<NodeId, Memory> {
        self.gather(|node| self.recall_one(node), is_enough).await
    }

    async fn recall_one(&self, node: NodeId) -> Option<Memory> {
        match self.ask_one(node, &Question::Recall).await.ok()? {
            Answer::Recalled { life, registered, initialised, leads } => {
                let (durable, voters) = match self.call(node, &Question::Evidence).await {
                    Ok(Answer::Evidence { durable, voters }) => (durable, voters),
                    // The peer runs release 0.2. This node's map may be too old to show that.
                    Err(CallError::Refused(_)) => Default::default(),
                    _ => return None,
                };
                Some(Memory::Of { life, registered, initialised, leads, durable, voters })
            }
            Answer::Status { .. } => Some(Memory::Older),
            _ => None,
        }
    }

    fn learn_voters(&mut self, memories: &BTreeMap<NodeId, Memory>) {
        self.voters = self.voters.newest(self.own, memories).clone();
    }

    /// Announces the incarnation, and returns when a majority of the voters has stored it.
    pub(crate) async fn announce(&mut self, life: u64) {
        loop {
            let read = |answer| matches!(answer, Ok(Answer::Noted | Answer::Status { .. })).then_some(());
            let is_enough = |noted: &BTreeMap<NodeId, ()>| {
                self.voters.exceed(|all| all / 2, |node| node == self.me || noted.contains_key(&node))
            };
            // Wait for all reachable peers: each one can detect a later loss of state.
            let everybody = |noted: &BTreeMap<NodeId, ()>| noted.len() == self.others.len();
            if is_enough(&self.ask(&Question::Live { life }, read, everybody).await) {
                return;
            }
            let memories = self.recall(|_| false).await;
            self.learn_voters(&memories);
            sleep(PAUSE).await;
        }
    }

    /// Has the leader remove this node from the group. Returns the incarnation to rejoin with: at least the
    /// given one, and later than any that a peer reports, because the clock that numbered those may have been
    /// ahead.
    pub(crate) async fn leave(&mut self, mut life: u64) -> u64 {
        self.say(
            "this node's copy of the partition map was lost, or is older than it was; the others take the node in anew as soon as a majority of the voters is there without it"
                .to_owned(),
        );
        loop {
            let read = |answer| matches!(answer, Ok(Answer::Left)).then_some(());
            if !self.ask(&Question::Leave { life }, read, |left| !left.is_empty()).await.is_empty() {
                return life;
            }
            let memories = self.recall(|_| false).await;
            self.learn_voters(&memories);
            let lives = memories.into_values().filter_map(|memory| match memory {
                Memory::Of { life, .. } => life,
                Memory::Older => None,
            });
            life = life.max(lives.max().map_or(0, |latest| latest + 1));
            sleep(LEAVE_PAUSE).await;
        }
    }

    fn say(&self, fault: String) {
        self.fault.send_if_modified(|known| {
            let is_new = known.as_ref() != Some(&fault);
            if is_new {
                tracing::warn!(node = %self.me, "{fault}");
                *known = Some(fault);
            }
            is_new
        });
    }

    async fn ask<T>(
        &self,
        question: &Question,
        read: fn(Result<Answer, ()>) -> Option<T>,
        is_enough: impl Fn(&BTreeMap<NodeId, T>) -> bool,
    ) -> BTreeMap<NodeId, T> {
        self.gather(|node| self.ask_one(node, question).map(read), is_enough).await
    }

    /// Queries all peers concurrently, until the responses suffice or [`ROUND`] has passed.
    async fn gather<T, F: Future<Output = Option<T>> + Send>(
        &self,
        ask: impl Fn(NodeId) -> F,
        is_enough: impl Fn(&BTreeMap<NodeId, T>) -> bool,
    ) -> BTreeMap<NodeId, T> {
        let end = Instant::now() + ROUND;
        let mut asked = FuturesUnordered::new();
        for &node in &self.others {
            asked.push(ask(node).map(move |answer| (node, answer)));
        }
        let mut heard = BTreeMap::new();
        while !is_enough(&heard)
            && let Ok(Some((node, answer))) = timeout_at(end, asked.next()).await
        {
            heard.extend(answer.map(|answer| (node, answer)));
        }
        heard
    }

    /// Returns the peer's status instead if its release does not understand the request.
    async fn ask_one(&self, node: NodeId, question: &Question) -> Result<Answer, ()> {
        let mut answer = self.call(node, question).await;
        if matches!(answer, Err(CallError::Refused(_))) {
            let status = self.call(node, &Question::Status).await;
            // Retry: the peer may have registered the service only after the first call.
            answer = self.call(node, question).await;
            if matches!(answer, Err(CallError::Refused(_))) {
                answer = status;
            }
        }
        answer.map_err(|_| ())
    }

    async fn call(&self, node: NodeId, question: &Question) -> Result<Answer, CallError> {
        let body = self.peers.call(node, Service::Map, encode(question), ROUND).await?;
        decode(&body).map_err(CallError::Refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId(1);

    fn memory(life: Option<u64>, initialised: bool, leads: bool) -> Memory {
        let (durable, voters) = Default::default();
        Memory::Of { life, registered: life.is_some(), initialised, leads, durable, voters }
    }

    fn knows(life: Option<u64>) -> Memory {
        memory(life, true, false)
    }

    fn witness(durable: DurableMark, voters: KnownVoters) -> Memory {
        Memory::Of { life: Some(7), registered: true, initialised: true, leads: false, durable, voters }
    }

    fn mark(term: u64, index: u64) -> DurableMark {
        let vote = crate::types::LeaderId::new(term, 2);
        DurableMark { vote, last: Some(LogId::new(vote, index)) }
    }

    fn voters(index: u64, configs: &[[u64; 3]]) -> KnownVoters {
        KnownVoters { as_of: mark(1, index).last, configs: configs.iter().copied().map(Into::into).collect() }
    }

    fn judged(own: Own, memories: &[(u64, Memory)]) -> Verdict {
        let memories = memories.iter().map(|(node, memory)| (NodeId(*node), memory.clone())).collect();
        judge(ME, own, &memories, &voters(5, &[[1, 2, 3]]))
    }

    #[test]
    fn a_log_may_shrink_only_under_a_later_leader() {
        let seen = [(2, witness(mark(1, 9), KnownVoters::default()))];
        let with = |durable| judged(Own { life: Some(7), is_empty: false, durable }, &seen);
        assert_eq!(with(mark(1, 9)), Verdict::Welcome);
        assert_eq!(with(mark(1, 8)), Verdict::Forgetful);
        assert_eq!(with(DurableMark { last: mark(1, 8).last, ..mark(2, 0) }), Verdict::Welcome);
    }

    #[test]
    fn the_voters_of_the_most_recent_log_are_counted() {
        let own = Own { life: Some(7), is_empty: false, durable: mark(1, 5) };
        let welcome = |nodes: &[u64], voters: KnownVoters| {
            let told: Vec<_> =
                nodes.iter().map(|node| (*node, witness(own.durable, voters.clone()))).collect();
            judged(own, &told) == Verdict::Welcome
        };
        assert!(welcome(&[4, 5], voters(9, &[[4, 5, 6]])));
        assert!(!welcome(&[2, 3], voters(9, &[[4, 5, 6]])), "they vote no more");
        assert!(!welcome(&[4, 5], voters(4, &[[4, 5, 6]])), "their logs are older");
        assert!(welcome(&[2], voters(9, &[[1, 2, 3], [1, 2, 4]])), "a majority of each set");
        assert!(!welcome(&[3], voters(9, &[[1, 2, 3], [1, 2, 4]])));
    }

    #[test]
    fn a_copy_is_used_if_nobody_knows_of_a_later_life() {
        let own = Own { life: Some(7), is_empty: false, durable: mark(1, 5) };
        assert_eq!(judged(own, &[(2, knows(Some(7)))]), Verdict::Welcome);
        assert_eq!(judged(own, &[(2, knows(Some(6)))]), Verdict::Welcome, "it was not told in time");
        assert_eq!(judged(own, &[(2, knows(Some(7))), (4, knows(Some(8)))]), Verdict::Forgetful);
        assert_eq!(judged(own, &[(2, Memory::Older)]), Verdict::Welcome);
        assert_eq!(judged(own, &[]), Verdict::Wait { ignorant: vec![] });
        // The peer has lost its state.
        assert_eq!(judged(own, &[(2, knows(None))]), Verdict::Wait { ignorant: vec![NodeId(2)] });
    }

    #[test]
    fn an_empty_copy_is_used_only_if_it_was_never_another() {
        let own = Own { life: None, is_empty: true, durable: DurableMark::default() };
        let (fresh, leader) = (memory(None, false, false), memory(None, true, true));
        assert_eq!(judged(own, &[(2, fresh)]), Verdict::Welcome, "a new cluster");
        assert_eq!(judged(own, &[(2, knows(None))]), Verdict::Wait { ignorant: vec![] });
        assert_eq!(judged(own, &[(2, knows(None)), (3, knows(None))]), Verdict::Welcome);
        assert_eq!(judged(own, &[(2, leader)]), Verdict::Welcome);
        assert_eq!(judged(own, &[(2, knows(Some(1)))]), Verdict::Forgetful);
    }
}
