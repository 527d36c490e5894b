//! The connections that carry calls. A message that a filter drops holds up all later ones of its connection,
//! until the filter is gone or the transport gives the connection up.

use super::filter::{SimConnection, SimPacket};
use super::{Delivery, Inner};
use quorate_model::NodeId;

/// These two are the transport's limits for a new connection and for unacknowledged data.
const CONNECT_LIMIT_MS: u64 = 1_000;
pub(super) const UNACKNOWLEDGED_LIMIT_MS: u64 = 3_000;

pub(super) struct StuckConnection {
    /// The dialling node and the listening one.
    ends: (NodeId, NodeId),
    dropped: SimPacket,
    is_established: bool,
    breaks_at: u64,
    held: Vec<Delivery>,
}

impl Inner {
    /// Sends a request or a response. A connection has the number of its first call.
    pub(super) fn send_on(&mut self, id: u64, parcel: Delivery) {
        if let Some(stuck) = self.stuck.get_mut(&id) {
            stuck.held.push(parcel);
            return;
        }
        let (from, to) = parcel.link(&self.pipes);
        let (ends, bytes) = match &parcel {
            Delivery::Request { body, .. } => ((from, to), body.len()),
            Delivery::Response { result: Ok(body), .. } => ((to, from), body.len()),
            _ => ((to, from), 0),
        };
        let connection = Some(SimConnection { id, dialler: ends.0 });
        let packet = SimPacket { from, to, bytes, is_wal: false, connection };
        if !self.drops(packet) {
            let delay = self.delay(packet);
            self.send(from, to, delay, parcel);
            return;
        }
        let is_first = matches!(parcel, Delivery::Request { call, .. } if call == id);
        let is_established = !is_first || !self.drops(SimPacket { bytes: 0, ..packet });
        let limit = if is_established { UNACKNOWLEDGED_LIMIT_MS } else { CONNECT_LIMIT_MS };
        let breaks_at = self.now_ms + limit;
        let stuck = StuckConnection { ends, dropped: packet, is_established, breaks_at, held: vec![parcel] };
        self.stuck.insert(id, stuck);
    }

    pub(super) fn retry_stuck(&mut self) {
        for (id, stuck) in std::mem::take(&mut self.stuck) {
            if !self.drops(stuck.dropped) {
                for parcel in stuck.held {
                    self.send_on(id, parcel);
                }
            } else if self.now_ms < stuck.breaks_at {
                self.stuck.insert(id, stuck);
            } else {
                self.give_up(id, stuck);
            }
        }
    }

    fn give_up(&mut self, id: u64, stuck: StuckConnection) {
        for parcel in stuck.held {
            if let Delivery::Request { call, .. } | Delivery::Response { call, .. } = parcel {
                // The caller sees a broken connection.
                self.calls.remove(&call);
                self.traffic.lost += 1;
            }
        }
        if self.connections.get(&stuck.ends) != Some(&id) {
            return;
        }
        self.connections.remove(&stuck.ends);
        if stuck.is_established {
            let (at, about) = stuck.ends;
            self.post(self.now_ms, Delivery::Lost { at, about });
        }
    }
}
