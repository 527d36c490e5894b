//! Tenants that share a table, a role and pooled backends. Only a setting and row-level security keep them apart.
//!
//! Each has one row, in which it counts its commits by an `UPDATE` without a `WHERE`.

use super::client::CheckClient;
use super::finding::CheckFinding;
use crate::ledger::WriteOutcome;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// Of each database.
pub const TENANTS: usize = 4;
const LOOK: &str = "SELECT current_setting('app.tenant', true), current_setting('lock_timeout'), \
    string_agg(tenant, ' '), sum(commits), pg_backend_pid() || ' ' || pg_postmaster_start_time() FROM notes";

pub fn create(database: &str) -> String {
    format!(
        "DROP TABLE IF EXISTS notes; CREATE TABLE notes (tenant text PRIMARY KEY, commits bigint); \
         INSERT INTO notes SELECT '{database}-' || n, 0 FROM generate_series(0, {TENANTS} - 1) n; \
         ALTER TABLE notes ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; \
         CREATE POLICY own ON notes USING (tenant = current_setting('app.tenant', true))"
    )
}

/// What one client may see.
#[derive(Debug)]
struct Entitled {
    tenant: String,
    /// One of PostgreSQL's own settings, different for each client.
    lock_timeout: String,
    /// From the acknowledged ones to those that may have happened. `None` if it has no row.
    commits: Option<RangeInclusive<u64>>,
}

impl Entitled {
    fn nothing() -> Entitled {
        Entitled { tenant: String::new(), lock_timeout: "0".to_owned(), commits: None }
    }

    /// Judges a row of [`LOOK`].
    fn violation(&self, seen: &[String]) -> Option<String> {
        let is_counted = match &self.commits {
            Some(commits) => seen[3].parse().is_ok_and(|count| commits.contains(&count)),
            None => seen[3].is_empty(),
        };
        let is_own = seen[0] == self.tenant && seen[1] == self.lock_timeout && seen[2] == self.tenant;
        (!is_own || !is_counted)
            .then(|| format!("{self:?} saw the settings, rows and commits {:?}", &seen[..4]))
    }
}

#[derive(Default)]
pub struct TenantRecord {
    pub finding: CheckFinding,
    /// Those that have served it.
    pub backends: BTreeSet<String>,
}

impl TenantRecord {
    async fn look(&mut self, client: &mut CheckClient, entitled: &Entitled) -> Option<()> {
        let seen = client.query(LOOK).await?.pop()?;
        self.finding.add("reads", 1, entitled.violation(&seen));
        self.backends.insert(seen[4].clone());
        Some(())
    }
}

/// With `is_local` the settings are made in each transaction, and otherwise once for the session.
pub async fn run(mut client: CheckClient, index: usize, is_local: bool) -> TenantRecord {
    let tenant = format!("{}-{index}", client.endpoint.database);
    let lock_timeout = format!("{}ms", 100_001 + client.number);
    let (for_session, begin) = if is_local {
        let set = format!(
            "set_config('app.tenant', '{tenant}', true), set_config('lock_timeout', '{lock_timeout}', true)"
        );
        (String::new(), format!("BEGIN; SELECT {set}"))
    } else {
        (format!("SET app.tenant = '{tenant}'; SET lock_timeout = '{lock_timeout}'"), "BEGIN".to_owned())
    };
    let (mut record, nothing) = (TenantRecord::default(), Entitled::nothing());
    let mut own = Entitled { tenant, lock_timeout, commits: Some(0..=0) };
    while client.is_ready(&for_session).await {
        let round = async {
            record.look(&mut client, if is_local { &nothing } else { &own }).await?;
            client.query(&begin).await?;
            record.look(&mut client, &own).await?;
            client.query("UPDATE notes SET commits = commits + 1").await?;
            Some(client.commit().await)
        };
        let (surely, perhaps) = match round.await {
            Some(WriteOutcome::Acknowledged) => (1, 1),
            Some(WriteOutcome::Unknown(_)) => (0, 1),
            Some(WriteOutcome::Failed(_)) | None => (0, 0),
        };
        own.commits = own.commits.map(|commits| commits.start() + surely..=commits.end() + perhaps);
    }
    record
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_strangers_setting_row_or_update_is_caught() {
        let is_caught = |by: &Entitled, seen: [&str; 4]| by.violation(&seen.map(String::from)).is_some();
        let own = Entitled { tenant: "a".into(), lock_timeout: "7ms".into(), commits: Some(3..=4) };
        assert!(!is_caught(&own, ["a", "7ms", "a", "3"]) && !is_caught(&own, ["a", "7ms", "a", "4"]));
        for seen in [
            ["b", "7ms", "b", "3"],
            ["a", "8ms", "a", "3"],
            ["a", "7ms", "a b", "3"],
            ["a", "7ms", "", ""],
            ["a", "7ms", "a", "2"],
            ["a", "7ms", "a", "5"],
        ] {
            assert!(is_caught(&own, seen), "{seen:?}");
        }
        assert!(!is_caught(&Entitled::nothing(), ["", "0", "", ""]));
        assert!(is_caught(&Entitled::nothing(), ["a", "0", "a", "3"]));
    }
}
