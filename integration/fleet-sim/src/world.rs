//! A leader and its modelled nodes in simulated time. The leader's processor time passes on that clock: what it sends
//! in a step leaves when the step ends, and what arrives meanwhile waits.

use crate::leader::{LeaderProcess, QueuedCommand};
use crate::machine::{ModelledMachine, working};
use crate::{assumed, meters};
use anyhow::{bail, ensure};
use bytes::Bytes;
use quorate_model::{Database, DatabaseId, NodeId, PartitionMap, Phase, ReplicaId, ReplicaReport, RunState};
use quorate_reconfig_agent::decide::{Order, OrderAction, Timers};
use quorate_reconfig_agent::pacing::push_interval;
use quorate_reconfig_agent::protocol::{AgentRequest, AgentResponse};
use quorate_transport::{decode, encode};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// An idle leader looks for work this often.
const STEP: Duration = Duration::from_millis(1);
/// No wait of a scenario is longer.
const PATIENCE: Duration = Duration::from_secs(600);
/// Modelled nodes report without waiting for answers, so the backlog of a saturated leader would fill the memory.
const LONGEST_STEP: Duration = Duration::from_secs(5);

/// What happens at a node.
enum AtNode {
    PushAll,
    Obey(Order, oneshot::Sender<Bytes>),
    Copied(DatabaseId, ReplicaId),
}

/// What reaches the leader.
enum AtLeader {
    Push(NodeId, Bytes),
    Answer(oneshot::Sender<Bytes>, Bytes),
    Suspect(NodeId),
    Committed(Vec<QueuedCommand>),
}

#[derive(Clone, Default)]
pub struct Tally {
    pub elapsed: Duration,
    pub entries: usize,
    pub entry_bytes: usize,
    /// Calls between the leader and the nodes.
    pub calls: usize,
    pub pushed_bytes: usize,
    pub computing: Duration,
    pub longest_step: Duration,
}

pub struct FleetWorld {
    pub now: Duration,
    /// Whether the leader's processor time passes. Without it, a run does not depend on the machine.
    charges: bool,
    timers: Timers,
    leader: LeaderProcess,
    leads_from: Duration,
    machines: BTreeMap<NodeId, ModelledMachine>,
    at_nodes: BTreeMap<(Duration, u64), (NodeId, AtNode)>,
    at_leader: BTreeMap<(Duration, u64), AtLeader>,
    serial: u64,
    proposals: VecDeque<QueuedCommand>,
    entries_in_flight: usize,
    /// When all nodes have the entries so far.
    spread_at: Duration,
    lease_until: Duration,
    tally: Tally,
    /// The databases whose primary was lost, and whose new one is not open yet.
    pub closed: BTreeSet<DatabaseId>,
    /// When the last of them was open, and every node's map named its primary.
    pub writable_at: Duration,
    /// The databases that count on a lost node or have a change under way.
    pub unsettled: BTreeSet<DatabaseId>,
    /// Those without three copies that count.
    pub short: BTreeSet<DatabaseId>,
}

impl FleetWorld {
    /// Node 1 leads.
    pub fn new(map: Arc<PartitionMap>, timers: Timers, charges: bool) -> anyhow::Result<FleetWorld> {
        meters::set_clock(Duration::ZERO);
        let mut world = FleetWorld {
            now: Duration::ZERO,
            charges,
            leader: LeaderProcess::start(NodeId(1), map.clone(), timers.clone())?,
            timers,
            leads_from: Duration::ZERO,
            machines: BTreeMap::new(),
            at_nodes: BTreeMap::new(),
            at_leader: BTreeMap::new(),
            serial: 0,
            proposals: VecDeque::new(),
            entries_in_flight: 0,
            spread_at: Duration::ZERO,
            lease_until: Duration::ZERO,
            tally: Tally::default(),
            closed: BTreeSet::new(),
            writable_at: Duration::ZERO,
            unsettled: BTreeSet::new(),
            short: BTreeSet::new(),
        };
        for (place, &node) in map.nodes.keys().enumerate() {
            let here = map.databases.on_node(node);
            let replicas = here.flat_map(|d| d.replicas_on(node).map(move |id| (id, working(d, id, node))));
            world.machines.entry(node).or_default().replicas = replicas.collect();
            world.tell_node(
                push_interval(&map) * place as u32 / map.nodes.len() as u32,
                node,
                AtNode::PushAll,
            );
        }
        Ok(world)
    }

    pub fn map(&self) -> Arc<PartitionMap> {
        self.leader.links.map.borrow().clone()
    }

    /// The machines fall silent. If node 1 is among them, the first other node leads after an election.
    pub fn lose(&mut self, nodes: &[NodeId]) -> anyhow::Result<()> {
        let map = self.map();
        self.lease_until = self.now + assumed::LEASE;
        for node in nodes {
            self.machines.entry(*node).or_default().is_lost = true;
        }
        for &node in nodes {
            self.closed
                .extend(map.databases.on_node(node).filter(|d| d.primary_node() == Some(node)).map(|d| d.id));
            map.databases.on_node(node).for_each(|database| self.judge(database));
            self.tell_leader(self.now + assumed::DETECT, AtLeader::Suspect(node));
        }
        if nodes.contains(&NodeId(1)) {
            let living = Vec::from_iter(map.nodes.keys().copied().filter(|node| !nodes.contains(node)));
            ensure!(!living.is_empty() && self.entries_in_flight == 0, "no node can take over");
            self.leads_from = self.now + assumed::MAP_ELECTION;
            self.leader = LeaderProcess::start(living[0], map, self.timers.clone())?;
            // Every node reports to a new leader at once.
            self.at_nodes.clear();
            for node in living {
                self.tell_node(self.leads_from, node, AtNode::PushAll);
            }
        }
        Ok(())
    }

    /// Runs until `done`, and returns what that took.
    pub fn run_until(&mut self, what: &str, done: impl Fn(&FleetWorld) -> bool) -> anyhow::Result<Tally> {
        let begun = self.now;
        while !done(self) {
            ensure!(self.now < begun + PATIENCE, "not within {PATIENCE:?}: {what}");
            self.run_nodes()?;
            if self.now < self.leads_from {
                self.now += STEP;
            } else {
                self.run_leader()?;
            }
        }
        Ok(Tally { elapsed: self.now - begun, ..std::mem::take(&mut self.tally) })
    }

    pub fn run_for(&mut self, time: Duration) -> anyhow::Result<Tally> {
        let end = self.now + time;
        self.run_until("time passes", |world| world.now >= end)
    }

    fn tell_node(&mut self, at: Duration, node: NodeId, what: AtNode) {
        self.serial += 1;
        self.at_nodes.insert((at, self.serial), (node, what));
    }

    fn tell_leader(&mut self, at: Duration, what: AtLeader) {
        self.serial += 1;
        self.at_leader.insert((at, self.serial), what);
    }

    fn push(&mut self, at: Duration, node: NodeId, request: &AgentRequest) {
        if at >= self.leads_from {
            let body = encode(request);
            self.tally.calls += 1;
            self.tally.pushed_bytes += body.len();
            self.tell_leader(at + assumed::HOP, AtLeader::Push(node, body));
        }
    }

    fn run_nodes(&mut self) -> anyhow::Result<()> {
        let map = self.map();
        while let Some(due) = self.at_nodes.first_entry().filter(|due| due.key().0 <= self.now) {
            let ((at, _), (node, what)) = due.remove_entry();
            let Some(machine) = self.machines.get_mut(&node).filter(|machine| !machine.is_lost) else {
                continue;
            };
            match what {
                AtNode::PushAll => {
                    let all = machine.replicas.values().cloned().collect();
                    self.push(at, node, &AgentRequest::Push(all));
                    self.tell_node(at + push_interval(&map), node, AtNode::PushAll);
                }
                AtNode::Copied(database, replica) => {
                    machine.set(working(&map.databases[&database], replica, node))
                }
                AtNode::Obey(order, reply) => {
                    let outcome = machine.obey(&order, self.lease_until.saturating_sub(at));
                    if order.action == OrderAction::Open && outcome.is_ok() {
                        ensure!(
                            self.closed.remove(&order.database),
                            "{} was fenced needlessly",
                            order.database
                        );
                        ensure!(at >= self.lease_until, "{} opens within the old lease", order.database);
                        self.writable_at = self.writable_at.max(at);
                    }
                    let answer = encode(&AgentResponse::OrderResult(outcome));
                    self.tell_leader(at + assumed::HOP, AtLeader::Answer(reply, answer));
                }
            }
            let news = std::mem::take(&mut self.machines.entry(node).or_default().news);
            if !news.is_empty() {
                self.push(at, node, &AgentRequest::PushNews(news));
            }
        }
        Ok(())
    }

    fn run_leader(&mut self) -> anyhow::Result<()> {
        meters::set_clock(self.now);
        let (begun, before) = (self.now, self.map());
        let later = self.at_leader.split_off(&(self.now, u64::MAX));
        let arrived = std::mem::replace(&mut self.at_leader, later);
        let (received, took) = meters::timed(|| {
            let received = arrived.into_values().try_for_each(|what| self.receive(what));
            self.leader.lead();
            self.leader.runtime.step();
            received
        });
        received?;
        self.tally.computing += took;
        self.tally.longest_step = self.tally.longest_step.max(took);
        if self.charges {
            ensure!(
                took < LONGEST_STEP,
                "the leader cannot keep up on this processor: a step took {took:.1?}; hint: --databases 10000"
            );
            self.now += took;
        }
        self.follow_map(&before);
        self.send_calls()?;
        self.write_entries();
        self.now = self.now.max(begun + STEP);
        Ok(())
    }

    fn receive(&mut self, what: AtLeader) -> anyhow::Result<()> {
        let (coordinator, tasks) = (self.leader.coordinator.clone(), self.leader.runtime.handle());
        match what {
            AtLeader::Push(from, body) => match decode(&body)? {
                AgentRequest::Push(all) => {
                    _ = tasks.spawn(async move { coordinator.submit_reports(from, all).await })
                }
                AgentRequest::PushNews(news) => {
                    _ = tasks.spawn(async move { coordinator.submit_news(from, news).await })
                }
                other => bail!("{other:?} is no push"),
            },
            // The caller may have given up.
            AtLeader::Answer(reply, body) => _ = reply.send(body),
            AtLeader::Suspect(node) => {
                let silent_ms = assumed::DETECT.as_millis() as u64;
                tasks.spawn(async move { coordinator.suspect(node, NodeId(1), silent_ms).await });
            }
            AtLeader::Committed(entry) => {
                self.entries_in_flight -= 1;
                let mut map = PartitionMap::clone(&self.map());
                for (command, reply) in entry {
                    _ = reply.send(map.apply(command).map_err(Into::into));
                }
                self.leader.links.map.send_replace(Arc::new(map));
            }
        }
        Ok(())
    }

    fn send_calls(&mut self) -> anyhow::Result<()> {
        let calls = std::mem::take(&mut *self.leader.links.calls.lock());
        for (node, body, reply) in calls {
            self.tally.calls += 1;
            let Some(machine) = self.machines.get_mut(&node).filter(|machine| !machine.is_lost) else {
                continue;
            };
            let arrival = self.now + assumed::HOP;
            let answer = match decode(&body)? {
                AgentRequest::Order(order) => {
                    let done = machine.done_at(&order.action, arrival);
                    self.tell_node(done, node, AtNode::Obey(order, reply));
                    continue;
                }
                AgentRequest::Ping => AgentResponse::Done,
                AgentRequest::Reports => AgentResponse::Reports(machine.replicas.values().cloned().collect()),
                AgentRequest::Disks => AgentResponse::Disks(Vec::new()),
                other => bail!("{other:?} is not modelled"),
            };
            self.tell_leader(arrival + assumed::HOP, AtLeader::Answer(reply, encode(&answer)));
        }
        Ok(())
    }

    fn write_entries(&mut self) {
        self.proposals.extend(self.leader.links.proposals.lock().drain(..));
        while self.entries_in_flight < assumed::ENTRIES_IN_FLIGHT && !self.proposals.is_empty() {
            let count = self.proposals.len().min(assumed::PROPOSALS_AN_ENTRY);
            let entry: Vec<QueuedCommand> = self.proposals.drain(..count).collect();
            let bytes: usize = entry.iter().map(|(command, _)| encode(command).len()).sum();
            let sending = (bytes * self.machines.len()) as f64 / assumed::LEADER_BYTES_A_SECOND;
            self.spread_at = self.spread_at.max(self.now) + Duration::from_secs_f64(sending);
            self.entries_in_flight += 1;
            self.tally.entries += 1;
            self.tally.entry_bytes += bytes;
            self.tell_leader(self.now + assumed::COMMIT, AtLeader::Committed(entry));
        }
    }

    /// The nodes begin the copies that the map asks for.
    fn follow_map(&mut self, before: &PartitionMap) {
        let map = self.map();
        for id in map.databases.changed_since(&before.databases) {
            let (old, database) = (&before.databases[&id], &map.databases[&id]);
            self.judge(database);
            if old.current.primary != database.current.primary {
                self.writable_at = self.writable_at.max(self.spread_at);
            }
            for (&replica, new) in database.replicas.iter().filter(|(id, _)| !old.replicas.contains_key(id)) {
                let building =
                    ReplicaReport { run: RunState::Building, ..ReplicaReport::absent(id, replica, new.node) };
                self.machines.entry(new.node).or_default().set(building);
                self.tell_node(self.now + assumed::COPY, new.node, AtNode::Copied(id, replica));
            }
        }
    }

    fn judge(&mut self, database: &Database) {
        let lives = |replica| database.node_of(replica).is_some_and(|node| !self.machines[&node].is_lost);
        let is_settled = database.phase == Phase::Stable && database.current.members().all(lives);
        let is_whole = is_settled && database.current.members().count() == 3;
        for (list, is_done) in [(&mut self.unsettled, is_settled), (&mut self.short, is_whole)] {
            if is_done {
                list.remove(&database.id);
            } else {
                list.insert(database.id);
            }
        }
    }
}
