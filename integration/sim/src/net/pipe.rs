//! Pipes: ordered connections that stall while their link is cut, and break if the cut lasts.

use super::filter::{SimConnection, SimPacket};
use super::{Delivery, Inner, Net, STALL_LIMIT_MS};
use crate::net::wire::PipeMessage;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use quorate_model::NodeId;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Context;
use tokio::sync::Notify;

pub(super) struct PipeState {
    pub(super) opener: NodeId,
    pub(super) acceptor: NodeId,
    /// Towards the opener, and towards the acceptor.
    pub(super) directions: [PipeDirection; 2],
    /// The end whose node has crashed. It sends nothing more.
    pub(super) dead: Option<NodeId>,
    /// The number of ends that were dropped or never accepted.
    pub(super) left: u32,
    /// When an item began to wait on a cut link or at a filter.
    pub(super) stalled_since: Option<u64>,
    /// The pipe breaks when a filter has held it up for this long.
    pub(super) stuck_limit_ms: u64,
}

#[derive(Default)]
pub(super) struct PipeDirection {
    pub(super) in_flight: VecDeque<(u64, Item)>,
    pub(super) last_due: u64,
    pub(super) end: Arc<PipeEnd>,
}

pub(super) enum Item {
    Message(PipeMessage),
    /// The peer has shut down its sending side.
    Closed,
    /// The connection is gone.
    Broken,
}

/// The result of polling a pipe.
pub enum PipePoll {
    Ready(PipeMessage),
    Pending,
    Ended,
    Broken,
}

#[derive(Default)]
pub(super) struct PipeEnd {
    pub(super) arrived: Mutex<VecDeque<PipeMessage>>,
    pub(super) signal: Notify,
    pub(super) waker: AtomicWaker,
    pub(super) closed: AtomicBool,
    pub(super) broken: AtomicBool,
    /// The peer is gone.
    pub(super) left: AtomicBool,
}

impl Inner {
    pub(super) fn push_item(&mut self, pipe: u64, to_opener: bool, item: Item) {
        let now = self.now_ms;
        let Some(state) = self.pipes.get_mut(&pipe) else { return };
        let (from, to) =
            if to_opener { (state.acceptor, state.opener) } else { (state.opener, state.acceptor) };
        if state.dead == Some(from) {
            return;
        }
        let way = &mut state.directions[usize::from(!to_opener)];
        // `u64::MAX` marks an unscheduled item, which waits for the link.
        way.in_flight.push_back((u64::MAX, item));
        if self.link_faults.cut.contains(&(from, to)) {
            return;
        }
        self.schedule(pipe, to_opener, now);
    }

    /// The first unscheduled item of one direction.
    fn next_packet(&self, pipe: u64, to_opener: bool) -> Option<SimPacket> {
        let state = self.pipes.get(&pipe)?;
        let (from, to) =
            if to_opener { (state.acceptor, state.opener) } else { (state.opener, state.acceptor) };
        let way = &state.directions[usize::from(!to_opener)];
        let (_, item) = way.in_flight.iter().find(|(due, _)| *due == u64::MAX)?;
        let bytes = match item {
            Item::Message(message) => message.size(),
            Item::Closed | Item::Broken => 0,
        };
        let connection = Some(SimConnection { id: pipe, dialler: state.opener });
        let is_wal = matches!(item, Item::Message(PipeMessage::Wal { .. }));
        Some(SimPacket { from, to, bytes, is_wal, connection })
    }

    /// Schedules the unscheduled items of one direction, up to the first that a filter drops.
    pub(super) fn schedule(&mut self, pipe: u64, to_opener: bool, now: u64) {
        let at = usize::from(!to_opener);
        while let Some(packet) = self.next_packet(pipe, to_opener) {
            if self.drops(packet) {
                if let Some(state) = self.pipes.get_mut(&pipe) {
                    state.stalled_since.get_or_insert(now);
                }
                return;
            }
            let latency = self.latency(packet.from, packet.to, true) + self.delay(packet);
            let Some(state) = self.pipes.get_mut(&pipe) else { return };
            let way = &mut state.directions[at];
            let due = way.last_due.max(now + latency);
            way.last_due = due;
            if let Some(item) = way.in_flight.iter_mut().find(|(due, _)| *due == u64::MAX) {
                item.0 = due;
            }
            self.post(due, Delivery::Item { pipe, to_opener });
        }
    }

    /// Breaks a pipe that was not accepted.
    pub(super) fn refuse(&mut self, pipe: u64) {
        if let Some(state) = self.pipes.get_mut(&pipe) {
            state.left += 1;
            state.directions[0].end.take(Item::Broken);
        }
        self.remove_if_unused(pipe);
    }

    /// Removes the pipe if both ends are gone.
    pub(super) fn remove_if_unused(&mut self, pipe: u64) {
        if self.pipes.get(&pipe).is_some_and(|state| state.left >= 2) {
            self.pipes.remove(&pipe);
        }
    }

    /// Schedules items whose link has healed, and breaks pipes that stalled too long.
    pub(super) fn move_pipes(&mut self, now: u64) {
        if self.link_faults.cut.is_empty() && self.pipes.values().all(|p| p.stalled_since.is_none()) {
            return;
        }
        let ids: Vec<u64> = self.pipes.keys().copied().collect();
        for id in ids {
            let mut is_cut = false;
            let mut is_stuck = false;
            for to_opener in [true, false] {
                let Some(packet) = self.next_packet(id, to_opener) else { continue };
                if self.link_faults.cut.contains(&(packet.from, packet.to)) {
                    is_cut = true;
                } else {
                    self.schedule(id, to_opener, now);
                    is_stuck |= self.next_packet(id, to_opener).is_some();
                }
            }
            let Some(state) = self.pipes.get_mut(&id) else { continue };
            let limit = if is_cut { STALL_LIMIT_MS } else { state.stuck_limit_ms };
            if !is_cut && !is_stuck {
                state.stalled_since = None;
            } else if now - *state.stalled_since.get_or_insert(now) >= limit {
                state.directions.iter().for_each(|way| way.end.take(Item::Broken));
                self.pipes.remove(&id);
            }
        }
    }

    /// Handles the crash of one end's node.
    pub(super) fn break_pipe(&mut self, id: u64, gone: NodeId, resets: bool) {
        let Some(state) = self.pipes.get_mut(&id) else { return };
        let to_opener = state.opener != gone;
        state.directions[usize::from(to_opener)].in_flight.clear();
        if resets {
            self.push_item(id, to_opener, Item::Broken);
            if let Some(state) = self.pipes.get_mut(&id) {
                state.dead = Some(gone);
            }
        } else {
            state.dead = Some(gone);
            // The peer notices through keepalives.
            let now = self.now_ms;
            let way = &mut state.directions[usize::from(!to_opener)];
            // Nobody retransmits what had not left the machine.
            way.in_flight.retain(|(due, _)| *due != u64::MAX);
            let due = way.last_due.max(now + STALL_LIMIT_MS);
            way.last_due = due;
            way.in_flight.push_back((due, Item::Broken));
            self.post(due, Delivery::Item { pipe: id, to_opener });
        }
    }
}

impl PipeEnd {
    pub(super) fn take(&self, item: Item) {
        match item {
            Item::Message(message) => self.arrived.lock().push_back(message),
            Item::Closed => self.closed.store(true, Ordering::SeqCst),
            Item::Broken => {
                // After a clean shutdown no data is lost, so the reader sees no error.
                self.broken.store(!self.closed.load(Ordering::SeqCst), Ordering::SeqCst);
                self.closed.store(true, Ordering::SeqCst);
                self.left.store(true, Ordering::SeqCst);
            }
        }
        self.signal.notify_one();
        self.waker.wake();
    }
}

/// One end of a pipe. Dropping it closes the pipe.
pub struct Pipe {
    pub(super) net: Arc<Net>,
    pub(super) id: u64,
    pub(super) is_opener: bool,
    pub(super) end: Arc<PipeEnd>,
}

impl Pipe {
    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn send(&self, message: PipeMessage) {
        self.net.0.lock().push_item(self.id, !self.is_opener, Item::Message(message));
    }

    /// The next message, or `None` at the end of the stream.
    pub async fn receive(&self) -> Option<PipeMessage> {
        loop {
            if let Some(message) = self.end.arrived.lock().pop_front() {
                return Some(message);
            }
            if self.end.closed.load(Ordering::SeqCst) {
                return None;
            }
            self.end.signal.notified().await;
        }
    }

    /// The polling form of [`Pipe::receive`].
    pub fn poll_receive(&self, cx: &Context<'_>) -> PipePoll {
        self.end.waker.register(cx.waker());
        if let Some(message) = self.end.arrived.lock().pop_front() {
            return PipePoll::Ready(message);
        }
        match (self.end.closed.load(Ordering::SeqCst), self.end.broken.load(Ordering::SeqCst)) {
            (_, true) => PipePoll::Broken,
            (true, false) => PipePoll::Ended,
            (false, false) => PipePoll::Pending,
        }
    }

    /// Shuts down the sending side.
    pub fn end(&self) {
        self.net.0.lock().push_item(self.id, !self.is_opener, Item::Closed);
    }

    pub fn has_message(&self) -> bool {
        !self.end.arrived.lock().is_empty()
    }

    /// Whether a message is on its way here. On a real link, its first bytes would have arrived.
    pub fn is_arriving(&self) -> bool {
        let inner = self.net.0.lock();
        let Some(state) = inner.pipes.get(&self.id) else { return false };
        let next = state.directions[usize::from(!self.is_opener)].in_flight.front();
        matches!(next, Some((due, Item::Message(_))) if *due != u64::MAX)
    }

    pub fn is_silent(&self) -> bool {
        self.end.arrived.lock().is_empty() && !self.end.closed.load(Ordering::SeqCst)
    }

    /// Whether the peer is known to be gone.
    pub fn is_peer_gone(&self) -> bool {
        self.end.left.load(Ordering::SeqCst)
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        let mut inner = self.net.0.lock();
        inner.push_item(self.id, !self.is_opener, Item::Broken);
        if let Some(state) = inner.pipes.get_mut(&self.id) {
            state.left += 1;
        }
        inner.remove_if_unused(self.id);
    }
}
