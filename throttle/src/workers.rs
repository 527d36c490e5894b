//! The queue for statements at a node's gates.
//!
//! Each database has a [`Lane`] with places of its own, its share, which take one atomic operation and no lock. Up to
//! its maximum it borrows places that all tenants of the node have in common, and for which they take turns.

use crate::FairQueue;
use parking_lot::Mutex;
use quorate_model::ServerId;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use std::task::Waker;
use std::time::Duration;

/// Statements of one database that may wait. More are refused at once.
const MAX_WAITING: u32 = 1_000;

const WAITS: u8 = 0;
const OWN: u8 = 1;
const BORROWED: u8 = 2;

/// The places that a node's tenants have in common.
#[derive(Debug)]
pub struct Workers {
    /// Nanoseconds from any fixed instant.
    clock: fn() -> u64,
    state: Mutex<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    places: u32,
    borrowed: u32,
    turns: FairQueue,
    /// The lanes in which somebody waits.
    lines: Vec<Line>,
}

#[derive(Debug)]
struct Line {
    lane: Arc<Lane>,
    waiters: VecDeque<Arc<Waiter>>,
}

#[derive(Debug)]
struct Waiter {
    /// Changes only under the lock.
    place: AtomicU8,
    waker: Waker,
}

#[derive(Debug)]
pub struct Lane {
    workers: Arc<Workers>,
    tenant: AtomicU64,
    share: AtomicU32,
    /// Zero: unlimited, and nothing is counted.
    most: AtomicU32,
    own: AtomicU32,
    /// Changes only under the lock, like `waiting`.
    borrowed: AtomicU32,
    waiting: AtomicU32,
}

/// The right to run statements, until it is dropped.
#[derive(Debug)]
pub struct Turn {
    lane: Arc<Lane>,
    /// When it began, if its place is borrowed.
    borrowed_at: Option<u64>,
}

/// A place in the queue, until it is dropped.
#[derive(Debug)]
pub struct Ticket {
    lane: Arc<Lane>,
    /// `None` once it has become a turn.
    waiter: Option<Arc<Waiter>>,
}

impl Workers {
    pub fn new(clock: fn() -> u64) -> Arc<Workers> {
        Arc::new(Workers { clock, state: Mutex::default() })
    }

    pub fn set_places(&self, places: u32) {
        let mut shared = self.state.lock();
        shared.places = places;
        shared.dispatch();
    }

    /// An unlimited lane.
    pub fn lane(self: &Arc<Self>) -> Arc<Lane> {
        let (tenant, share, most, own, borrowed, waiting) = Default::default();
        Arc::new(Lane { workers: Arc::clone(self), tenant, share, most, own, borrowed, waiting })
    }
}

impl Shared {
    /// Gives every free place to a waiter.
    fn dispatch(&mut self) {
        for line in &mut self.lines {
            while !line.waiters.is_empty() && line.lane.take_own() {
                line.serve(OWN);
            }
        }
        while self.borrowed < self.places {
            let lines = &mut self.lines;
            let Some(tenant) = self.turns.next(|tenant| lines.iter().any(|line| line.may_borrow(tenant)))
            else {
                break;
            };
            let Some(at) = lines.iter().position(|line| line.may_borrow(tenant)) else { break };
            // A tenant's databases take turns too.
            let mut line = lines.remove(at);
            self.lend(&line.lane);
            line.serve(BORROWED);
            self.lines.push(line);
        }
        while let Some(at) = self.lines.iter().position(|line| line.waiters.is_empty()) {
            let tenant = self.lines.remove(at).lane.tenant();
            if self.lines.iter().all(|line| line.lane.tenant() != tenant) {
                self.turns.stop_waiting(tenant);
            }
        }
    }

    fn lend(&mut self, lane: &Lane) {
        self.borrowed += 1;
        lane.borrowed.fetch_add(1, Relaxed);
        self.turns.begin(lane.tenant());
    }

    /// Returns the place that the waiter was given, if any.
    fn withdraw(&mut self, lane: &Arc<Lane>, waiter: &Arc<Waiter>) -> u8 {
        let place = waiter.place.load(SeqCst);
        if place == WAITS
            && let Some(line) = self.lines.iter_mut().find(|line| Arc::ptr_eq(&line.lane, lane))
        {
            line.waiters.retain(|other| !Arc::ptr_eq(other, waiter));
            lane.waiting.fetch_sub(1, SeqCst);
            self.dispatch();
        }
        place
    }
}

impl Line {
    fn may_borrow(&self, tenant: ServerId) -> bool {
        let lane = &self.lane;
        let room = lane.most.load(Relaxed).saturating_sub(lane.share.load(Relaxed));
        lane.tenant() == tenant && !self.waiters.is_empty() && lane.borrowed.load(Relaxed) < room
    }

    fn serve(&mut self, place: u8) {
        if let Some(waiter) = self.waiters.pop_front() {
            self.lane.waiting.fetch_sub(1, SeqCst);
            waiter.place.store(place, SeqCst);
            waiter.waker.wake_by_ref();
        }
    }
}

impl Lane {
    /// `share` of `most` places are its own. `None` lifts the limit.
    pub fn set_limits(&self, tenant: ServerId, limits: Option<(u32, u32)>) {
        let (share, most) = limits.map_or((u32::MAX, 0), |(share, most)| (share.min(most).max(1), most));
        let mut shared = self.workers.state.lock();
        self.tenant.store(tenant.0, Relaxed);
        self.share.store(share, Relaxed);
        self.most.store(most, Relaxed);
        shared.dispatch();
    }

    fn tenant(&self) -> ServerId {
        ServerId(self.tenant.load(Relaxed))
    }

    #[inline]
    pub fn most(&self) -> Option<u32> {
        Some(self.most.load(Relaxed)).filter(|most| *most > 0)
    }

    pub fn share(&self) -> Option<u32> {
        self.most().map(|_| self.share.load(Relaxed))
    }

    pub fn active(&self) -> u32 {
        self.own.load(Relaxed) + self.borrowed.load(Relaxed)
    }

    #[inline]
    pub fn waiting(&self) -> u32 {
        self.waiting.load(SeqCst)
    }

    #[inline]
    fn take_own(&self) -> bool {
        let share = self.share.load(Relaxed);
        self.own.try_update(SeqCst, SeqCst, |own| (own < share).then(|| own + 1)).is_ok()
    }

    /// A turn within the share, without a lock.
    #[inline]
    pub fn try_enter(self: &Arc<Self>) -> Option<Turn> {
        (self.waiting() == 0 && self.take_own()).then(|| self.turn(OWN))
    }

    /// Joins the queue, at its front if `urgent`. `None` if it is full.
    pub fn enqueue(self: &Arc<Self>, waker: Waker, urgent: bool) -> Option<Ticket> {
        let mut shared = self.workers.state.lock();
        if !urgent && self.waiting() >= MAX_WAITING {
            return None;
        }
        // SeqCst: either a turn that ends sees this waiter, or the dispatch below sees its place.
        self.waiting.fetch_add(1, SeqCst);
        let at = shared.lines.iter().position(|line| Arc::ptr_eq(&line.lane, self)).unwrap_or_else(|| {
            shared.lines.push(Line { lane: Arc::clone(self), waiters: VecDeque::new() });
            shared.lines.len() - 1
        });
        let (waiter, waiters) =
            (Arc::new(Waiter { place: AtomicU8::new(WAITS), waker }), &mut shared.lines[at].waiters);
        waiters.insert(if urgent { 0 } else { waiters.len() }, Arc::clone(&waiter));
        shared.turns.wait(self.tenant());
        shared.dispatch();
        Some(Ticket { lane: Arc::clone(self), waiter: Some(waiter) })
    }

    /// A turn beyond all limits, for a statement that others may be waiting for.
    pub fn overdraw(self: &Arc<Self>) -> Turn {
        self.workers.state.lock().lend(self);
        self.turn(BORROWED)
    }

    #[inline]
    fn turn(self: &Arc<Self>, place: u8) -> Turn {
        Turn { lane: Arc::clone(self), borrowed_at: (place == BORROWED).then(self.workers.clock) }
    }
}

impl Ticket {
    /// The turn, once it has come. That wakes the waker.
    pub fn take(&mut self) -> Option<Turn> {
        let place = self.waiter.take_if(|waiter| waiter.place.load(SeqCst) != WAITS)?.place.load(SeqCst);
        Some(self.lane.turn(place))
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let Some(waiter) = self.waiter.take() else { return };
        let place = self.lane.workers.state.lock().withdraw(&self.lane, &waiter);
        if place != WAITS {
            drop(self.lane.turn(place));
        }
    }
}

impl Drop for Turn {
    #[inline]
    fn drop(&mut self) {
        let lane = &self.lane;
        let Some(began) = self.borrowed_at else {
            lane.own.fetch_sub(1, SeqCst);
            if lane.waiting() > 0 {
                lane.workers.state.lock().dispatch();
            }
            return;
        };
        let took = Duration::from_nanos((lane.workers.clock)().saturating_sub(began));
        let mut shared = lane.workers.state.lock();
        shared.borrowed -= 1;
        lane.borrowed.fetch_sub(1, Relaxed);
        shared.turns.end(lane.tenant(), took);
        shared.dispatch();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::cell::Cell;

    thread_local! {
        static NOW: Cell<u64> = const { Cell::new(0) };
    }

    fn lanes<const N: usize>(places: u32, limits: [(u32, u32); N]) -> [Arc<Lane>; N] {
        let workers = Workers::new(|| NOW.get());
        workers.set_places(places);
        std::array::from_fn(|at| {
            let lane = workers.lane();
            lane.set_limits(ServerId(at as u64), Some(limits[at]));
            lane
        })
    }

    fn ticket(lane: &Arc<Lane>) -> Ticket {
        lane.enqueue(Waker::noop().clone(), false).unwrap()
    }

    #[test]
    fn a_share_needs_no_lock_and_nobody_can_take_it() {
        let [noisy, quiet] = lanes(3, [(1, 100), (2, 100)]);
        let _tickets: Vec<Ticket> = (0..50).map(|_| ticket(&noisy)).collect();
        assert_eq!((noisy.active(), noisy.waiting()), (4, 46));
        let locked = quiet.workers.state.lock();
        let turns = [quiet.try_enter(), quiet.try_enter(), quiet.try_enter()];
        assert_eq!(turns.each_ref().map(Option::is_some), [true, true, false]);
        drop(turns);
        drop(locked);
    }

    #[test]
    fn the_maximum_holds_and_the_queue_has_an_end() {
        let [lane] = lanes(100, [(1, 3)]);
        let mut tickets: Vec<Ticket> = (0..MAX_WAITING + 3).map(|_| ticket(&lane)).collect();
        assert_eq!(lane.active(), 3);
        assert!(lane.enqueue(Waker::noop().clone(), false).is_none());
        let mut urgent = lane.enqueue(Waker::noop().clone(), true).unwrap();
        drop(tickets[0].take().unwrap());
        assert!(tickets[3].take().is_none() && urgent.take().is_some());
        lane.set_limits(ServerId(0), None);
        assert_eq!(lane.waiting(), 0, "a lifted limit lets everybody go");
        drop(tickets);
        assert_eq!(lane.active(), 0);
    }

    #[test]
    fn tenants_get_equal_time_however_long_their_statements_are() {
        let lanes = lanes(1, [(1, 100), (1, 100)]);
        let _own = lanes.each_ref().map(|lane| lane.try_enter().unwrap());
        let mut tickets = lanes.each_ref().map(|lane| (0..5).map(|_| ticket(lane)).collect::<VecDeque<_>>());
        let mut spent = [0u64; 2];
        for _ in 0..2_000 {
            let (who, turn) = (0..2).find_map(|who| Some((who, tickets[who][0].take()?))).unwrap();
            tickets[who].pop_front();
            tickets[who].push_back(ticket(&lanes[who]));
            let took = [50_000_000, 2_000_000][who];
            NOW.set(NOW.get() + took);
            spent[who] += took;
            drop(turn);
        }
        assert!(spent[0].abs_diff(spent[1]) < spent[0] / 10, "{spent:?}");
    }

    #[test]
    fn threads_never_exceed_the_maximum_and_none_is_forgotten() {
        let [lane] = lanes(1, [(2, 3)]);
        let inside = AtomicU32::new(0);
        let work = || {
            for _ in 0..2_000 {
                let turn = lane.try_enter().unwrap_or_else(|| {
                    let mut ticket = ticket(&lane);
                    std::iter::repeat_with(std::thread::yield_now).find_map(|()| ticket.take()).unwrap()
                });
                assert!(inside.fetch_add(1, SeqCst) < 3);
                std::thread::yield_now();
                inside.fetch_sub(1, SeqCst);
                drop(turn);
            }
        };
        std::thread::scope(|scope| (0..6).for_each(|_| drop(scope.spawn(work))));
        assert_eq!((lane.active(), lane.waiting()), (0, 0));
    }
}
