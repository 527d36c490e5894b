//! Starts and ends the clients of the lists, the transfers and the tenants.

use super::client::{CheckClient, TextRows, text_rows};
use super::finding::{ChaosCheck, CheckFinding, CheckFindings};
use super::lists::history::{IsolationLevel, ListHistory, ListTransaction};
use super::lists::{self, anomalies};
use super::tenants::{self, TENANTS, TenantRecord};
use super::transfers;
use crate::containers::HEAL_LIMIT;
use crate::ledger::LedgerShared;
use crate::{Endpoint, wait};
use anyhow::Context;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::task::JoinSet;

/// Of the transfers, and of the lists at each level.
const CLIENTS: usize = 3;
/// What shows that tenants really went through pools.
pub const SHARED_BACKENDS: &str = "backends that served several tenants";

pub struct CheckWorkloads {
    shared: Arc<LedgerShared>,
    port: Endpoint,
    lists: Vec<(IsolationLevel, JoinSet<Vec<ListTransaction>>)>,
    transfers: JoinSet<CheckFinding>,
    tenants: JoinSet<TenantRecord>,
}

impl CheckWorkloads {
    /// Creates the tables, and returns when every client has committed. `second` names a further database for tenants,
    /// behind the same ports and login. `pause` is the mean time between a client's statements.
    pub async fn begin(
        ports: &[Endpoint],
        second: Option<&str>,
        pause: Duration,
        seed: u64,
    ) -> anyhow::Result<CheckWorkloads> {
        let port = ports.first().context("no ports")?.clone();
        let databases = Vec::from_iter([port.database.as_str()].into_iter().chain(second));
        for sql in IsolationLevel::ALL.map(lists::create).into_iter().chain([transfers::create()]) {
            rows(&port, &sql).await?;
        }
        for database in &databases {
            rows(&port.with_database(database), &tenants::create(database)).await?;
        }

        let count = (IsolationLevel::ALL.len() + 1) * CLIENTS + databases.len() * TENANTS;
        let (shared, mut random) = (Arc::new(LedgerShared::new(count)), StdRng::seed_from_u64(seed));
        let mut ports = ports.to_vec();
        ports.shuffle(&mut random);
        let (mut ports, mut number) = (ports.iter().cycle(), 0);
        let mut client = |endpoint: Endpoint| {
            number += 1;
            let random = StdRng::seed_from_u64(random.random());
            CheckClient { number: number - 1, endpoint, shared: shared.clone(), pause, random, session: None }
        };
        let (mut lists, mut transfers, mut tenants) = (Vec::new(), JoinSet::new(), JoinSet::new());
        for level in IsolationLevel::ALL {
            let values = Arc::new(AtomicU64::new(0));
            let run = |port: &Endpoint| lists::run(client(port.clone()), level, values.clone());
            lists.push((level, ports.by_ref().take(CLIENTS).map(run).collect()));
        }
        for port in ports.by_ref().take(CLIENTS) {
            transfers.spawn(transfers::run(client(port.clone())));
        }
        for database in databases {
            // Pools belong to a node, so tenants enter in pairs.
            for (index, port) in (0..TENANTS).zip(ports.by_ref().flat_map(|port| [port, port])) {
                tenants.spawn(tenants::run(client(port.with_database(database)), index, index == 0));
            }
        }
        let workloads = CheckWorkloads { shared, port, lists, transfers, tenants };
        workloads.progress().await?;
        Ok(workloads)
    }

    /// Waits until every client has committed once more.
    pub async fn progress(&self) -> anyhow::Result<()> {
        let commits = || (0..self.shared.clients()).map(|client| self.shared.acknowledged(client));
        let before = Vec::from_iter(commits());
        wait::until("a commit of every client of the checks", HEAL_LIMIT, async || {
            let now = Vec::from_iter(commits());
            let stuck = Vec::from_iter((0..now.len()).filter(|client| now[*client] == before[*client]));
            Ok(if stuck.is_empty() { Ok(()) } else { Err(stuck) })
        })
        .await
    }

    pub async fn end(self) -> anyhow::Result<CheckFindings> {
        Ok(self.end_with_histories().await?.0)
    }

    pub(super) async fn end_with_histories(self) -> anyhow::Result<(CheckFindings, Vec<ListHistory>)> {
        self.shared.finish();
        let (mut findings, mut histories) = (Vec::new(), Vec::new());
        for (level, clients) in self.lists {
            let transactions = clients.join_all().await.concat();
            let commits = transactions.iter().filter_map(ListTransaction::acknowledged_at).count();
            let last = lists::parse(&rows(&self.port, &lists::select_all(level)).await?);
            let history = ListHistory { transactions, last };
            let found =
                anomalies::find(&history, level).into_iter().map(|one| format!("{}, {one}", level.name()));
            findings.push((
                ChaosCheck::Lists,
                CheckFinding::of(&format!("commits at {}", level.name()), commits, found),
            ));
            histories.push(history);
        }

        let mut accounts = self.transfers.join_all().await;
        accounts.push(transfers::judge(&rows(&self.port, transfers::BALANCES).await?));
        findings.extend(accounts.into_iter().map(|finding| (ChaosCheck::Transfers, finding)));

        let mut served = BTreeMap::<String, usize>::new();
        for record in self.tenants.join_all().await {
            record.backends.into_iter().for_each(|backend| *served.entry(backend).or_default() += 1);
            findings.push((ChaosCheck::Tenants, record.finding));
        }
        let shared = served.values().filter(|tenants| **tenants > 1).count();
        findings.push((ChaosCheck::Tenants, CheckFinding::of(SHARED_BACKENDS, shared, None)));
        Ok((findings, histories))
    }
}

/// An overloaded machine can cause a failover at any time, so `sql` must be one that can be repeated.
async fn rows(port: &Endpoint, sql: &str) -> anyhow::Result<TextRows> {
    wait::until(sql, HEAL_LIMIT, async || Ok(port.session().await?.rows(sql).await.map(text_rows))).await
}
