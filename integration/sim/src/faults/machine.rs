//! Faults of one machine, most of which leave it half working. Only one is in force at a time.

use crate::conditions::DiskFault;
use crate::dice::SimRng;
use crate::net::{FilterRule, PacketFilter};
use crate::trace;
use crate::world::SimWorld;
use quorate_model::NodeId;

const SLOW_FLUSH_MS: u64 = 2_200;
/// No run lasts this long.
const HUNG_FLUSH_MS: u64 = 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum SimFaultKind {
    NoUdp,
    NoTcp,
    NoInbound,
    NoOutbound,
    LargePackets,
    ForgottenConnections,
    NarrowLink,
    CutPair,
    SlowDisk,
    HungDisk,
    FullDisk,
    FailingDisk,
    PowerOff,
    /// Only a scenario has this fault, because a primary with a single standby cannot be blamed for it.
    #[value(skip)]
    NoWal,
}

impl SimFaultKind {
    /// Whether the nemesis has a temporary fault of its own with this effect.
    pub(super) fn has_equivalent(self) -> bool {
        matches!(self, Self::CutPair | Self::FullDisk | Self::FailingDisk | Self::PowerOff)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::NoUdp => "no UDP",
            Self::NoTcp => "no TCP",
            Self::NoInbound => "no inbound connections",
            Self::NoOutbound => "no outbound connections",
            Self::LargePackets => "large packets lost",
            Self::ForgottenConnections => "connections forgotten",
            Self::NarrowLink => "narrow link",
            Self::CutPair => "cut pair",
            Self::SlowDisk => "disk stalls",
            Self::HungDisk => "disk hang",
            Self::FullDisk => "disk full",
            Self::FailingDisk => "disk errors",
            Self::PowerOff => "power loss",
            Self::NoWal => "no WAL sent",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct SimMachineFault {
    pub kind: SimFaultKind,
    pub node: NodeId,
    /// The other end of a cut pair.
    pub peer: Option<NodeId>,
}

impl SimMachineFault {
    pub fn new(kind: SimFaultKind, node: NodeId) -> SimMachineFault {
        SimMachineFault { kind, node, peer: None }
    }

    /// Picks the node. The map's leader is the likeliest, because most depends on it.
    pub fn draw(kind: SimFaultKind, world: &SimWorld, dice: &mut SimRng) -> Option<SimMachineFault> {
        let any = *dice.pick(world.ids())?;
        let node = world.leader().filter(|_| dice.chance(250)).unwrap_or(any);
        let others: Vec<NodeId> = world.ids().iter().copied().filter(|other| *other != node).collect();
        let peer = dice.pick(&others).copied().filter(|_| kind == SimFaultKind::CutPair);
        Some(SimMachineFault { kind, node, peer })
    }

    /// The node, or both ends of a cut pair.
    pub fn nodes(self) -> Vec<NodeId> {
        std::iter::once(self.node).chain(self.peer).collect()
    }

    /// Nodes are numbered from 1.
    fn index(self) -> usize {
        self.node.0 as usize - 1
    }

    pub fn begin(self, world: &mut SimWorld) {
        trace::note(&format!("FAULT {self}; the leader is {:?}", world.leader()));
        let at = self.index();
        world.conditions.take_faulty_flush(self.node);
        match self.kind {
            SimFaultKind::NoUdp => self.filter(world, FilterRule::DropUdp),
            SimFaultKind::NoTcp => self.filter(world, FilterRule::DropTcp),
            SimFaultKind::NoInbound => self.filter(world, FilterRule::DropInbound),
            SimFaultKind::NoOutbound => self.filter(world, FilterRule::DropOutbound),
            SimFaultKind::LargePackets => self.filter(world, FilterRule::DropLarge),
            SimFaultKind::ForgottenConnections => {
                let last = world.net.last_connection();
                self.filter(world, FilterRule::DropUpTo(last));
            }
            SimFaultKind::NoWal => self.filter(world, FilterRule::DropWal),
            SimFaultKind::NarrowLink => self.filter(world, FilterRule::Narrow),
            SimFaultKind::CutPair => self.filter(world, FilterRule::DropPeer(self.peer.unwrap_or(self.node))),
            SimFaultKind::SlowDisk => world.conditions.stall_disk(self.node, SLOW_FLUSH_MS),
            SimFaultKind::HungDisk => world.conditions.stall_disk(self.node, HUNG_FLUSH_MS),
            SimFaultKind::FullDisk => world.nodes[at].set_disk_fault(Some(DiskFault::Full)),
            SimFaultKind::FailingDisk => world.nodes[at].set_disk_fault(Some(DiskFault::Failing)),
            SimFaultKind::PowerOff => {
                world.crash(at, false);
                world.nodes[at].restart_at = None;
            }
        }
    }

    fn filter(self, world: &SimWorld, rule: FilterRule) {
        let filter = PacketFilter::new(self.node, world.ids(), rule);
        world.net.link_faults(|faults| faults.filter = Some(filter));
    }

    /// Undoes the fault, and returns whether it took effect.
    pub fn end(self, world: &mut SimWorld) -> bool {
        let at = self.index();
        let took_effect = match self.kind {
            SimFaultKind::SlowDisk | SimFaultKind::HungDisk => {
                world.conditions.stall_disk(self.node, 0);
                world.conditions.take_faulty_flush(self.node)
            }
            SimFaultKind::FullDisk | SimFaultKind::FailingDisk => {
                world.nodes[at].set_disk_fault(None);
                world.conditions.take_faulty_flush(self.node)
            }
            SimFaultKind::PowerOff => !world.nodes[at].is_up(),
            _ => world.net.link_faults(|faults| faults.filter.take()).is_some_and(|f| f.took_effect),
        };
        // Only a reboot ends the flushes that hang.
        if matches!(self.kind, SimFaultKind::HungDisk | SimFaultKind::PowerOff) {
            world.crash(at, false);
            world.nodes[at].restart_at = Some(world.now_ms + 1);
        }
        trace::note(&format!("end of {self}; it took effect: {took_effect}"));
        took_effect
    }
}

impl std::fmt::Display for SimMachineFault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at {}", self.kind.name(), self.node)?;
        match self.peer {
            Some(peer) => write!(f, " and {peer}"),
            None => Ok(()),
        }
    }
}
