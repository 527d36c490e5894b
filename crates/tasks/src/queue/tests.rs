#![allow(clippy::unwrap_used)]

use super::WorkKind::*;
use super::*;
use crate::{NextRun, Task, TaskActivity, TaskHealth};
use tokio::time::sleep;

const LIMITS: WorkLimits = WorkLimits { processors: 2, copies: 4, is_overloaded: false };
const SEEDS: u64 = 60;

/// A schedule under random load, with a record of its own to judge the schedule by.
struct Trial {
    seed: u64,
    random: u64,
    limits: WorkLimits,
    schedule: WorkSchedule,
    now: Duration,
    waiting: BTreeMap<u64, (WorkKind, Duration)>,
    /// With the end of each turn.
    running: BTreeMap<u64, (WorkKind, Duration)>,
}

impl Trial {
    fn new(seed: u64) -> Trial {
        Trial {
            seed,
            random: seed,
            limits: WorkLimits {
                processors: 1 + seed as usize % 5,
                copies: 2 + seed as usize % 3,
                is_overloaded: seed.is_multiple_of(2),
            },
            schedule: WorkSchedule::default(),
            now: Duration::ZERO,
            waiting: BTreeMap::new(),
            running: BTreeMap::new(),
        }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % limit
    }

    fn places_held(&self, by: impl Fn(WorkKind) -> bool) -> usize {
        self.running.values().filter(|(kind, turn_end)| by(*kind) && self.now < *turn_end).count()
    }

    fn running_of(&self, kind: WorkKind) -> usize {
        self.running.values().filter(|(other, _)| *other == kind).count()
    }

    fn is_at_limit(&self, kind: WorkKind) -> bool {
        self.running_of(kind) >= self.limits.most_of(kind)
    }

    fn add(&mut self, kind: WorkKind) -> u64 {
        let number = self.schedule.add(kind, 0, self.now).unwrap();
        self.waiting.insert(number, (kind, self.now));
        number
    }

    fn end(&mut self, number: u64) {
        if let Some((kind, _)) = self.running.remove(&number).or(self.waiting.remove(&number)) {
            self.schedule.remove(kind, number);
        }
    }

    /// Checks the order of each admission, and then that no work waits without a reason.
    fn admit(&mut self) -> usize {
        let seed = self.seed;
        let before = self.running.len();
        while let Some(number) = self.schedule.admit_next(self.limits, self.now) {
            let (kind, since) = self.waiting.remove(&number).unwrap();
            assert!(!self.is_at_limit(kind), "seed {seed}: too much of {kind:?}");
            assert!(
                self.waiting.range(..number).all(|(_, (other, _))| *other != kind),
                "seed {seed}: not in order"
            );
            let was_starving =
                self.places_held(|other| other == kind) == 0 && self.now >= since + kind.patience();
            if !was_starving {
                let taken = self.places_held(|other| kind.waits_for(other));
                assert!(taken < self.limits.places_for(kind), "seed {seed}: no place for {kind:?}");
                let passed = self.waiting.values().find(|(other, _)| {
                    *other < kind && other.is_long() == kind.is_long() && !self.is_at_limit(*other)
                });
                assert_eq!(passed, None, "seed {seed}: {kind:?} went first");
            }
            let turn = self.limits.turn_for(kind, self.running_of(kind));
            self.running.insert(number, (kind, turn.map_or(Duration::MAX, |turn| self.now + turn)));
        }
        for kind in WorkKind::ALL.into_iter().filter(|kind| !self.is_at_limit(*kind)) {
            let Some((_, since)) = self.waiting.values().find(|(other, _)| *other == kind) else { continue };
            let is_served = self.places_held(|other| other == kind) > 0;
            assert!(is_served || self.now < *since + kind.patience(), "seed {seed}: {kind:?} starves");
            let blockers = self.places_held(|other| match kind {
                QuorumCopy => false,
                QuorumStart => other == QuorumStart,
                Wake => matches!(other, QuorumStart | Wake),
                _ => other.is_long() == kind.is_long(),
            });
            assert!(blockers >= self.limits.places_for(kind), "seed {seed}: {kind:?} waits in vain");
        }
        self.running.len() - before
    }
}

#[test]
fn random_loads_keep_priorities_and_limits() {
    for seed in 0..SEEDS {
        let mut trial = Trial::new(seed);
        for _ in 0..400 {
            match trial.below(8) {
                0..4 => {
                    let kind = WorkKind::ALL[trial.below(WorkKind::ALL.len())];
                    trial.add(kind);
                }
                4 | 5 => {
                    let index = trial.below(trial.running.len() + 1);
                    trial.end(trial.running.keys().nth(index).copied().unwrap_or(0));
                }
                6 => {
                    let number = trial.below(200);
                    trial.end(number as u64);
                }
                _ => {
                    let due = trial.schedule.next_due(trial.now);
                    let pause = Duration::from_millis(1 << trial.below(17));
                    trial.now += pause;
                    let is_due = due.is_some_and(|due| due <= trial.now);
                    assert!(trial.admit() == 0 || is_due, "seed {seed}: the timer would have been late");
                }
            }
            trial.admit();
        }
    }
}

#[test]
fn no_kind_starves_behind_work_that_keeps_coming_and_never_ends() {
    assert!(WorkKind::ALL.is_sorted());
    for (seed, kind) in WorkKind::ALL.into_iter().enumerate() {
        let mut trial = Trial::new(seed as u64);
        let flood = |trial: &mut Trial| {
            for other in WorkKind::ALL.repeat(6).into_iter().filter(|other| *other != kind) {
                trial.add(other);
            }
            trial.admit();
        };
        flood(&mut trial);
        let own = [(); 3].map(|()| trial.add(kind));
        trial.now += kind.patience();
        for number in own {
            flood(&mut trial);
            assert!(trial.running.contains_key(&number), "{kind:?}");
            trial.end(number);
        }
    }
}

/// Each start needs the whole machine for `work_ms`, and gets an equal share.
fn most_starts_at_once(work_ms: f64, limits: WorkLimits) -> usize {
    const TICK_MS: u64 = 10;
    let mut schedule = WorkSchedule::default();
    for _ in 0..200 {
        schedule.add(QuorumStart, 0, Duration::ZERO).unwrap();
    }
    let mut work_left_ms = BTreeMap::new();
    let mut most_at_once = 0;
    for now in (0..).map(|tick| Duration::from_millis(tick * TICK_MS)) {
        work_left_ms
            .extend(std::iter::from_fn(|| schedule.admit_next(limits, now)).map(|number| (number, work_ms)));
        if work_left_ms.is_empty() {
            break;
        }
        most_at_once = most_at_once.max(work_left_ms.len());
        let share_ms = TICK_MS as f64 / work_left_ms.len() as f64;
        work_left_ms.values_mut().for_each(|left_ms| *left_ms -= share_ms);
        for (number, _) in work_left_ms.extract_if(.., |_, left_ms| *left_ms <= 0.0) {
            schedule.remove(QuorumStart, number);
        }
    }
    most_at_once
}

#[test]
fn starts_that_slow_each_other_down_do_not_pile_up() {
    for (work_ms, is_overloaded, limit) in [(500.0, false, 6), (4_000.0, true, 16)] {
        let most_at_once = most_starts_at_once(work_ms, WorkLimits { is_overloaded, ..LIMITS });
        assert!(most_at_once <= limit, "{most_at_once} starts of {work_ms} ms");
    }
}

#[test]
fn without_overload_many_slow_starts_delay_the_next_by_seconds() {
    assert_eq!(LIMITS.turn_for(QuorumStart, 100), Some(Duration::from_secs(4)));
}

#[test]
fn the_lowest_rank_begins_first_and_equal_ranks_keep_their_order() {
    let mut schedule = WorkSchedule::default();
    let [high, low, also_low] = [9, 2, 2].map(|rank| schedule.add(Start, rank, Duration::ZERO));
    let admitted = [0, 0, 1].map(|seconds| schedule.admit_next(LIMITS, Duration::from_secs(seconds)));
    assert_eq!(admitted, [low, also_low, high]);
}

fn submit(queue: &WorkQueue, kind: WorkKind) -> WorkTicket {
    queue.submit(kind, Arc::default()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_full_line_refuses_only_its_own_kind() {
    let queue = WorkQueue::new(LIMITS);
    let mut tickets = Vec::from_iter((0..MAX_WAITING_WORK + 2).map(|_| submit(&queue, Creation)));
    assert_eq!(queue.try_enter(Creation).await.err(), Some(WorkQueueFull(Creation)));
    assert!(submit(&queue, Wake).is_admitted());
    tickets.pop();
    assert!(!submit(&queue, Creation).is_admitted());
}

#[tokio::test(start_paused = true)]
async fn a_start_that_replays_for_long_lets_the_next_begin() {
    let queue = WorkQueue::new(LIMITS);
    let tickets = [Start; 3].map(|kind| submit(&queue, kind));
    sleep(queue.advance(LIMITS).unwrap()).await;
    assert!(!tickets[2].is_admitted());
    assert_eq!(queue.advance(LIMITS), None);
    assert!(tickets[2].is_admitted());
}

#[tokio::test(start_paused = true)]
async fn a_task_that_waits_for_a_day_is_not_stuck() {
    let queue = WorkQueue::new(LIMITS);
    let first = submit(&queue, Backup);
    let task = Task::new("test.queued").repeat(queue.clone(), |queue| {
        Box::pin(async move {
            let _place = queue.enter(Backup).await;
            Ok(NextRun::Never)
        })
    });
    let task = task.spawn();
    let day = Duration::from_secs(86_400);
    sleep(day).await;
    let status = crate::snapshot().into_iter().find(|task| task.name == "test.queued").unwrap();
    assert_eq!((status.activity, status.health), (TaskActivity::Waiting(WAIT_REASON), TaskHealth::Ok));
    assert_eq!(queue.load(Backup), WorkLoad { kind: Backup, waiting: 1, running: 1, longest_wait: day });
    drop(first);
    task.await.unwrap();
    assert_eq!(queue.load(Backup).running, 0);
}

#[tokio::test(start_paused = true)]
async fn copies_of_templates_do_not_wait_for_restores() {
    let queue = WorkQueue::new(LIMITS);
    let restores = [Restore; 10].map(|kind| submit(&queue, kind));
    assert!(!restores[9].is_admitted());
    let copies = [Template; 2].map(|kind| submit(&queue, kind));
    assert!(copies.iter().all(WorkTicket::is_admitted));
}
