//! Copies many tables at once, each in a transaction that also records it.

use super::CopyStep;
use super::link::{DatabaseLink, SourceRelation, open_for_writing};
use super::table::{BEGIN_LOADING, replace_rows};
use crate::cli::migrate::programs::LongStep;
use crate::cli::migrate::rows::open_for_reading;
use crate::cli::migrate::target::ImportReport;
use crate::cli::output::age;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use quorate_proxy::sql::quote::literal;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The speed of less than this says little about the rest.
const ESTIMATE_AFTER: Duration = Duration::from_secs(3);

/// A snapshot that a replication slot has exported.
pub struct SourceSnapshot {
    pub name: String,
    /// The snapshot has exactly the commits before this position in the WAL.
    pub position: String,
}

/// Tables count with their size on the source's disk.
struct CopyMeter {
    total_bytes: u64,
    /// What earlier attempts have copied.
    earlier_bytes: u64,
    done_bytes: Cell<u64>,
    began: Instant,
}

impl CopyMeter {
    fn seconds_left(&self, elapsed: Duration) -> Option<u64> {
        let done = self.done_bytes.get() - self.earlier_bytes;
        let left = self.total_bytes - self.done_bytes.get();
        let is_known = done > 0 && elapsed >= ESTIMATE_AFTER;
        is_known.then(|| (elapsed.as_secs_f64() * left as f64 / done as f64).ceil() as u64)
    }

    async fn report(&self, link: &DatabaseLink<'_>, step: &mut LongStep) -> ! {
        let mut reported = None::<Instant>;
        loop {
            let done_bytes = self.done_bytes.get();
            let total_bytes = self.total_bytes;
            let seconds_left = self.seconds_left(self.began.elapsed());
            let time =
                seconds_left.map(|seconds| format!(", about {} to go", age(seconds))).unwrap_or_default();
            step.show((total_bytes - done_bytes).div_ceil(1_000_000) as usize, &format!(", in MB{time}"));
            if reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
                reported = Some(Instant::now());
                link.report(ImportReport::Copying { done_bytes, total_bytes, seconds_left }).await;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

impl DatabaseLink<'_> {
    pub async fn report(&self, report: ImportReport) {
        self.copier.origin.server.report_import(&self.database.name, report).await;
    }

    /// With a snapshot, the subscription follows each published table from there on. It must be held meanwhile.
    pub async fn copy_tables(
        &self,
        mut tables: Vec<&SourceRelation>,
        snapshot: Option<&SourceSnapshot>,
    ) -> anyhow::Result<()> {
        if tables.is_empty() {
            return Ok(());
        }
        let (total_bytes, bytes) = (
            self.tables().map(|table| table.bytes).sum(),
            tables.iter().map(|table| table.bytes).sum::<u64>(),
        );
        let earlier_bytes = total_bytes - bytes;
        let meter = Rc::new(CopyMeter {
            total_bytes,
            earlier_bytes,
            done_bytes: Cell::new(earlier_bytes),
            began: Instant::now(),
        });
        let count = tables.len();
        let all = self.tables().count();
        let size = bytes.div_ceil(1_000_000);
        let mut step =
            LongStep::begin(format!("{}: copying {count} of {all} tables, {size} MB", self.database.name));
        // The largest is taken first.
        tables.sort_by_key(|table| table.bytes);
        let queue = RefCell::new(tables);
        let workers =
            (0..count.min(self.copier.work.jobs.into())).map(|_| self.copy_queued(&queue, snapshot, &meter));
        tokio::select! {
            copied = try_join_all(workers) => copied?,
            never = meter.report(self, &mut step) => never,
        };
        self.report(ImportReport::Copying { done_bytes: total_bytes, total_bytes, seconds_left: None }).await;
        Ok(())
    }

    async fn copy_queued(
        &self,
        queue: &RefCell<Vec<&SourceRelation>>,
        snapshot: Option<&SourceSnapshot>,
        meter: &Rc<CopyMeter>,
    ) -> anyhow::Result<()> {
        let original = self.copier.reading_login(self.database);
        let copy = self.copy_login();
        let (source, writer) = tokio::try_join!(open_for_reading(&original), open_for_writing(&copy))?;
        let import = snapshot.map(|snapshot| format!("SET TRANSACTION SNAPSHOT {}", literal(&snapshot.name)));
        let begin =
            format!("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; {}", import.unwrap_or_default());
        let next = || queue.borrow_mut().pop();
        while let Some(table) = next() {
            tokio::try_join!(source.run(&begin), writer.run(BEGIN_LOADING))?;
            let uncounted = Rc::new(Cell::new(table.bytes));
            let count = {
                let meter = meter.clone();
                let uncounted = uncounted.clone();
                move |bytes: u64| {
                    let counted = bytes.min(uncounted.get());
                    uncounted.set(uncounted.get() - counted);
                    meter.done_bytes.set(meter.done_bytes.get() + counted);
                }
            };
            let rows = source.copy_out(&table.stored.copy_statement("TO STDOUT", "")).await?;
            let count_row = count.clone();
            replace_rows(
                &writer,
                &table.stored,
                rows.inspect_ok(move |row| count_row(row.len() as u64)).boxed_local(),
            )
            .await?;
            if let Some(snapshot) = snapshot.filter(|_| table.is_published) {
                let name = literal(&table.stored.name);
                let position = literal(&snapshot.position);
                writer
                    .run(&format!("SELECT information_schema.quorate_follow_table({name}, {position})"))
                    .await?;
            }
            self.progress.record(&writer, CopyStep::Table(table.stored.oid), "").await?;
            tokio::try_join!(source.run("COMMIT"), writer.run("COMMIT"))?;
            count(u64::MAX);
        }
        tokio::join!(source.close(), writer.close());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_from_this_attempt_alone() {
        let meter = CopyMeter {
            total_bytes: 1_000,
            earlier_bytes: 500,
            done_bytes: Cell::new(500),
            began: Instant::now(),
        };
        assert_eq!(meter.seconds_left(Duration::from_secs(10)), None);
        meter.done_bytes.set(600);
        assert_eq!(meter.seconds_left(Duration::from_secs(1)), None);
        assert_eq!(meter.seconds_left(Duration::from_secs(10)), Some(40));
    }
}
