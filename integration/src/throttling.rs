//! Throttling as a client sees it, and tenants to throttle.

use crate::cluster::HEAL_LIMIT;
use crate::operations::OPERATION_LIMIT;
use crate::sql::error_text;
use crate::{Cluster, Endpoint};
use anyhow::{Context, bail, ensure};
use std::collections::BTreeMap;

/// SQL Azure's resources, in the order of its published reason codes.
const AZURE_RESOURCES: [&str; 9] = [
    "physical database space",
    "physical log space",
    "log write io delay",
    "data read io delay",
    "cpu",
    "database size",
    "internal",
    "worker threads",
    "internal",
];
const MODES: [&str; 4] = ["none", "no-insert-update", "no-writes", "nothing"];

/// Decodes a reason code as SQL Azure's manual says: the code modulo 4 is the mode, and the code divided by 256 has two
/// binary digits for each resource, 01 for soft and 10 for hard. It shares nothing with the daemon.
pub fn decode(code: u64) -> (&'static str, Vec<(&'static str, &'static str)>) {
    let digits = std::iter::successors(Some(code / 256), |rest| Some(rest / 4)).map(|rest| rest % 4);
    let pressed = AZURE_RESOURCES.into_iter().zip(digits).filter(|(_, digits)| *digits != 0);
    (
        MODES[(code % 4) as usize],
        pressed.map(|(name, digits)| (name, ["", "soft", "hard", "unknown"][digits as usize])).collect(),
    )
}

/// An error that throttling has caused.
#[derive(Clone, Debug)]
pub struct Refusal {
    pub sqlstate: String,
    pub code: u64,
    /// The pairs of its DETAIL.
    pub detail: BTreeMap<String, String>,
}

impl Refusal {
    /// Fails unless the error has all that the manual promises, and its code agrees with its words.
    pub fn of(error: &tokio_postgres::Error) -> anyhow::Result<Refusal> {
        Refusal::read(error).with_context(|| error_text(error))
    }

    fn read(error: &tokio_postgres::Error) -> anyhow::Result<Refusal> {
        let error = error.as_db_error().context("not the server's error")?;
        let pairs: Vec<(&str, &str)> =
            error.detail().unwrap_or_default().split(' ').filter_map(|pair| pair.split_once('=')).collect();
        let names: Vec<&str> = pairs.iter().map(|(name, _)| *name).collect();
        ensure!(
            names == ["code", "mode", "resource", "used", "share", "since", "incident"],
            "not a throttling error"
        );
        ensure!(
            error.hint().is_some_and(|hint| hint.starts_with("Retry the request after ")),
            "no time to retry"
        );
        let code = pairs[0].1.parse()?;
        let expected = match pairs[2].1 {
            "data-space" | "temp-files" | "budget-temp-files" => 0,
            "log-space" | "transaction-age" | "transaction-log" => 1,
            "log-write-delay" => 2,
            "data-read-delay" => 3,
            "cpu" => 4,
            "database-size" | "budget-storage" => 5,
            "memory" | "session-memory" | "transaction-locks" | "budget-memory" => 6,
            "workers" | "sessions" | "logins" | "budget-sessions" => 7,
            other => bail!("an unknown resource: {other}"),
        };
        let (mode, pressed) = decode(code);
        let agrees = matches!(pressed[..], [(name, "soft" | "hard")] if name == AZURE_RESOURCES[expected]);
        ensure!(agrees && mode == pairs[1].1, "the code says {mode} and {pressed:?}");
        let detail = pairs.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Ok(Refusal { sqlstate: error.code().code().to_owned(), code, detail })
    }

    /// Checks that `result` is a refusal with this SQLSTATE, for this resource.
    pub fn expect<T>(
        result: Result<T, tokio_postgres::Error>,
        sqlstate: &str,
        resource: &str,
    ) -> anyhow::Result<Refusal> {
        let refusal = Refusal::of(&result.err().with_context(|| format!("not refused for {resource}"))?)?;
        ensure!(
            refusal.sqlstate == sqlstate && refusal.detail["resource"] == resource,
            "not {sqlstate} for {resource}: {refusal:?}"
        );
        Ok(refusal)
    }
}

/// Creates a server and its database, both called `name`, and returns the database through its primary's node.
pub async fn create_tenant(cluster: &Cluster, name: &str, primary: &str) -> anyhow::Result<Endpoint> {
    let admin = cluster.admin().await?;
    admin.rows(&format!("CREATE SERVER {name} ADMIN demo PASSWORD 'demo'")).await?;
    add_database(cluster, name, name, primary).await
}

/// Adds a database to a server whose login is `demo`, and returns it through its primary's node.
pub async fn add_database(
    cluster: &Cluster,
    server: &str,
    name: &str,
    primary: &str,
) -> anyhow::Result<Endpoint> {
    cluster
        .admin()
        .await?
        .run_operation(&format!("CREATE DATABASE {server}.{name}"), OPERATION_LIMIT)
        .await?;
    move_primary(cluster, &format!("{server}.{name}"), primary).await?;
    Ok(cluster.node(primary)?.app().with_database(name))
}

/// The CPU seconds of these databases' primaries, with their processes that have ended.
pub async fn cpu_seconds(cluster: &Cluster, databases: &[String]) -> anyhow::Result<f64> {
    let (admin, mut ticks) = (cluster.admin().await?, 0);
    for database in databases {
        let view = admin.database(database).await?;
        for process in crate::process::of_instance(view.primary()?.data_directory.as_ref()) {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.pid)).unwrap_or_default();
            let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ').skip(11).take(4);
            ticks += fields.filter_map(|field| field.parse::<u64>().ok()).sum::<u64>();
        }
    }
    Ok(ticks as f64 / 100.0)
}

/// Returns whether the primary was elsewhere.
pub async fn move_primary(cluster: &Cluster, database: &str, node: &str) -> anyhow::Result<bool> {
    let is_elsewhere = cluster.wait_healthy(database, 3, HEAL_LIMIT).await?.primary()?.node != node;
    if is_elsewhere {
        cluster
            .admin()
            .await?
            .run_operation(&format!("SWITCHOVER DATABASE {database} TO {node}"), OPERATION_LIMIT)
            .await?;
        cluster.wait_healthy(database, 3, HEAL_LIMIT).await?;
    }
    Ok(is_elsewhere)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_published_examples_decode() {
        assert_eq!(decode(4097), ("no-insert-update", vec![("log write io delay", "soft")]));
        assert_eq!(decode(131_075), ("nothing", vec![("cpu", "hard")]));
        assert_eq!(decode(524_289), ("no-insert-update", vec![("database size", "hard")]));
        assert_eq!(decode(514), ("no-writes", vec![("physical database space", "hard")]));
    }
}
