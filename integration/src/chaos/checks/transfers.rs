//! Transfers between accounts. Every snapshot must have all accounts, and the total with which they began.

use super::client::{CheckClient, TextRows};
use super::finding::CheckFinding;
use crate::ledger::WriteOutcome;
use rand::RngExt;

const ACCOUNTS: usize = 8;
const OPENING: i64 = 1_000;
pub const BALANCES: &str = "SELECT balance FROM accounts";
const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ";

pub fn create() -> String {
    format!(
        "DROP TABLE IF EXISTS accounts; CREATE TABLE accounts (id int PRIMARY KEY, balance bigint); \
         INSERT INTO accounts SELECT id, {OPENING} FROM generate_series(1, {ACCOUNTS}) id"
    )
}

/// Judges the balances of one snapshot.
pub fn judge(rows: &TextRows) -> CheckFinding {
    let balances = Vec::from_iter(rows.iter().filter_map(|row| row[0].parse::<i64>().ok()));
    let (total, expected) = (balances.iter().sum::<i64>(), OPENING * ACCOUNTS as i64);
    let is_wrong = total != expected || balances.len() != ACCOUNTS;
    let text = || format!("{balances:?} is {total}, not {expected} in {ACCOUNTS} accounts");
    CheckFinding::of("snapshots", 1, is_wrong.then(text))
}

pub async fn run(mut client: CheckClient) -> CheckFinding {
    let mut finding = CheckFinding::default();
    while client.is_ready("").await {
        let has_moved = transfer(&mut client).await == Some(WriteOutcome::Acknowledged);
        finding.add("transfers", usize::from(has_moved), None);
        if let Some(rows) = audit(&mut client).await {
            finding.merge(judge(&rows));
        }
    }
    finding
}

/// The client computes the balances, so a lost update changes the total.
async fn transfer(client: &mut CheckClient) -> Option<WriteOutcome> {
    let low = client.random.random_range(1..ACCOUNTS);
    let (high, amount) =
        (client.random.random_range(low + 1..=ACCOUNTS), client.random.random_range(-50..=50));
    client.query(BEGIN).await?;
    let rows = client.query(&format!("{BALANCES} WHERE id IN ({low}, {high}) ORDER BY id")).await?;
    for (row, (id, change)) in rows.iter().zip([(low, -amount), (high, amount)]) {
        client.query(&format!("UPDATE accounts SET balance = {} + {change} WHERE id = {id}", row[0])).await?;
    }
    Some(client.commit().await)
}

/// In two statements, which a failover between them must not give two snapshots.
async fn audit(client: &mut CheckClient) -> Option<TextRows> {
    client.query(BEGIN).await?;
    let mut rows = client.query(&format!("{BALANCES} WHERE id % 2 = 0")).await?;
    rows.extend(client.query(&format!("{BALANCES} WHERE id % 2 = 1")).await?);
    client.query("ROLLBACK").await;
    Some(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violations(balances: &[i64]) -> usize {
        judge(&balances.iter().map(|balance| vec![balance.to_string()]).collect()).violations
    }

    #[test]
    fn half_a_transfer_and_a_missing_account_are_caught() {
        assert_eq!(violations(&[2_010, -10, 1_000, 1_000, 1_000, 1_000, 1_000, 1_000]), 0);
        assert_eq!(violations(&[1_010, 1_000, 1_000, 1_000, 1_000, 1_000, 1_000, 1_000]), 1);
        assert_eq!(violations(&[2_000, 1_000, 1_000, 1_000, 1_000, 1_000, 1_000]), 1);
    }
}
