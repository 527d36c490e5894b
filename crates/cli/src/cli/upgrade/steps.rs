//! Takes one update domain forward, or back.

use super::UpgradeArgs;
use super::plan::{UpgradeGoal, UpgradeNode};
use super::port::{Hopeless, UpgradePort, is_refusal, until, wait};
use super::view::{RecentSleepers, ShownRow};
use crate::cli::output::say;
use crate::failure::reason;
use anyhow::{Context, anyhow, ensure};
use futures::future::join_all;
use humantime::format_duration;
use quorate_admin::language::quote;
use quorate_model::upgrade::CLAIM_MS;
use std::cell::{Cell, RefCell};
use std::time::Duration;
use tokio::time::Instant;

/// For a node to stop in order, even if it has to be killed, and to start again.
const RESTART_LIMIT: Duration = Duration::from_secs(150);
/// How long a node is waited for until it can stop, however short `--timeout` is.
const LEAST_PATIENCE: Duration = Duration::from_secs(60);
/// How long a failed upgrade tries to end a drain.
const COURTESY: Duration = Duration::from_secs(10);

pub struct UpgradeRun<'a> {
    pub args: &'a UpgradeArgs,
    pub port: UpgradePort<'a>,
    pub goal: UpgradeGoal,
    id: String,
    has_claim: Cell<bool>,
    /// The nodes whose trials are being extended.
    vouched: RefCell<Vec<String>>,
    sleepers: RefCell<RecentSleepers>,
}

impl<'a> UpgradeRun<'a> {
    pub fn new(args: &'a UpgradeArgs) -> UpgradeRun<'a> {
        UpgradeRun {
            args,
            port: UpgradePort(&args.client),
            goal: args.to.clone().map_or(UpgradeGoal::Postgres, UpgradeGoal::Version),
            id: format!("{:016x}", rand::random::<u64>()),
            has_claim: Cell::new(false),
            vouched: RefCell::default(),
            sleepers: RefCell::default(),
        }
    }

    /// Makes sure that no other upgrade runs. With `hold`, also that the map stays readable for the former release.
    pub async fn claim(&self, hold: bool) -> anyhow::Result<()> {
        self.port.rows(&format!("UPGRADE CLAIM '{}'{}", self.id, if hold { " HOLD" } else { "" })).await?;
        self.has_claim.set(true);
        Ok(())
    }

    pub async fn leave(&self) -> anyhow::Result<()> {
        if self.has_claim.get() {
            self.port.rows(&format!("UPGRADE LEAVE '{}'", self.id)).await?;
        }
        Ok(())
    }

    pub fn renewal_pause(&self) -> Duration {
        self.args.timeout.min(Duration::from_millis(CLAIM_MS)) / 4
    }

    /// Renews the claim and the trials. A failure shows in the steps that depend on them.
    pub async fn renew(&self) {
        if self.has_claim.get() {
            let _ = self.claim(false).await;
        }
        let nodes = self.vouched.borrow().clone();
        for some in nodes.chunks(super::NODES_AT_ONCE) {
            join_all(some.iter().map(|node| self.order(node, "EXTEND"))).await;
        }
    }

    async fn order(&self, node: &str, order: &str) -> anyhow::Result<ShownRow> {
        let mut rows = self.port.rows(&format!("UPGRADE NODE {} {order}", quote::name(node))).await?;
        rows.pop().context("the node has sent no row")
    }

    pub async fn take(&self, domain: &[UpgradeNode]) -> anyhow::Result<()> {
        let mut restarted = Vec::new();
        if let Err(error) = self.try_out(domain, &mut restarted).await {
            let mut outcome = reason(&error);
            for node in restarted.iter().rev() {
                say(&format!("{} goes back: {}", node.name(), reason(&error)));
                outcome += &match self.go_back(node).await {
                    Ok(()) => format!("; {} went back", node.name()),
                    Err(error) => format!("; {} did not go back: {}", node.name(), reason(&error)),
                };
            }
            for node in domain {
                let _ = self.undrain(node, COURTESY).await;
            }
            return Err(anyhow!(outcome));
        }
        for node in domain.iter().filter(|_| self.args.hooks.is_none()) {
            let what = format!("{} keeps the program", node.name());
            until(&what, self.args.timeout, async || self.order(node.name(), "KEEP").await.map(drop)).await?;
        }
        self.vouched.take();
        Ok(())
    }

    async fn try_out<'n>(
        &self,
        domain: &'n [UpgradeNode],
        restarted: &mut Vec<&'n UpgradeNode>,
    ) -> anyhow::Result<()> {
        let limit = self.args.timeout;
        restarted.extend(domain.iter().filter(|node| node.is_on_trial()));
        self.vouched.replace(restarted.iter().map(|node| node.name().to_owned()).collect());
        for node in domain {
            let name = node.name();
            if !node.is_on_trial() {
                self.prepare(node).await?;
                say(&format!("restarting {name}"));
                restarted.push(node);
                self.restart(node).await?;
            }
            until(&format!("{name} is healthy"), limit, async || {
                self.check_health(std::slice::from_ref(node)).await
            })
            .await?;
            if self.args.hooks.is_none() {
                self.vouched.borrow_mut().push(name.to_owned());
                // Little may be left of the trial, and the next renewal may come too late.
                let _ = self.order(name, "EXTEND").await;
            }
            self.undrain(node, limit).await?;
        }
        self.watch(domain).await?;
        if self.args.hooks.is_some() {
            return Ok(());
        }
        until("the nodes run what is installed", limit, async || {
            let rows = self.port.rows("SHOW UPGRADE").await?;
            for node in domain {
                let row = rows.iter().find(|row| row.node() == node.name() && !row.get("state").is_empty());
                let row = row.with_context(|| format!("{} does not answer", node.name()))?;
                let now = UpgradeNode { shown: row.clone(), programs: row.clone() };
                ensure!(self.goal.is_reached(&now), Hopeless(format!("{} runs something else", node.name())));
            }
            Ok(())
        })
        .await
    }

    /// Returns once the nodes have been healthy for long enough.
    pub async fn watch(&self, nodes: &[UpgradeNode]) -> anyhow::Result<()> {
        let (names, lasting) = (super::names(nodes), self.args.healthy_for);
        say(&format!("watching {names} for {}", format_duration(lasting)));
        let check = async || self.check_health(nodes).await;
        wait("they are healthy", self.args.timeout, lasting, check).await?;
        // A wake that began near the end of the watch may yet fail.
        self.sleepers.borrow_mut().end_grace();
        until("the databases that have woken are healthy", self.args.timeout, check).await
    }

    async fn check_health(&self, nodes: &[UpgradeNode]) -> anyhow::Result<()> {
        for name in nodes.iter().map(UpgradeNode::name).filter(|_| self.args.hooks.is_none()) {
            let report = self.order(name, "REPORT").await?;
            match report.get("state") {
                "on trial" => {}
                "went back" => return Err(Hopeless(format!("on {name}, {}", report.get("detail"))).into()),
                state => anyhow::bail!("{name} is {state}"),
            }
        }
        let cluster = self.port.cluster().await?;
        let cluster = self.sleepers.borrow_mut().leave_out(cluster, Instant::now().into_std());
        let check = |node| cluster.check_health(UpgradeNode::name(node), self.goal.version(node));
        nodes.iter().try_for_each(check).map_err(anyhow::Error::msg)
    }

    /// A node that an operator is emptying keeps that drain.
    fn is_to_drain(&self, node: &UpgradeNode) -> bool {
        node.programs.get("drain") != "empty"
    }

    async fn prepare(&self, node: &UpgradeNode) -> anyhow::Result<()> {
        let (name, limit) = (node.name(), self.args.timeout);
        // Its copies are waited for until it is back from a trial that has failed.
        let deadline = (2 * (limit + RESTART_LIMIT)).as_secs();
        let drain = format!("DRAIN NODE {} FOR RESTART DEADLINE '{deadline}s'", quote::name(name));
        until(&format!("{name} can stop"), limit.max(LEAST_PATIENCE), async || {
            self.claim(self.goal != UpgradeGoal::Postgres).await?;
            self.port.rows(&format!("CAN STOP NODE {}", quote::name(name))).await?;
            if self.is_to_drain(node) {
                self.port.results(&drain, limit.max(LEAST_PATIENCE)).await?;
            }
            Ok(())
        })
        .await
    }

    async fn restart(&self, node: &UpgradeNode) -> anyhow::Result<()> {
        if let Some(hooks) = &self.args.hooks {
            return hooks.restart(&node.shown, self.args.timeout).await;
        }
        match self.order(node.name(), &format!("TRY {}", self.args.timeout.as_secs())).await {
            Err(error) if is_refusal(&error) => Err(error),
            // The answer may be lost in the restart. What follows shows whether the order has arrived.
            _ => Ok(()),
        }
    }

    async fn undrain(&self, node: &UpgradeNode, limit: Duration) -> anyhow::Result<()> {
        if !self.is_to_drain(node) {
            return Ok(());
        }
        let statement = format!("UNDRAIN NODE {}", quote::name(node.name()));
        // It is refused if the drain has ended already.
        let undrain = async || {
            self.port
                .rows(&statement)
                .await
                .map(drop)
                .or_else(|e| if is_refusal(&e) { Ok(()) } else { Err(e) })
        };
        until(&format!("the drain of {} ends", node.name()), limit, undrain).await
    }

    async fn go_back(&self, node: &UpgradeNode) -> anyhow::Result<()> {
        let (name, limit) = (node.name(), self.args.timeout + RESTART_LIMIT);
        let spare = until(&format!("{name} can stop"), self.args.timeout.max(LEAST_PATIENCE), async || {
            // The node that does not work may be the one that is asked.
            let Ok(cluster) = self.port.cluster().await else { return Ok(()) };
            cluster.check_spare(name).map_err(anyhow::Error::msg)
        })
        .await;
        self.vouched.borrow_mut().retain(|vouched| vouched != name);
        if let Err(needed) = spare {
            if self.args.hooks.is_none() {
                self.order(name, "KEEP").await?;
            }
            anyhow::bail!("it keeps the new program, because {}", reason(&needed));
        }
        let began = Instant::now();
        if let Some(hooks) = &self.args.hooks {
            hooks.roll_back(&node.shown, limit).await?;
        }
        until(&format!("{name} is back"), limit.saturating_sub(began.elapsed()), async || {
            let mut version = node.version().to_owned();
            if self.args.hooks.is_none() {
                // A node that does not answer goes back by itself, when its trial lapses.
                let report = self.order(name, "REPORT").await?;
                if report.get("state") == "on trial" {
                    self.order(name, "BACK").await?;
                }
                ensure!(
                    matches!(report.get("state"), "went back" | "settled"),
                    "{name} is {}",
                    report.get("state")
                );
                ensure!(
                    report.get("state") == "went back" || report.get("version") == version,
                    Hopeless("its service was restarted, so it runs what is installed".to_owned())
                );
                report.get("version").clone_into(&mut version);
            }
            self.port.cluster().await?.check_health(name, &version).map_err(anyhow::Error::msg)
        })
        .await
    }
}
