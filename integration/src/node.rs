//! The ports and paths of one node of a test cluster, read from `demo.json`.

use crate::process::OsProcess;
use crate::sql::Endpoint;
use anyhow::{Context, ensure};
use serde::Deserialize;
use std::path::{Path, PathBuf};

/// A node as `demo.json` names it.
#[derive(Clone, Debug)]
pub struct Node {
    pub name: String,
    pub client: u16,
    pub admin: u16,
    pub http: u16,
    pub peer: u16,
    pub pid: u32,
    pub data_dir: PathBuf,
    /// As found in the running process's command line.
    pub config: PathBuf,
}

impl Node {
    /// The database `app` through this node's client port.
    pub fn app(&self) -> Endpoint {
        Endpoint::new(self.client, "demo", "demo", "app")
    }
}

/// `demo.json`, a public interface.
#[derive(Debug, Deserialize)]
pub(crate) struct DemoJson {
    pub url: String,
    pub admin_url: String,
    pub nodes: Vec<DemoJsonNode>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct DemoJsonNode {
    name: String,
    client: String,
    admin: String,
    http: String,
    peer: String,
    pid: u32,
    data_dir: PathBuf,
}

impl DemoJsonNode {
    pub fn node(&self, demo_dir: &Path) -> anyhow::Result<Node> {
        let process = OsProcess::of(self.pid).filter(OsProcess::is_alive);
        let process =
            process.with_context(|| format!("{}: pid {} of demo.json is not alive", self.name, self.pid))?;
        let named = process.command.split(' ').skip_while(|word| *word != "--config").nth(1);
        Ok(Node {
            name: self.name.clone(),
            client: port(&self.client)?,
            admin: port(&self.admin)?,
            http: port(&self.http)?,
            peer: port(&self.peer)?,
            pid: self.pid,
            data_dir: self.data_dir.clone(),
            config: named.map_or_else(|| demo_dir.join(&self.name).join("node.toml"), PathBuf::from),
        })
    }
}

fn port(address: &str) -> anyhow::Result<u16> {
    let (host, port) = address.rsplit_once(':').with_context(|| format!("{address:?} is not HOST:PORT"))?;
    ensure!(host == "127.0.0.1", "{address:?} is not on 127.0.0.1");
    port.parse().with_context(|| format!("{address:?} has no port number"))
}
