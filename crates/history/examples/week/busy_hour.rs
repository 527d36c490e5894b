//! Generates the history of a busy database, for the test of the size limit and for `make bench-history`.

use super::{HistoryStore, PERIOD_S, PeriodActivity, SessionSample, SessionWait};
use quorate_model::DatabaseId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Four sessions are active on average. They run 60 statements of 200 bytes, under five waits.
pub fn record_busy_hour(store: &HistoryStore, database: DatabaseId, start_s: u64) {
    let mut random = StdRng::seed_from_u64(1);
    let name = |_| String::from_iter((0..8).map(|_| random.random_range('a'..='z')));
    let columns = Vec::from_iter((0..100).map(name));
    let statement =
        |_| Vec::from_iter((0..20).map(|_| columns[random.random_range(0..100)].as_str())).join(", ");
    let statements = Vec::from_iter((0..60).map(statement));
    for second in start_s..start_s + 3_600 {
        let sessions = random.random_range(0..=8);
        let sample = |_| SessionSample {
            statement: statements[(random.random::<f64>().powi(3) * 60.0) as usize].clone(),
            role: "application".to_owned(),
            ..SessionSample::only(SessionWait::ACTIVE[(random.random::<f64>().powi(2) * 5.0) as usize], "")
        };
        store.record_samples(database, second, (0..sessions).map(sample).collect());
        if second.is_multiple_of(PERIOD_S) {
            let activity = PeriodActivity {
                transactions_per_s: random.random_range(100.0..900.0),
                p99_us: random.random_range(0..50_000),
                sessions: 40,
                cpu_percent: random.random_range(0..200),
                wal_bytes_per_s: random.random_range(0..1 << 22),
                lag_bytes: random.random_range(0..1 << 14),
            };
            store.record_activity(database, second, activity);
        }
    }
}
