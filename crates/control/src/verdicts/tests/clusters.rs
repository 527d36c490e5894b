//! Probers that call each other through a network with a fault.

use crate::verdicts::monitor::{OwnSample, TICK_MS, VerdictMonitor};
use crate::verdicts::probe::Prober;
use crate::verdicts::task::probe_task;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_model::{LinkFault, NodeFault, NodeId};
use quorate_tasks::KeyedTasks;
use quorate_transport::{CallError, Handler, PROBE_BYTES, PeerNetwork, Service};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);
const NEVER_MS: u64 = 1_000_000;

/// A harm strikes the first node.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Harm {
    Nothing,
    LargePackets,
    NewIncoming,
    NewAddress,
    OneMegabit,
    /// Only the link with the second node is narrow.
    NarrowPair,
    Distance,
    Firewall,
    Death,
    /// The second and the third node are also cut from each other.
    DeathAndCut,
}

struct World {
    probers: BTreeMap<NodeId, Arc<Prober>>,
    harm: Mutex<Harm>,
    replaced: Mutex<BTreeSet<(NodeId, NodeId)>>,
}

struct Wire(NodeId, Arc<World>);

impl Wire {
    fn delay_ms(&self, to: NodeId, is_large: bool, is_new: bool) -> u64 {
        let way = (self.0, to);
        let harm = *self.1.harm.lock();
        match harm {
            Harm::DeathAndCut if [(N2, N3), (N3, N2)].contains(&way) => NEVER_MS,
            _ if self.0 != N1 && to != N1 => 1,
            // A shared connection is stuck behind its first large packet.
            Harm::LargePackets if is_large || !is_new => NEVER_MS,
            Harm::NewIncoming if is_new && to == N1 => NEVER_MS,
            Harm::NewAddress if to == N1 => NEVER_MS,
            Harm::NewAddress | Harm::Firewall if !is_new && !self.1.replaced.lock().contains(&way) => {
                NEVER_MS
            }
            Harm::OneMegabit if is_large => 150,
            Harm::NarrowPair if is_large && (self.0 == N2 || to == N2) => 150,
            Harm::Distance if is_new => 800,
            Harm::Distance => 200,
            Harm::Death | Harm::DeathAndCut => NEVER_MS,
            _ => 1,
        }
    }

    async fn send(
        &self,
        to: NodeId,
        body: Bytes,
        is_new: bool,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        let delay = Duration::from_millis(self.delay_ms(to, body.len() >= PROBE_BYTES, is_new));
        timeout(deadline, sleep(delay)).await.map_err(|_| CallError::Timeout(deadline))?;
        Handler::call(&*self.1.probers[&to], self.0, body).await.map_err(CallError::Refused)
    }
}

#[async_trait::async_trait]
impl PeerNetwork for Wire {
    fn me(&self) -> NodeId {
        self.0
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.1.probers.keys().copied().collect()
    }

    async fn call(
        &self,
        to: NodeId,
        _: Service,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        self.send(to, body, false, deadline).await
    }

    async fn call_anew(
        &self,
        to: NodeId,
        _: Service,
        body: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        self.send(to, body, true, deadline).await
    }

    async fn replace_connections(&self, to: NodeId, _: Duration) {
        self.1.replaced.lock().insert((self.0, to));
    }

    fn register(&self, _: Service, _: Arc<dyn Handler>) {}

    fn on_lost(&self) -> broadcast::Receiver<NodeId> {
        broadcast::channel(1).1
    }
}

impl World {
    async fn start(size: u64) -> (Arc<World>, KeyedTasks<(NodeId, NodeId)>) {
        let members = Vec::from_iter((1..=size).map(NodeId));
        let mut probers = BTreeMap::new();
        for &node in &members {
            let mut monitor = VerdictMonitor::new(node, 0, 0);
            monitor.set_members(members.clone());
            probers.insert(node, Arc::new(Prober::new(monitor, CancellationToken::new())));
        }
        let world = Arc::new(World { probers, harm: Mutex::new(Harm::Nothing), replaced: Mutex::default() });
        let mut tasks = KeyedTasks::default();
        for (&from, prober) in &world.probers {
            for &to in members.iter().filter(|to| **to != from) {
                let wire = Arc::new(Wire(from, world.clone()));
                tasks.ensure((from, to), |_| probe_task(prober.clone(), wire, to));
                sleep(Duration::from_millis(70)).await;
            }
        }
        world.run(Harm::Nothing, 6_000, None).await;
        (world, tasks)
    }

    /// Checks that no node but `culprit` ever fails, and returns the fault that each node sees in it at the end.
    async fn run(&self, harm: Harm, for_ms: u64, culprit: Option<NodeId>) -> BTreeMap<NodeId, NodeFault> {
        *self.harm.lock() = harm;
        let mut found = BTreeMap::new();
        for _ in 0..for_ms / TICK_MS {
            sleep(Duration::from_millis(TICK_MS)).await;
            found.clear();
            for (&me, prober) in &self.probers {
                let is_suspect = |node: NodeId| match harm {
                    Harm::NewAddress => me == N1,
                    Harm::Death => me == N1 || node == N1,
                    Harm::DeathAndCut => me == N1 || node <= N3,
                    _ => false,
                };
                let verdicts = prober.monitor.lock().tick(OwnSample::default(), &is_suspect, prober.now_ms());
                for (node, fault) in verdicts.faults {
                    assert_eq!(Some(node), culprit, "{harm:?}: {me} finds {fault:?}");
                    found.insert(me, fault);
                }
            }
        }
        found
    }
}

#[tokio::test(start_paused = true)]
async fn every_node_finds_the_faulty_one_and_takes_it_back() {
    for (harm, within_ms, fault) in [
        (Harm::LargePackets, 3_500, LinkFault::LargePackets),
        (Harm::NewAddress, 3_500, LinkFault::NoAnswer),
        (Harm::NewIncoming, 7_500, LinkFault::NoAnswer),
        (Harm::OneMegabit, 7_000, LinkFault::Slow),
    ] {
        for size in [3, 5] {
            let (world, _tasks) = World::start(size).await;
            assert_eq!(world.run(harm, within_ms, Some(N1)).await.len(), size as usize, "{harm:?}");
            let later = world.run(harm, 10_000, Some(N1)).await;
            assert_eq!(later.len(), size as usize, "{harm:?}");
            assert_eq!(later[&N2], NodeFault::Inbound(fault), "{harm:?}");
            assert!(world.run(Harm::Nothing, 8_000, Some(N1)).await.is_empty(), "{harm:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn forgotten_connections_are_replaced_and_nobody_is_blamed() {
    let (world, _tasks) = World::start(3).await;
    world.run(Harm::Firewall, 1_500, None).await;
    assert_eq!(world.replaced.lock().len(), 4);
    world.run(Harm::Firewall, 10_000, None).await;
}

#[tokio::test(start_paused = true)]
async fn a_dead_or_distant_node_gets_no_verdict() {
    for harm in [Harm::Death, Harm::Distance] {
        for size in [1, 2, 3, 5] {
            let (world, _tasks) = World::start(size).await;
            world.run(harm, 10_000, None).await;
            world.run(Harm::Nothing, 5_000, None).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_end_of_a_cut_stands_back_beside_a_dead_node() {
    let (world, _tasks) = World::start(5).await;
    let found = world.run(Harm::DeathAndCut, 4_500, Some(N3)).await;
    assert_eq!(Vec::from_iter(found.into_values()), [NodeFault::Cut { peer: N2 }; 4]);
}

#[tokio::test(start_paused = true)]
async fn one_end_of_a_link_that_stays_slow_stands_back() {
    for size in [3, 5] {
        let (world, _tasks) = World::start(size).await;
        world.run(Harm::NarrowPair, 5_000, None).await;
        let found = world.run(Harm::NarrowPair, 10_000, Some(N2)).await;
        assert_eq!(Vec::from_iter(found.into_values()), vec![NodeFault::Cut { peer: N1 }; size as usize]);
        assert!(world.run(Harm::Nothing, 8_000, Some(N2)).await.is_empty());
    }
}
