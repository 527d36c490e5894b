//! The quiet tenants: each reads and commits on a schedule, whether or not it has had its last answer.

use quorate_integration::{Endpoint, TestSession};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};

pub const SCHEMA: &str =
    "CREATE TABLE notes (id int PRIMARY KEY, hits int); INSERT INTO notes SELECT generate_series(1, 1000), 0";
const STATEMENTS: [&str; 2] =
    ["SELECT hits FROM notes WHERE id = 500", "UPDATE notes SET hits = hits + 1 WHERE id = 7"];
const EVERY: Duration = Duration::from_millis(20);
/// What is not answered this long after the run's end is an error, and counts with the time so far.
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct Latencies {
    /// Of reads and of commits.
    samples: [Vec<Duration>; 2],
    pub errors: u64,
}

impl Latencies {
    fn add(&mut self, other: Latencies) {
        self.samples.iter_mut().zip(other.samples).for_each(|(own, more)| own.extend(more));
        self.errors += other.errors;
    }

    pub fn p99_ms(&self) -> [f64; 2] {
        self.percentile_ms(99)
    }

    pub fn percentile_ms(&self, percent: usize) -> [f64; 2] {
        self.samples.clone().map(|mut samples| {
            samples.sort_unstable();
            samples.get(samples.len() * percent / 100).map_or(f64::NAN, |took| took.as_secs_f64() * 1e3)
        })
    }
}

/// For each tenant one session that reads and one that commits.
pub async fn connect(tenants: &[Endpoint]) -> anyhow::Result<Vec<TestSession>> {
    futures::future::try_join_all(tenants.iter().flat_map(|tenant| [tenant.session(), tenant.session()]))
        .await
}

pub async fn measure(sessions: &[TestSession], time: Duration) -> Latencies {
    let began = Instant::now();
    let run = async |(at, session): (usize, &TestSession)| {
        let (mut own, first) = (Latencies::default(), began + EVERY * at as u32 / sessions.len() as u32);
        let mut answered = began;
        for due in (0..).map(|count| first + EVERY * count).take_while(|due| *due < began + time) {
            sleep_until(due).await;
            // A timer's delay is not the server's, but the wait behind a late answer is.
            let from = if answered > due { due } else { Instant::now() };
            let outcome = timeout_at(began + time + PATIENCE, session.rows(STATEMENTS[at % 2])).await;
            answered = Instant::now();
            own.errors += u64::from(!matches!(outcome, Ok(Ok(_))));
            own.samples[at % 2].push(answered - from);
        }
        own
    };
    let mut all = Latencies::default();
    futures::future::join_all(sessions.iter().enumerate().map(run))
        .await
        .into_iter()
        .for_each(|one| all.add(one));
    all
}
