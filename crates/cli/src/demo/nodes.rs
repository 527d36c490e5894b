//! Starts, watches and stops the demo's node processes.

use super::layout::DemoLayout;
use super::leftovers::{POLL, STOP_LIMIT, is_quorate};
use crate::failure::hinted;
use anyhow::{Context, bail};
use quorate_node::pid_file::pid_line;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::process::Command;
use tokio::sync::mpsc;

/// A node's process that ended by itself.
pub struct NodeExit {
    pub name: String,
    pub home: PathBuf,
    pub status: String,
}

pub struct DemoNodes {
    /// By each node's directory.
    pids: Vec<(PathBuf, u32)>,
    ends: mpsc::Receiver<NodeExit>,
    running: tokio_util::task::TaskTracker,
}

impl DemoNodes {
    pub fn start(layouts: &[DemoLayout]) -> anyhow::Result<DemoNodes> {
        let (sender, ends) = mpsc::channel(64);
        let running = tokio_util::task::TaskTracker::new();
        let mut pids = Vec::new();
        for (layout, config) in layouts.iter().flat_map(|of| of.nodes.iter().map(move |node| (of, node))) {
            let home = layout.home(config);
            let log = fs::OpenOptions::new().create(true).append(true).open(home.join("log"))?;
            let mut command = Command::new(std::env::current_exe()?);
            command
                .arg("node")
                .arg("--config")
                .arg(home.join("node.toml"))
                .stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log)
                .process_group(0);
            // SAFETY: only one system call runs between fork and exec. It stops the node however the demo
            // exits.
            unsafe {
                command.pre_exec(|| {
                    rustix::process::set_parent_process_death_signal(Some(Signal::TERM))?;
                    Ok(())
                });
            }
            // The signal fires when the forking thread exits, so this must run on the main thread.
            let mut child = command.spawn()?;
            let pid = child.id().context("the node ended at once")?;
            fs::write(home.join("pid"), pid_line(pid))?;
            pids.push((home.clone(), pid));
            let (sender, name) = (sender.clone(), config.name.clone());
            running.spawn(async move {
                let status = child.wait().await.map_or_else(|e| e.to_string(), |s| s.to_string());
                // The receiver is gone when the demo is stopping.
                let _ = sender.send(NodeExit { name, home, status }).await;
            });
        }
        Ok(DemoNodes { pids, ends, running })
    }

    pub fn pid(&self, home: &Path) -> Option<u32> {
        self.pids.iter().find(|(known, _)| known == home).map(|(_, pid)| *pid)
    }

    /// Returns when every node serves. One that was drained before the last stop still is.
    pub async fn wait_ready(&mut self, layouts: &[DemoLayout]) -> anyhow::Result<()> {
        let serves = |(is_ok, body): (bool, String)| is_ok || body.contains(r#""status":"drained""#);
        for config in layouts.iter().flat_map(|layout| &layout.nodes) {
            while !quorate_node::http::get(config.listen.http, "/healthz").await.is_ok_and(serves) {
                if let Ok(ended) = self.ends.try_recv() {
                    let log = ended.home.join("log");
                    let text = fs::read_to_string(&log).unwrap_or_default();
                    let last: Vec<&str> = text.lines().rev().take(3).collect();
                    bail!(hinted(
                        format!(
                            "{} ended ({}): {}",
                            ended.name,
                            ended.status,
                            last.into_iter().rev().collect::<Vec<_>>().join(" | ")
                        ),
                        format!("see {}", log.display())
                    ));
                }
                tokio::time::sleep(POLL).await;
            }
        }
        Ok(())
    }

    pub async fn next_end(&mut self) -> NodeExit {
        match self.ends.recv().await {
            Some(ended) => ended,
            None => std::future::pending().await,
        }
    }

    /// Atomically writes demo.json, which gives scripts the addresses and pids.
    pub fn write_json(&self, layout: &DemoLayout) -> anyhow::Result<()> {
        let nodes: Vec<serde_json::Value> = layout
            .nodes
            .iter()
            .map(|c| {
                serde_json::json!({
                    "name": c.name,
                    "client": c.listen.client.to_string(),
                    "admin": c.listen.admin.to_string(),
                    "http": c.listen.http.to_string(),
                    "peer": c.listen.peer.to_string(),
                    "pid": self.pid(&layout.home(c)),
                    "data_dir": c.data_dir,
                })
            })
            .collect();
        let all = serde_json::json!({
            "url": layout.url(),
            "nodes": nodes,
            "admin_url": layout.admin_url(),
        });
        let path = layout.json();
        let temporary = layout.directory.join("demo.json.new");
        fs::write(&temporary, serde_json::to_vec_pretty(&all)?)?;
        Ok(fs::rename(temporary, path)?)
    }

    /// SIGTERM, a bounded wait, SIGKILL; returns when no node is left.
    pub async fn stop(&mut self) {
        let signal = |name: &Path, pid: u32, signal: Signal| {
            let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
            if let Some(pid) = pid {
                // It may have ended meanwhile.
                let _ = kill_process(pid, signal);
                tracing::debug!(?name, ?signal, "signalled");
            }
        };
        // Only this process reaps its children, so a pid is not reused while its waiter runs.
        self.running.close();
        if self.running.is_empty() {
            return;
        }
        let alive = self.alive();
        for (name, pid) in &alive {
            signal(name, *pid, Signal::TERM);
            // A process paused with SIGSTOP cannot handle SIGTERM.
            signal(name, *pid, Signal::CONT);
        }
        if tokio::time::timeout(STOP_LIMIT, self.drain()).await.is_err() {
            for (name, pid) in self.alive() {
                signal(&name, pid, Signal::KILL);
            }
            self.drain().await;
        }
    }

    fn alive(&self) -> Vec<(PathBuf, u32)> {
        self.pids.iter().filter(|(_, pid)| is_quorate(*pid)).cloned().collect()
    }

    async fn drain(&mut self) {
        let DemoNodes { ends, running, .. } = self;
        tokio::select! {
            () = running.wait() => {}
            () = async { while ends.recv().await.is_some() {} } => {}
        }
    }
}
