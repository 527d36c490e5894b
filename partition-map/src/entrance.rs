//! Whether this node may take part with what it has on its disk.
//!
//! Raft rests on what each member has promised and acknowledged. A disk that was replaced, a volume that came back empty
//! or a backup of the log that was put in its place has forgotten some of it, and must not speak for the node again. So a
//! node numbers its *lives*: each start of its copy has a higher number, and is told to the others before the node takes
//! part. Whoever is asked by a node that knows of no life as late as the latest told has found it out. A copy from the
//! latest life is checked against what the others have seen of its log ([`crate::rollback`]).
//!
//! Such a node comes in anew: the leader takes it out of the group, it throws away what it has, and is added as any new
//! node is. If there is no leader without it, it waits for those who remember.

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

/// For a question to all others.
const ROUND: Duration = Duration::from_millis(500);
/// Between questions that did not settle it.
const PAUSE: Duration = Duration::from_millis(50);
/// Between requests to be taken out of the group.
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

    /// Those of the most recent log: a node that was long away may know only voters that have all been replaced.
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

/// What this node has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Own {
    pub(crate) life: Option<u64>,
    /// No log, no vote, no snapshot.
    pub(crate) is_empty: bool,
    pub(crate) durable: DurableMark,
}

/// What another node says of this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Memory {
    /// It is of a release that remembers no lives.
    Older,
    Of {
        life: Option<u64>,
        /// The map, as it knows it, has this node.
        registered: bool,
        /// It has a log itself.
        initialised: bool,
        /// It leads the group, and so has everything that was ever acknowledged.
        leads: bool,
        /// What it knows this node to have had on disk. Empty from release 0.2, as is `voters`.
        durable: DurableMark,
        voters: KnownVoters,
    },
}

impl Memory {
    /// A node that was told of this one's lives and knows of none has lost its own copy, so its answer does not count.
    fn is_ignorant(&self, own: Own) -> bool {
        !own.is_empty
            && own.life.is_some()
            && matches!(self, Memory::Of { life: None, registered: false, .. })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Welcome,
    /// This node has promised or acknowledged what it does not know any more.
    Forgetful,
    /// Too few have answered who would remember.
    Wait {
        ignorant: Vec<NodeId>,
    },
}

/// Pure. `voters` are those that this node knows of.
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
    // An empty copy beside a group that exists. It may have been a part of that, together with others than those who have
    // answered: so many must answer that one of those would be among them, or the leader.
    let exists = memories.values().any(|m| matches!(m, Memory::Of { initialised: true, .. }));
    let is_led = memories.values().any(|m| matches!(m, Memory::Of { leads: true, .. }));
    let enough = if own.is_empty && exists && !is_led {
        voters.exceed(|all| all - all / 2, counts)
    } else {
        voters.exceed(|all| all / 2, counts)
    };
    if enough { Verdict::Welcome } else { Verdict::Wait { ignorant } }
}

/// Answers for a node that does not take part yet.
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
    // Before Raft runs, the log was not applied yet.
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

/// A node at the entrance.
pub(crate) struct Visitor<'a> {
    pub(crate) me: NodeId,
    pub(crate) others: BTreeSet<NodeId>,
    pub(crate) own: Own,
    pub(crate) voters: KnownVoters,
    pub(crate) peers: &'a dyn PeerNetwork,
    pub(crate) fault: &'a watch::Sender<Option<String>>,
}

impl Visitor<'_> {
    /// Whether what this node has may be used; asks until that is known.
    pub(crate) async fn is_welcome(&mut self) -> bool {
        let (own, begun) = (self.own, Instant::now());
        loop {
            let verdict = |memories: &_| judge(self.me, own, memories, &self.voters);
            // Only who was not there when this node last started knows of nothing: everybody is heard who can be.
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
                    // Release 0.2. This node's map may be too old to tell who runs that.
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

    /// Tells the others that this node is there again; returns when a majority of the voters will remember.
    pub(crate) async fn announce(&mut self, life: u64) {
        loop {
            let read = |answer| matches!(answer, Ok(Answer::Noted | Answer::Status { .. })).then_some(());
            let is_enough = |noted: &BTreeMap<NodeId, ()>| {
                self.voters.exceed(|all| all / 2, |node| node == self.me || noted.contains_key(&node))
            };
            // All are told who can be: the more remember, the sooner it is noticed that this node does not.
            let everybody = |noted: &BTreeMap<NodeId, ()>| noted.len() == self.others.len();
            if is_enough(&self.ask(&Question::Live { life }, read, everybody).await) {
                return;
            }
            let memories = self.recall(|_| false).await;
            self.learn_voters(&memories);
            sleep(PAUSE).await;
        }
    }

    /// Has this node taken out of the group, so that it can come in anew, in the life that this returns: at least `life`,
    /// and later than any that is remembered. Lives are numbered by a clock, which may have been ahead.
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

    /// Asks all others at once, until the answers are enough or the time of a round is up: a lost node is not waited for.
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

    /// A node of an earlier release does not understand the question; it tells its status, and no other does so.
    async fn ask_one(&self, node: NodeId, question: &Question) -> Result<Answer, ()> {
        let mut answer = self.call(node, question).await;
        if matches!(answer, Err(CallError::Refused(_))) {
            let status = self.call(node, &Question::Status).await;
            // Asked again: it may only just have begun to answer at all.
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
        // The other one was emptied.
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
