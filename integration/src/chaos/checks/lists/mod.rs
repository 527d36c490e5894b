//! Transactions that read lists and append unique numbers to them.
//!
//! A list shows the order of its own writes, so the dependencies between transactions can be derived from the results
//! alone. The method is that of Kingsbury and Alvaro's Elle, and the anomalies have Adya's names.

pub mod anomalies;
mod graph;
pub mod history;
#[cfg(test)]
mod tests;

use super::client::{CheckClient, TextRows};
use crate::ledger::WriteOutcome;
use history::{IsolationLevel, ListStep, ListTransaction};
use rand::RngExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// So few lists are in use at a time that transactions conflict.
const ACTIVE_KEYS: u64 = 4;
/// After so many appends the next lists are used, so that reads stay short.
const APPENDS: u64 = 64;
const MAX_STEPS: usize = 4;

fn table(level: IsolationLevel) -> String {
    format!("lists_{}", level.name().to_lowercase().replace(' ', "_"))
}

pub fn create(level: IsolationLevel) -> String {
    format!(
        "DROP TABLE IF EXISTS {0}; CREATE TABLE {0} (key bigint PRIMARY KEY, items bigint[])",
        table(level)
    )
}

pub fn select_all(level: IsolationLevel) -> String {
    format!("SELECT key, array_to_string(items, ' ') FROM {}", table(level))
}

/// Of the rows that [`select_all`] returns.
pub fn parse(rows: &TextRows) -> BTreeMap<u64, Vec<u64>> {
    // Nobody appends that number, so it is reported.
    let number = |text: &str| text.parse().unwrap_or(u64::MAX);
    rows.iter().map(|row| (number(&row[0]), row[1].split_whitespace().map(number).collect())).collect()
}

/// The clients of one level share `values`.
pub async fn run(
    mut client: CheckClient,
    level: IsolationLevel,
    values: Arc<AtomicU64>,
) -> Vec<ListTransaction> {
    let mut transactions = Vec::new();
    while client.is_ready("").await {
        if client.query(&format!("BEGIN ISOLATION LEVEL {}", level.name())).await.is_none() {
            continue;
        }
        let (began, mut steps) = (client.shared.now(), Vec::new());
        let outcome = match take_steps(&mut client, level, &values, &mut steps).await {
            Some(()) => client.commit().await,
            None => WriteOutcome::Failed("before the commit".to_owned()),
        };
        transactions.push(ListTransaction { began, ended: client.shared.now(), outcome, steps });
    }
    transactions
}

async fn take_steps(
    client: &mut CheckClient,
    level: IsolationLevel,
    values: &AtomicU64,
    steps: &mut Vec<ListStep>,
) -> Option<()> {
    let first = values.load(Ordering::Relaxed) / APPENDS * ACTIVE_KEYS;
    let mut locked = first;
    for _ in 0..client.random.random_range(1..=MAX_STEPS) {
        let key = first + client.random.random_range(0..ACTIVE_KEYS);
        // Appends go upwards, because each deadlock would stop its clients for a second.
        if key >= locked && client.random.random() {
            locked = key;
            let value = values.fetch_add(1, Ordering::Relaxed);
            steps.push(ListStep::Append { key, value });
            let insert = format!("INSERT INTO {} AS old VALUES ({key}, ARRAY[{value}])", table(level));
            client
                .query(&(insert + " ON CONFLICT (key) DO UPDATE SET items = old.items || excluded.items"))
                .await?;
        } else {
            let rows = client.query(&format!("{} WHERE key = {key}", select_all(level))).await?;
            steps.push(ListStep::Read { key, list: parse(&rows).remove(&key).unwrap_or_default() });
        }
    }
    Some(())
}
