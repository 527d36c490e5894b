//! Someone who follows the manual: types its blocks, and keeps count of the rows that the database has acknowledged.

use super::cluster_view::{self, eventually};
use anyhow::{Context, bail, ensure};
use quorate_integration::machines::{
    MachineSite, ManualBlock, ManualCommand, ManualPage, TestMachine, packages,
};
use std::time::Instant;

/// The only word of the pages that is replaced: by the token printed last.
const PLACEHOLDER: &str = "TOKEN";
const DATABASE: &str = "acme.shop";
const PSQL: &str = "psql -XAtq -v ON_ERROR_STOP=1 postgresql://alice:change-me@127.0.0.1:6432/acme.shop";

pub struct Reader<'a> {
    pub site: &'a MachineSite,
    /// The machine on which statements and checks run.
    pub desk: &'a TestMachine,
    pub page: ManualPage,
    token: String,
    rows: u32,
    began: Instant,
}

impl<'a> Reader<'a> {
    pub fn new(site: &'a MachineSite, desk: &'a TestMachine, page: ManualPage) -> Reader<'a> {
        Reader { site, desk, page, token: String::new(), rows: 0, began: Instant::now() }
    }

    /// Runs the next block under `heading`.
    pub async fn follow(&mut self, heading: &str) -> anyhow::Result<()> {
        eprintln!("## {heading} (at {:.0} s)", self.began.elapsed().as_secs_f64());
        match self.page.take(heading)? {
            ManualBlock::Console(commands) => {
                for command in commands {
                    self.type_in(&command).await?;
                }
            }
            ManualBlock::Sql(statements) => {
                for (index, statement) in statements.iter().enumerate() {
                    if index > 0 {
                        cluster_view::wait_whole(self.desk).await?;
                    }
                    self.desk.put("statement", statement.as_bytes())?;
                    let reply = self.desk.run("sudo quorate admin \"$(cat statement)\"").await?;
                    eprintln!("{statement}\n{reply}");
                    self.wait_changes().await?;
                }
            }
            ManualBlock::Script(_) => bail!("{heading}: a script names no machine; use a console block"),
            ManualBlock::Toml(lines) => {
                for machine in self.site.machines() {
                    machine.put("lines", format!("\n{lines}\n").as_bytes())?;
                    machine.run("if [ -e /etc/quorate/node.toml ]; then sudo tee -a /etc/quorate/node.toml <lines; fi").await?;
                }
            }
        }
        Ok(())
    }

    /// Runs the first block under `heading` of another page, whose other blocks need not be run.
    pub async fn follow_on(&mut self, page: &str, heading: &str) -> anyhow::Result<()> {
        let open = std::mem::replace(&mut self.page, ManualPage::read(page)?);
        let outcome = self.follow(heading).await;
        self.page = open;
        outcome
    }

    async fn type_in(&mut self, command: &ManualCommand) -> anyhow::Result<()> {
        if command.machines.is_empty() {
            return command
                .verify_output(&packages::in_repository(&command.line, &self.site.scratch()).await?);
        }
        for name in &command.machines {
            let line = command.line.replace(PLACEHOLDER, &self.token);
            let printed = self.site.machine(name)?.attempt(&line).await?.succeeded()?.shown();
            eprintln!("{name}$ {}\n{printed}", command.line);
            command.verify_output(&printed)?;
            if let Some(token) = printed.split_whitespace().find(|word| word.starts_with("q1.")) {
                self.token = token.to_owned();
            }
        }
        Ok(())
    }

    /// Waits until no operation runs and the cluster's settings are applied.
    async fn wait_changes(&self) -> anyhow::Result<()> {
        let operations = eventually("the changes end", async || {
            let operations =
                cluster_view::lines(self.desk, "SHOW OPERATIONS", &["state", "kind", "step", "error"])
                    .await?;
            ensure!(!operations.iter().any(|line| line.starts_with("running")), "{operations:?}");
            let settings =
                cluster_view::lines(self.desk, "SHOW CLUSTER", &["state", "setting", "detail"]).await?;
            ensure!(settings.iter().all(|line| line.starts_with("applied")), "{settings:?}");
            Ok(operations)
        })
        .await?;
        ensure!(operations.iter().all(|line| line.starts_with("done")), "{operations:?}");
        Ok(())
    }

    /// Waits for a whole database, checks that it has every row so far, and adds some. Returns the nodes of its
    /// replicas, the primary's first.
    pub async fn check_data(&mut self) -> anyhow::Result<Vec<String>> {
        let nodes = cluster_view::wait_whole(self.desk).await?;
        let found = self
            .desk
            .run(&format!(
                "{PSQL} -c 'CREATE TABLE IF NOT EXISTS kept (n int)' -c 'SELECT count(*) FROM kept' \
                 -c 'INSERT INTO kept SELECT generate_series(1, 100)'"
            ))
            .await?;
        ensure!(found == self.rows.to_string(), "{found} rows of {}", self.rows);
        self.rows += 100;
        Ok(nodes)
    }

    /// Prepares a step that needs the primary on `node`.
    pub async fn put_primary_on(&self, node: &str) -> anyhow::Result<()> {
        let nodes = cluster_view::wait_whole(self.desk).await?;
        if !nodes.iter().any(|holder| holder == node) {
            let from = nodes.last().context("a secondary")?;
            cluster_view::rows(self.desk, &format!("MOVE REPLICA {DATABASE} FROM {from} TO {node}")).await?;
        }
        if cluster_view::wait_whole(self.desk).await?[0] != node {
            cluster_view::rows(self.desk, &format!("SWITCHOVER DATABASE {DATABASE} TO {node}")).await?;
        }
        let nodes = cluster_view::wait_whole(self.desk).await?;
        ensure!(nodes[0] == node, "the primary is not on {node}: {nodes:?}");
        Ok(())
    }
}
