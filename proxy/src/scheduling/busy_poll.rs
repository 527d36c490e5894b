//! Polls briefly before sleeping.
//!
//! Sleeping costs two wake-ups per round trip, 20 to 40 us each on a virtual machine, which exceeds all other
//! relay work (docs/internals/proxy.md). The relay of the only active session therefore polls its socket,
//! like Linux's `net.core.busy_poll` and KVM's halt polling. It yields to the runtime every few messages.
//!
//! Polling uses only spare CPU time: the thread yields between polls, no other session may have started a
//! request for [`ALONE_FOR`], and runnable tasks must not outnumber processors. After [`MISSES`] consecutive
//! timeouts the relay polls only one wait in [`RETRY`].

use super::priority;
use std::cell::{Cell, RefCell};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Microseconds without another session's request after which a session is alone.
const ALONE_FOR: u64 = 2_000;
/// It also needs this many consecutive requests. Otherwise the last session of a batch would count as alone.
const OWN_IN_A_ROW: u32 = 8;
/// Consecutive timeouts after which polling is suspended.
const MISSES: u32 = 8;
/// While suspended, one wait in this many is polled.
const RETRY: u32 = 64;
/// Messages after which the relay yields to the runtime.
const IN_A_ROW: u32 = 8;
/// Microseconds for which a load sample is valid.
const SAMPLE: u64 = 1_000;
/// The same for a sample that showed overload, which often passes quickly, especially after a commit.
const SAMPLE_CROWDED: u64 = 100;
/// Further workers share entries and appear busy slightly too often.
const PLACES: usize = 64;

/// Microseconds since the first call of `now`.
type Micros = u64;

fn now() -> Micros {
    static BEGAN: OnceLock<Instant> = OnceLock::new();
    BEGAN.get_or_init(Instant::now).elapsed().as_micros() as Micros
}

/// When a session of each worker last began a request; a cache line each, written by that worker alone.
static LATEST: [Place; PLACES] = [const { Place(AtomicU64::new(0)) }; PLACES];

#[repr(align(64))]
struct Place(AtomicU64);

thread_local! {
    /// None outside worker threads, where relays never poll.
    static HERE: Cell<Option<WorkerState>> = const { Cell::new(None) };
    static MACHINE: RefCell<Option<File>> = const { RefCell::new(None) };
}

#[derive(Clone, Copy)]
struct WorkerState {
    place: usize,
    limit: Micros,
    processors: u32,
    /// The session that started the last request on this worker, and since when no other has.
    last: usize,
    since: Micros,
    /// Requests that it began since then, up to [`OWN_IN_A_ROW`].
    own: u32,
    sampled: Micros,
    crowded: bool,
}

/// Sets up the calling worker thread. Polling is off if `limit` is zero or there is one processor.
pub fn begin_worker(number: usize, limit: Duration) {
    let processors = std::thread::available_parallelism().map_or(1, |n| n.get() as u32);
    let limit = if processors > 1 { limit.as_micros() as Micros } else { 0 };
    let file = if limit > 0 { File::open("/proc/loadavg").ok() } else { None };
    MACHINE.set(file);
    let place = number % PLACES;
    HERE.set(Some(WorkerState {
        place,
        limit,
        processors,
        last: 0,
        since: 0,
        own: 0,
        sampled: 0,
        crowded: true,
    }));
}

/// Records the start of a request. `session` is unique among live sessions.
#[inline]
pub fn begins_request(session: usize) {
    let Some(mut here) = HERE.get().filter(|here| here.limit > 0) else { return };
    let now = now();
    LATEST[here.place].0.store(now, Ordering::Relaxed);
    if here.last != session {
        (here.last, here.since, here.own) = (session, now, 0);
    } else if here.own >= OWN_IN_A_ROW {
        return;
    }
    here.own += 1;
    HERE.set(Some(here));
}

#[inline]
fn is_last(session: usize) -> bool {
    HERE.get().is_some_and(|here| here.limit > 0 && here.last == session)
}

/// How long the relay may poll; zero unless its session is alone.
fn limit(session: usize, now: Micros) -> Micros {
    let Some(mut here) = HERE.get() else { return 0 };
    if !here.is_alone(session, now, LATEST.iter().map(|place| place.0.load(Ordering::Relaxed))) {
        return 0;
    }
    if now >= here.sampled + if here.crowded { SAMPLE_CROWDED } else { SAMPLE } {
        here.sampled = now;
        here.crowded = runnable().is_none_or(|runnable| runnable > here.processors);
        HERE.set(Some(here));
    }
    if here.crowded { 0 } else { here.limit }
}

impl WorkerState {
    /// `latest`: when a session of each place last began a request.
    fn is_alone(&self, session: usize, now: Micros, latest: impl Iterator<Item = Micros>) -> bool {
        let quiet = |since: Micros| now.saturating_sub(since) >= ALONE_FOR;
        let mut others = latest.enumerate().filter(|(place, _)| *place != self.place);
        self.last == session
            && self.own >= OWN_IN_A_ROW
            && quiet(self.since)
            && others.all(|(_, began)| quiet(began))
    }
}

/// The number of runnable tasks from `/proc/loadavg`, if readable.
fn runnable() -> Option<u32> {
    MACHINE.with_borrow(|file| {
        let mut text = [0; 64];
        let read = file.as_ref()?.read_at(&mut text, 0).ok()?;
        parse_runnable(&text[..read])
    })
}

fn parse_runnable(text: &[u8]) -> Option<u32> {
    std::str::from_utf8(text).ok()?.split(' ').nth(3)?.split('/').next()?.parse().ok()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AwaitedSide {
    Client,
    Server,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PollResult {
    Nothing,
    /// There is work that needs the runtime.
    Ready,
    /// Bytes were read.
    Read,
}

/// One relay's polling history.
#[derive(Debug, Default)]
pub struct BusyPoll {
    /// Messages that were read without a turn of the runtime.
    in_a_row: u32,
    client: Record,
    server: Record,
}

/// Waits for one side.
#[derive(Debug, Default)]
struct Record {
    /// Consecutive timeouts.
    misses: u32,
    skipped: u32,
}

impl Record {
    fn is_worth_it(&mut self) -> bool {
        if self.misses < MISSES {
            return true;
        }
        self.skipped += 1;
        if self.skipped < RETRY {
            return false;
        }
        self.skipped = 0;
        true
    }

    fn note(&mut self, came: bool) {
        self.misses = if came { 0 } else { self.misses.saturating_add(1) };
    }
}

impl BusyPoll {
    /// Polls for more input for a limited time, if that is worthwhile.
    #[inline]
    pub fn spin(
        &mut self,
        session: usize,
        waits_for: AwaitedSide,
        mut look: impl FnMut() -> PollResult,
    ) -> PollResult {
        if !is_last(session) {
            priority::served(false);
            return PollResult::Nothing;
        }
        let began = now();
        let limit = limit(session, began);
        let stays_awake = limit > 0 && self.record(waits_for).is_worth_it();
        priority::served(stays_awake);
        if !stays_awake {
            return PollResult::Nothing;
        }
        let mut seen = look();
        while seen == PollResult::Nothing && now() < began + limit {
            std::thread::yield_now();
            seen = look();
        }
        self.record(waits_for).note(seen != PollResult::Nothing);
        if seen == PollResult::Read {
            self.in_a_row += 1;
            if self.in_a_row < IN_A_ROW {
                return PollResult::Read;
            }
            seen = PollResult::Ready;
        }
        self.in_a_row = 0;
        seen
    }

    fn record(&mut self, of: AwaitedSide) -> &mut Record {
        match of {
            AwaitedSide::Client => &mut self.client,
            AwaitedSide::Server => &mut self.server,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const LIMIT: Micros = 100;

    #[test]
    fn polling_is_suspended_after_timeouts_and_retried() {
        let mut record = Record::default();
        for _ in 0..MISSES {
            assert!(record.is_worth_it());
            record.note(false);
        }
        let mut tried = 0;
        for _ in 0..4 * RETRY {
            if record.is_worth_it() {
                tried += 1;
                record.note(false);
            }
        }
        assert_eq!(tried, 4);
        while !record.is_worth_it() {}
        record.note(true);
        assert!(record.is_worth_it(), "one that came in time, and it is worth it again");
    }

    #[test]
    fn polling_ends_at_the_limit() {
        std::thread::spawn(|| {
            begin_worker(9, Duration::from_micros(LIMIT));
            let alone = HERE.get().map(|h| WorkerState {
                last: 1,
                since: 0,
                own: OWN_IN_A_ROW,
                sampled: u64::MAX / 2,
                crowded: false,
                ..h
            });
            if alone.unwrap().limit == 0 {
                return;
            }
            HERE.set(alone);
            let mut poll = BusyPoll::default();
            let looks = Cell::new(0);
            let came_at = |nth| {
                looks.set(0);
                let looks = &looks;
                move || {
                    looks.set(looks.get() + 1);
                    if looks.get() == nth { PollResult::Ready } else { PollResult::Nothing }
                }
            };
            // Other tests in this process may count as active sessions.
            let began = Instant::now();
            assert_eq!(poll.spin(2, AwaitedSide::Client, came_at(1)), PollResult::Nothing);
            assert_eq!(looks.get(), 0, "another session was last");
            let saw = poll.spin(1, AwaitedSide::Client, came_at(3));
            assert_eq!(saw == PollResult::Ready, looks.get() == 3);
            assert_eq!(poll.spin(1, AwaitedSide::Server, came_at(0)), PollResult::Nothing);
            assert!(looks.get() == 0 || began.elapsed() >= Duration::from_micros(LIMIT));
            let read = |poll: &mut BusyPoll| poll.spin(1, AwaitedSide::Server, || PollResult::Read);
            let turns = (0..3 * IN_A_ROW).filter(|_| read(&mut poll) == PollResult::Ready).count();
            assert!(turns <= 3, "the others have their turn now and then: {turns}");
        })
        .join()
        .unwrap();
    }

    #[test]
    fn a_session_is_alone_until_another_begins_a_request_wherever_that_is() {
        let now = 1_000_000;
        let before = now - ALONE_FOR;
        let here = WorkerState {
            place: 1,
            limit: LIMIT,
            processors: 2,
            last: 7,
            since: before,
            own: OWN_IN_A_ROW,
            sampled: now,
            crowded: false,
        };
        let is_alone = |here: &WorkerState, latest: [Micros; 3]| here.is_alone(7, now, latest.into_iter());
        assert!(is_alone(&here, [0, now, before]), "its own worker's requests are its own");
        assert!(!here.is_alone(8, now, [0, now, 0].into_iter()), "another was last");
        assert!(
            !is_alone(&WorkerState { since: before + 1, ..here }, [0, now, 0]),
            "another was, a moment ago"
        );
        assert!(!is_alone(&here, [0, now, before + 1]), "another worker has one");
        let of_a_batch = WorkerState { own: OWN_IN_A_ROW - 1, ..here };
        assert!(!is_alone(&of_a_batch, [0, now, 0]), "it is the last of many that take turns");
    }

    #[test]
    fn the_machine_says_how_much_is_runnable() {
        assert_eq!(parse_runnable(b"0.20 0.18 0.12 3/80 11206\n"), Some(3));
        assert_eq!(parse_runnable(b"0.20 0.18"), None);
        assert_eq!(parse_runnable(b""), None);
    }
}
