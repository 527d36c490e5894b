//! Filters let only a part of one node's traffic with its peers pass. Clients reach the node as before.

use quorate_model::NodeId;

/// A larger message needs a full-sized packet.
const SMALL_PACKET_BYTES: usize = 1_400;
/// A narrow link carries 1 Mbit/s each way.
const NARROW_BYTES_PER_MS: u64 = 125;
/// TCP slows its senders down, so the queue before a narrow link grows no longer than this.
const QUEUE_LIMIT_MS: u64 = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FilterRule {
    DropUdp,
    DropTcp,
    /// Connections that the other nodes dial carry nothing.
    DropInbound,
    /// Connections that the node dials carry nothing.
    DropOutbound,
    DropLarge,
    /// The node sends no WAL, which no probe of its links shows.
    DropWal,
    /// The connections up to this one carry nothing, and later ones work.
    DropUpTo(u64),
    DropPeer(NodeId),
    Narrow,
}

/// A message, as a filter sees it.
#[derive(Clone, Copy)]
pub(super) struct SimPacket {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) bytes: usize,
    pub(super) is_wal: bool,
    /// A datagram has none.
    pub(super) connection: Option<SimConnection>,
}

#[derive(Clone, Copy)]
pub(super) struct SimConnection {
    /// Later connections have higher numbers.
    pub(super) id: u64,
    pub(super) dialler: NodeId,
}

#[derive(Clone, Debug)]
pub struct PacketFilter {
    node: NodeId,
    peers: Vec<NodeId>,
    rule: FilterRule,
    /// When a narrow link is free again, inwards and outwards.
    busy_until: [u64; 2],
    /// The filter has dropped or delayed something.
    pub took_effect: bool,
}

impl PacketFilter {
    pub fn new(node: NodeId, members: &[NodeId], rule: FilterRule) -> PacketFilter {
        let peers = members.iter().copied().filter(|member| *member != node).collect();
        PacketFilter { node, peers, rule, busy_until: [0; 2], took_effect: false }
    }

    fn applies_to(&self, packet: SimPacket) -> bool {
        let leaves = packet.from == self.node && self.peers.contains(&packet.to);
        let arrives = packet.to == self.node && self.peers.contains(&packet.from);
        leaves || arrives
    }

    pub(super) fn drops(&mut self, packet: SimPacket) -> bool {
        let matches = match self.rule {
            FilterRule::DropUdp => packet.connection.is_none(),
            FilterRule::DropTcp => packet.connection.is_some(),
            FilterRule::DropInbound => packet.connection.is_some_and(|c| c.dialler != self.node),
            FilterRule::DropOutbound => packet.connection.is_some_and(|c| c.dialler == self.node),
            FilterRule::DropLarge => packet.bytes > SMALL_PACKET_BYTES,
            FilterRule::DropUpTo(last) => packet.connection.is_some_and(|c| c.id <= last),
            FilterRule::DropPeer(peer) => packet.from == peer || packet.to == peer,
            FilterRule::DropWal => packet.is_wal && packet.from == self.node,
            FilterRule::Narrow => false,
        };
        let drops = matches && self.applies_to(packet);
        self.took_effect |= drops;
        drops
    }

    /// Queues a message on a narrow link, and returns the milliseconds until it has passed.
    pub(super) fn delay(&mut self, packet: SimPacket, now_ms: u64) -> u64 {
        if self.rule != FilterRule::Narrow || !self.applies_to(packet) {
            return 0;
        }
        let busy_until = &mut self.busy_until[usize::from(packet.from == self.node)];
        let queued = busy_until.saturating_sub(now_ms).min(QUEUE_LIMIT_MS);
        let delay = queued + packet.bytes as u64 / NARROW_BYTES_PER_MS;
        *busy_until = (*busy_until).max(now_ms + delay);
        self.took_effect |= delay > 0;
        delay
    }
}
