//! The instances of the example unit, and what each must hold.

use anyhow::{Context, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::{self, LedgerPlan, LedgerRow};
use quorate_integration::{AdminClient, Cluster, Endpoint, Ledger, binaries, wait};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::index;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::process::Command;

const AT_A_TIME: usize = 20;
const WAKES: usize = 100;
const PACE: Duration = Duration::from_millis(100);

pub struct BenchTenants {
    folder: PathBuf,
    admin_port: u16,
    /// Of the nodes that stay.
    ports: [u16; 2],
    logins: Vec<Endpoint>,
    /// Each tenant's ledger after its last visit.
    rows: Mutex<BTreeMap<usize, BTreeSet<LedgerRow>>>,
    orders: BTreeSet<usize>,
}

impl BenchTenants {
    pub fn new(cluster: &Cluster) -> anyhow::Result<BenchTenants> {
        let (folder, nodes) = (cluster.directory().join("shop"), cluster.nodes());
        let example = binaries::sources().join("../examples/shop");
        ensure!(std::process::Command::new("cp").arg("-r").arg(example).arg(&folder).status()?.success());
        let (admin_port, ports) = (nodes[0].admin, [nodes[0].client, nodes[1].client]);
        let tenants = BenchTenants {
            folder,
            admin_port,
            ports,
            logins: Vec::new(),
            rows: Mutex::default(),
            orders: BTreeSet::new(),
        };
        tenants.edit("5 min", "2 s").map(|()| tenants)
    }

    fn edit(&self, old: &str, new: &str) -> anyhow::Result<()> {
        let file = self.folder.join("shop.toml");
        let text = std::fs::read_to_string(&file)?;
        ensure!(text.contains(old), "the example has no {old:?}");
        Ok(std::fs::write(file, text.replace(old, new))?)
    }

    /// Returns the seconds that it took.
    pub async fn apply(&mut self, count: usize) -> anyhow::Result<f64> {
        let list = String::from_iter((0..count).map(|n| format!("t{n}\n")));
        std::fs::write(self.folder.join("tenants.csv"), format!("tenant\n{list}"))?;
        let (mut command, began) = (Command::new(binaries::quorate()?), Instant::now());
        command.args(["apply", "shop.toml", "--tenants", "tenants.csv", "--passwords", "passwords.csv"]);
        command.current_dir(&self.folder).env("QUORATE_URL", AdminClient::endpoint(self.admin_port).url());
        ensure!(command.kill_on_drop(true).status().await?.success(), "quorate apply has failed");
        let took = began.elapsed().as_secs_f64();
        let shown = std::fs::read_to_string(self.folder.join("passwords.csv"))?;
        let passwords = BTreeMap::from_iter(shown.lines().filter_map(|line| line.rsplit_once(',')));
        let login = |n: usize| {
            let password =
                passwords.get(format!("shop-t{n},owner").as_str()).context("no password was shown")?;
            Ok(Endpoint::new(self.ports[n % 2], &format!("owner@shop-t{n}"), password, "app"))
        };
        self.logins = (0..count).map(login).collect::<anyhow::Result<_>>()?;
        Ok(took)
    }

    pub async fn migrate(&mut self) -> anyhow::Result<f64> {
        self.edit("version = 2", "version = 3")?;
        std::fs::write(self.folder.join("migrations/3_raise.sql"), "UPDATE products SET cents = cents + 1;")?;
        self.apply(self.logins.len()).await
    }

    /// One after the other, while all sleep.
    pub async fn first_commits(&mut self, random: &mut StdRng) -> anyhow::Result<Vec<Duration>> {
        let mut times = Vec::new();
        for tenant in index::sample(random, self.logins.len(), WAKES.min(self.logins.len())) {
            let began = Instant::now();
            self.logins[tenant].session().await?.run("INSERT INTO orders (product) VALUES (1)").await?;
            times.push(began.elapsed());
            self.orders.insert(tenant);
            tokio::time::sleep(2 * PACE).await;
        }
        Ok(times)
    }

    /// Like an application, it logs in again if a node's loss or a queue of wakes outlasts `hold_s`.
    async fn read_ledger(&self, tenant: usize) -> anyhow::Result<BTreeSet<LedgerRow>> {
        let read = async || Ok(ledger::present(&self.logins[tenant]).await);
        wait::until("the ledger's rows", 3 * HEAL_LIMIT, read).await.map(BTreeSet::from_iter)
    }

    async fn check_ledger(&self, tenant: usize) -> anyhow::Result<()> {
        let Some(expected) = self.rows.lock().get(&tenant).cloned() else { return Ok(()) };
        ensure!(
            self.read_ledger(tenant).await? == expected,
            "the ledger of t{tenant} has changed while it slept"
        );
        Ok(())
    }

    /// Returns its commits.
    async fn visit(&self, tenant: usize) -> anyhow::Result<u64> {
        let login = &self.logins[tenant];
        self.check_ledger(tenant).await?;
        let ledger = Ledger::begin(LedgerPlan::over(std::slice::from_ref(login), 1).paced(PACE)).await?;
        let commits = ledger.acknowledged();
        ledger.end(login).await?.verify()?;
        let rows = self.read_ledger(tenant).await?;
        self.rows.lock().insert(tenant, rows);
        Ok(commits)
    }

    /// Returns the visits and their commits.
    pub async fn use_at_random(&self, time: Duration, random: &mut StdRng) -> anyhow::Result<(u64, u64)> {
        let (began, unused) = (Instant::now(), &Mutex::new(Vec::from_iter(0..self.logins.len())));
        let choices =
            std::iter::from_fn(|| (began.elapsed() < time).then(|| random.random::<u32>() as usize));
        let visit = async |choice: usize| {
            let tenant = {
                let mut unused = unused.lock();
                let at = choice % unused.len();
                unused.swap_remove(at)
            };
            let commits = self.visit(tenant).await.with_context(|| format!("t{tenant}"));
            unused.lock().push(tenant);
            commits
        };
        let visits = stream::iter(choices).map(visit).buffer_unordered(AT_A_TIME.min(self.logins.len()));
        visits.try_fold((0, 0), async |all, commits| Ok((all.0 + 1, all.1 + commits))).await
    }

    /// Every tenant has its data, the migration once, and its commits.
    pub async fn verify(&self) -> anyhow::Result<()> {
        let verify = async |tenant: usize| {
            const CONTENTS: &str =
                "SELECT concat_ws(' ', sum(cents), (SELECT count(*) FROM orders)) FROM products";
            let read = async || Ok(self.logins[tenant].session().await?.value(CONTENTS).await);
            let found = wait::until("a tenant's data", 3 * HEAL_LIMIT, read).await?;
            ensure!(
                found == Some(format!("2501 {}", u8::from(self.orders.contains(&tenant)))),
                "t{tenant} has {found:?}"
            );
            self.check_ledger(tenant).await
        };
        stream::iter(0..self.logins.len()).map(verify).buffer_unordered(4).try_collect().await
    }
}
