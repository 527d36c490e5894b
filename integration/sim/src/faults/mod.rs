//! The nemesis injects random faults. Most are temporary, and many overlap.

mod disks;
mod machine;

use crate::dice::SimRng;
use crate::pg::instance::SimInstance;
use crate::trace;
use crate::world::SimWorld;
use clap::ValueEnum;
pub use disks::wipe;
use disks::{lose_disk, lose_disks_of_node, lose_quorum, set_fault};
pub use machine::{SimFaultKind, SimMachineFault};
use quorate_model::{Command, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Between two faults, milliseconds.
const SHORTEST_PAUSE: u64 = 40;
const LONGEST_PAUSE: u64 = 600;
/// Two clocks may drift apart by 0.1 %, so each drifts by less than half of that.
const DRIFT_MILLIONTHS: u64 = 450;

/// Share of worlds with one very long partition.
const LONG_PARTITION_PERMILLE: u64 = 80;
/// Any run of this many consecutive seeds, such as that of `make test-all`, has a long partition.
const LONG_PARTITION_PERIOD: u64 = 50;

type Link = (NodeId, NodeId);

/// A scheduled end or next step of a fault.
enum Undo {
    /// Stops the node gracefully for this many milliseconds.
    Stop(NodeId, u64),
    Cut(Vec<Link>),
    Loss(Vec<Link>),
    Slow(Vec<Link>),
    Disk(NodeId),
    Replay(NodeId),
    /// Stops the node for this many milliseconds.
    Pause(NodeId, u64),
    DiskFault(Vec<NodeId>),
    Hang(NodeId, Arc<SimInstance>),
}

#[derive(Default)]
pub struct Nemesis {
    next: u64,
    undo: Vec<(u64, Undo)>,
    machine_fault: Option<SimMachineFault>,
    /// When that fault ends, or the next begins.
    machine_change: u64,
    /// Counts the faults that took effect, by kind.
    pub tally: BTreeMap<&'static str, u64>,
}

impl Nemesis {
    pub fn faults(&self) -> u64 {
        self.tally.iter().filter(|(kind, _)| !kind.starts_with("order")).map(|(_, count)| count).sum()
    }

    pub fn step(&mut self, world: &mut SimWorld) {
        let now = world.now_ms;
        let due = self.undo.iter().any(|(at, _)| *at <= now);
        if due {
            let (over, rest) = std::mem::take(&mut self.undo).into_iter().partition(|(at, _)| *at <= now);
            self.undo = rest;
            let over: Vec<(u64, Undo)> = over;
            over.into_iter().for_each(|(_, undo)| end(world, undo));
            // A link that was cut twice stays cut for the longer time.
            let cut = self.undo.iter().filter_map(|(_, undo)| match undo {
                Undo::Cut(links) => Some(links),
                _ => None,
            });
            world.net.link_faults(|w| w.cut.extend(cut.flatten().copied()));
        }
        if now < self.next {
            return;
        }
        let mut dice = world.dice.fork();
        self.next = now + dice.between(SHORTEST_PAUSE, LONGEST_PAUSE);
        if let Some(kind) = self.inject(world, &mut dice) {
            *self.tally.entry(kind).or_default() += 1;
        }
    }

    /// Lets one machine after another half work for a while, beside the faults of [`Nemesis::step`].
    pub fn step_machines(&mut self, world: &mut SimWorld, dice: &mut SimRng) {
        if world.now_ms < self.machine_change {
            return;
        }
        self.machine_change = world.now_ms + dice.between(500, 6_000);
        if let Some(fault) = self.machine_fault.take() {
            self.end_machine_fault(world, fault);
            return;
        }
        let kind = dice.pick(SimFaultKind::value_variants()).copied().filter(|kind| !kind.has_equivalent());
        self.machine_fault = kind.and_then(|kind| SimMachineFault::draw(kind, world, dice));
        if let Some(fault) = self.machine_fault {
            fault.begin(world);
        }
    }

    /// Counts the fault if it took effect, and returns whether it did.
    pub fn end_machine_fault(&mut self, world: &mut SimWorld, fault: SimMachineFault) -> bool {
        let took_effect = fault.end(world);
        if took_effect {
            *self.tally.entry(fault.kind.name()).or_default() += 1;
        }
        took_effect
    }

    /// In some worlds, cuts the link between two nodes for a long time. Returns when that ends, or zero.
    pub fn begin(&mut self, world: &mut SimWorld, seed: u64) -> u64 {
        let mut dice = world.dice.fork();
        if !dice.chance(LONG_PARTITION_PERMILLE) && !seed.is_multiple_of(LONG_PARTITION_PERIOD) {
            return 0;
        }
        let Some((a, b)) = pair(world, &mut dice) else { return 0 };
        let (both, lasts) = (dice.chance(700), dice.between(30_000, 120_000));
        trace::note(&format!("FAULT {a} and {b} cut off from each other (both ways: {both}) for {lasts} ms"));
        let until = world.now_ms + lasts;
        let links = if both { vec![(a, b), (b, a)] } else { vec![(a, b)] };
        self.cut(world, links, until);
        *self.tally.entry("long partial partition").or_default() += 1;
        until
    }

    /// Ends all faults.
    pub fn heal(&mut self, world: &mut SimWorld) {
        if let Some(fault) = self.machine_fault.take() {
            self.end_machine_fault(world, fault);
        }
        for (_, undo) in std::mem::take(&mut self.undo) {
            end(world, undo);
        }
        world.net.link_faults(|w| *w = Default::default());
        world.conditions.clear_slowness();
        let now = world.now_ms;
        for node in &mut world.nodes {
            node.paused_until = node.paused_until.map(|until| until.min(now));
            node.restart_delay_ms = 1;
            if !node.is_up() && !node.is_gone {
                node.restart_at = Some(now + 1);
            }
        }
        trace::note("HEAL");
    }

    fn inject(&mut self, world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
        match dice.below(117) {
            0..8 => self.cut_pair(world, dice),
            8..17 => self.cut_one_way(world, dice),
            17..24 => self.isolate(world, dice),
            24..31 => self.split(world, dice),
            31..37 => self.lossy(world, dice),
            37..43 => self.slow(world, dice),
            43..53 => crash(world, dice, true),
            53..59 => crash(world, dice, false),
            59..68 => pause(world, dice),
            68..76 => kill_postmaster(world, dice),
            76..81 => self.hang_postmaster(world, dice),
            81..85 => self.slow_disk(world, dice),
            85..88 => lose_disk(world, dice),
            88..90 => lose_disks_of_node(world, dice),
            90..92 => lose_quorum(world, dice),
            92..95 => drift(world, dice),
            95..98 => switch_over(world, dice),
            98..100 => relocate(world, dice),
            100..102 => self.bad_disk(world, dice),
            102 => self.all_disks_full(world, dice),
            103..106 => self.stop_cut_off(world, dice),
            106..110 => stop_gracefully(world, dice),
            110..114 => self.slow_replay(world, dice),
            114..116 => self.all_disks_slow(world, dice),
            _ => self.overload(world, dice),
        }
    }

    fn cut(&mut self, world: &mut SimWorld, links: Vec<Link>, until: u64) {
        world.net.link_faults(|w| w.cut.extend(links.iter().copied()));
        self.undo.push((until, Undo::Cut(links)));
    }

    fn cut_pair(&mut self, world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
        let (a, b) = pair(world, dice)?;
        let lasts = dice.between(100, 4_000);
        trace::note(&format!("FAULT {a} and {b} cut off from each other for {lasts} ms"));
        self.cut(world, vec![(a, b), (b, a)], world.now_ms + lasts);
        Some("partial partition")
    }

    fn cut_one_way(&mut self, world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
        let (a, b) = pair(world, dice)?;
        let lasts = dice.between(100, 4_000);
        trace::note(&format!("FAULT nothing from {a} to {b} for {lasts} ms"));
        self.cut(world, vec![(a, b)], world.now_ms + lasts);
        Some("one-way partition")
    }

    fn isolate(&mut self, world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
        let &alone = dice.pick(world.ids())?;
        let (out, into) = (dice.chance(750), dice.chance(750));
        let others = world.ids().iter().copied().filter(|n| *n != alone);
        let links: Vec<Link> = others
            .flat_map(|other| [out.then_some((alone, other)), into.then_some((other, alone))])
            .flatten()
            .collect();
        if links.is_empty() {
            return None;
        }
        let lasts = dice.between(200, 5_000);
        trace::note(&format!("FAULT {alone} isolated (out {out}, in {into}) for {lasts} ms"));
        self.cut(world, links, world.now_ms + lasts);
        Some("isolated node")
    }

    /// Isolates a node and then stops its daemon gracefully, while commits wait there for a quorum.
    fn stop_cut_off(&mut self, world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
        let at = victim(world, dice)?;
        let alone = world.nodes[at].id;
        let others = world.ids().iter().copied().filter(|n| *n != alone);
        let links: Vec<Link> = others.flat_map(|other| [(alone, other), (other, alone)]).collect();
        let (before, lasts) = (dice.between(10, 250), dice.between(1_000, 4_000));
        trace::note(&format!(
            "FAULT {alone} isolated for {lasts} ms, and stopped gracefully after {before} ms"
        ));
        let now = world.now_ms;
        self.cut(world, links, now + lasts);
        self.undo.push((now + before, Undo::Stop(alone, dice.between(1_000, 8_000))));
        Some("orderly stop without a network")
    }

    fn split(&mut self, world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
        let sides: Vec<(NodeId, u64)> = world.ids().iter().map(|n| (*n, dice.below(3))).collect();
        // Side 2 sees both others.
        let apart = |a: u64, b: u64| a != b && a != 2 && b != 2;
        let links: Vec<Link> = sides
            .iter()
            .flat_map(|(a, x)| sides.iter().filter(move |(_, y)| apart(*x, *y)).map(move |(b, _)| (*a, *b)))
            .collect();
        if links.is_empty() {
            return None;
        }
        let lasts = dice.between(200, 4_000);
        trace::note(&format!("FAULT split {sides:?} for {lasts} ms"));
        self.cut(world, links, world.now_ms + lasts);
        Some("partition")
    }

    fn lossy(&mut self, world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
        let links = some_links(world, dice);
        let (loss, lasts) = (dice.between(20, 500), dice.between(500, 4_000));
        trace::note(&format!("FAULT {} links lose {loss}/1000 for {lasts} ms", links.len()));
        world.net.link_faults(|w| w.loss.extend(links.iter().map(|l| (*l, loss))));
        self.undo.push((world.now_ms + lasts, Undo::Loss(links)));
        Some("lossy links")
    }

    fn slow(&mut self, world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
        let links = some_links(world, dice);
        let (up_to, lasts) = (dice.between(10, 600), dice.between(500, 4_000));
        trace::note(&format!("FAULT {} links slow by up to {up_to} ms for {lasts} ms", links.len()));
        world.net.link_faults(|w| w.slow.extend(links.iter().map(|l| (*l, up_to))));
        self.undo.push((world.now_ms + lasts, Undo::Slow(links)));
        Some("slow links")
    }

    fn slow_disk(&mut self, world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
        let &node = dice.pick(world.ids())?;
        let (up_to, lasts) = (dice.between(30, 1_500), dice.between(300, 4_000));
        trace::note(&format!("FAULT flushes on {node} take up to {up_to} ms for {lasts} ms"));
        world.conditions.slow_disk(node, Some(up_to));
        self.undo.push((world.now_ms + lasts, Undo::Disk(node)));
        Some("slow fsync")
    }

    fn all_disks_slow(&mut self, world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
        let (up_to, lasts) = (dice.between(50, 500), dice.between(1_000, 8_000));
        trace::note(&format!("FAULT all flushes take up to {up_to} ms for {lasts} ms"));
        for &node in world.ids() {
            world.conditions.slow_disk(node, Some(up_to));
            self.undo.push((world.now_ms + lasts, Undo::Disk(node)));
        }
        Some("slow fsync everywhere")
    }

    fn slow_replay(&mut self, world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
        let &node = dice.pick(world.ids())?;
        let lasts = dice.between(500, 8_000);
        trace::note(&format!("FAULT replay on {node} stands still for {lasts} ms"));
        world.conditions.slow_replay(node, true);
        self.undo.push((world.now_ms + lasts, Undo::Replay(node)));
        Some("slow replay")
    }

    /// Every node is starved of processor time: it runs briefly between long pauses.
    fn overload(&mut self, world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
        let lasts = dice.between(1_000, 6_000);
        trace::note(&format!("FAULT all nodes are overloaded for {lasts} ms"));
        for &node in world.ids() {
            let mut at = dice.between(0, 200);
            while at < lasts {
                let pause = dice.between(50, 600);
                self.undo.push((world.now_ms + at, Undo::Pause(node, pause)));
                at += pause + dice.between(10, 100);
            }
        }
        Some("overload")
    }

    /// SIGSTOP of a postmaster or of all its processes. The daemon's probe detects it.
    fn hang_postmaster(&mut self, world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
        let (at, victim) = instance(world, dice)?;
        let all = dice.chance(500);
        // Some hangs outlast the time after which the daemon kills a hung secondary.
        let lasts = if dice.chance(700) { dice.between(100, 4_000) } else { dice.between(4_000, 15_000) };
        let hung = world.nodes[at].as_kernel(|| victim.hang(all));
        trace::running(NodeId(0));
        let what = if all { "instance" } else { "postmaster" };
        let (id, node) = (victim.replica, world.nodes[at].id);
        trace::note(&format!("FAULT {what} of {id} on {node} stopped for {lasts} ms: {hung}"));
        if !hung {
            return None;
        }
        self.undo.push((world.now_ms + lasts, Undo::Hang(node, victim)));
        Some(if all { "instance hang" } else { "postmaster hang" })
    }
}

fn end(world: &mut SimWorld, undo: Undo) {
    match undo {
        Undo::Cut(links) => world.net.link_faults(|w| w.cut.retain(|link| !links.contains(link))),
        Undo::Loss(links) => world.net.link_faults(|w| w.loss.retain(|link, _| !links.contains(link))),
        Undo::Slow(links) => world.net.link_faults(|w| w.slow.retain(|link, _| !links.contains(link))),
        Undo::Stop(id, rests_for) => {
            if let Some(node) = world.nodes.iter_mut().find(|n| n.id == id && n.is_up() && !n.is_stopping()) {
                node.stop_gracefully(rests_for);
                trace::running(NodeId(0));
            }
        }
        Undo::Disk(node) => world.conditions.slow_disk(node, None),
        Undo::Replay(node) => world.conditions.slow_replay(node, false),
        Undo::Pause(id, lasts) => {
            if let Some(node) = world.nodes.iter_mut().find(|n| n.id == id && n.is_up()) {
                node.paused_until = node.paused_until.max(Some(world.now_ms + lasts));
            }
        }
        Undo::DiskFault(nodes) => set_fault(world, &nodes, None),
        Undo::Hang(id, instance) => {
            if let Some(node) = world.nodes.iter().find(|n| n.id == id) {
                let went_on = node.as_kernel(|| instance.resume());
                trace::running(NodeId(0));
                trace::note(&format!("{} goes on: {went_on}", instance.replica));
            }
        }
    }
}

fn pair(world: &SimWorld, dice: &mut SimRng) -> Option<Link> {
    let &a = dice.pick(world.ids())?;
    let others: Vec<NodeId> = world.ids().iter().copied().filter(|n| *n != a).collect();
    dice.pick(&others).map(|b| (a, *b))
}

fn some_links(world: &SimWorld, dice: &mut SimRng) -> Vec<Link> {
    let share = dice.between(100, 1000);
    let ids = world.ids();
    let all = ids.iter().flat_map(|a| ids.iter().filter(move |b| *b != a).map(move |b| (*a, *b)));
    all.filter(|_| dice.chance(share)).collect()
}

/// Picks a running node. Rarely does so when two are already unavailable.
fn victim(world: &SimWorld, dice: &mut SimRng) -> Option<usize> {
    let well = |at: &usize| {
        let node = &world.nodes[*at];
        node.is_up() && node.paused_until.is_none() && !node.is_stopping()
    };
    let up: Vec<usize> = (0..world.nodes.len()).filter(well).collect();
    let away = world.nodes.len() - up.len();
    if away >= 2 && !dice.chance(100) {
        return None;
    }
    dice.pick(&up).copied()
}

/// With `resets`, the process exits and its connections are reset. Otherwise the machine loses power.
fn crash(world: &mut SimWorld, dice: &mut SimRng, resets: bool) -> Option<&'static str> {
    let at = victim(world, dice)?;
    let lasts = if dice.chance(800) { dice.between(100, 3_000) } else { dice.between(3_000, 12_000) };
    let id = world.nodes[at].id;
    trace::note(&format!("FAULT {id} {} for {lasts} ms", if resets { "crashes" } else { "loses power" }));
    world.crash(at, resets);
    world.nodes[at].restart_at = Some(world.now_ms + lasts);
    Some(if resets { "node crash" } else { "power loss" })
}

/// SIGTERM, and a later restart.
fn stop_gracefully(world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
    let at = victim(world, dice)?;
    let rests_for = if dice.chance(800) { dice.between(50, 3_000) } else { dice.between(3_000, 12_000) };
    trace::note(&format!("FAULT {} is stopped gracefully, for {rests_for} ms", world.nodes[at].id));
    world.nodes[at].stop_gracefully(rests_for);
    trace::running(NodeId(0));
    Some("orderly stop")
}

fn pause(world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
    let at = victim(world, dice)?;
    let lasts = if dice.chance(500) { dice.between(20, 700) } else { dice.between(700, 8_000) };
    trace::note(&format!("FAULT {} stopped for {lasts} ms", world.nodes[at].id));
    world.nodes[at].paused_until = Some(world.now_ms + lasts);
    Some("node pause")
}

/// Picks an instance on a running node.
fn instance(world: &SimWorld, dice: &mut SimRng) -> Option<(usize, Arc<SimInstance>)> {
    let up: Vec<usize> = (0..world.nodes.len()).filter(|at| world.nodes[*at].live().is_some()).collect();
    let &at = dice.pick(&up)?;
    let instances = world.nodes[at].live()?.registry.instances();
    Some((at, dice.pick(&instances)?.clone()))
}

fn kill_postmaster(world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
    let (at, victim) = instance(world, dice)?;
    let forgets = world.conditions.plant == Some(crate::conditions::PlantedBug::ForgottenFlush);
    let killed = world.nodes[at].as_kernel(|| victim.kill(dice, forgets));
    trace::running(NodeId(0));
    trace::note(&format!(
        "FAULT postmaster of {} on {} killed: {killed}",
        victim.replica, world.nodes[at].id
    ));
    killed.then_some("postmaster kill")
}

fn drift(world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
    let at = dice.below(world.nodes.len() as u64) as usize;
    let drift = dice.between(0, 2 * DRIFT_MILLIONTHS) as i64 - DRIFT_MILLIONTHS as i64;
    trace::note(&format!("FAULT the clock of {} runs {drift} millionths fast", world.nodes[at].id));
    world.nodes[at].set_drift(drift);
    Some("clock drift")
}

fn switch_over(world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
    let &database = dice.pick(&world.databases)?;
    trace::note(&format!("ORDER switchover of {database}"));
    let now_ms = crate::clock::unix_ms(world.now_ms);
    world.propose(Command::BeginSwitchover { database, to: None, now_ms });
    Some("order: switchover")
}

fn relocate(world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
    let &database = dice.pick(&world.databases)?;
    let map = world.map();
    let record = map.databases.get(&database)?;
    let voters: Vec<NodeId> = record.current.voters.iter().filter_map(|r| record.node_of(*r)).collect();
    let free: Vec<NodeId> =
        world.ids().iter().copied().filter(|n| record.replicas_on(*n).next().is_none()).collect();
    let (&from, &to) = (dice.pick(&voters)?, dice.pick(&free)?);
    trace::note(&format!("ORDER move {database} from {from} to {to}"));
    let now_ms = crate::clock::unix_ms(world.now_ms);
    world.propose(Command::BeginMove { database, from, to, now_ms });
    Some("order: move")
}
