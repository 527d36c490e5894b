//! Pairs the two clusters of `quorate demo --regions 2`, and formats their welcome text.

use super::layout::{DemoLayout, start_command};
use super::nodes::DemoNodes;
use super::setup::{PAUSE, connect, rows, table_of};
use anyhow::Context;
use std::path::{Path, PathBuf};
use tokio_postgres::SimpleQueryRow;

/// More than a cluster has nodes.
const WEST_PORTS_ABOVE: u16 = 10;

/// The directory and the base port of each cluster.
pub fn places(directory: &Path, base_port: u16) -> Vec<(PathBuf, u16)> {
    vec![
        (directory.join("east"), base_port),
        (directory.join("west"), base_port.saturating_add(WEST_PORTS_ABOVE)),
    ]
}

/// Unless that was done before. What an operator has made of it since stays.
pub async fn pair(east: &DemoLayout, west: &DemoLayout, progress: &impl Fn(&str)) -> anyhow::Result<()> {
    let done = east.directory.join("paired");
    if done.exists() {
        return Ok(());
    }
    let (east, west) = (connect(&east.admin_url()).await?, connect(&west.admin_url()).await?);
    if !rows(&west, "SHOW REGIONS").await?.iter().any(|row| row.get("state") == Some("connected")) {
        progress("pairing east and west");
        let invitation = rows(&east, "CREATE REGION west").await?;
        let token =
            invitation.first().and_then(|row| row.get("token")).context("CREATE REGION gave no token")?;
        west.simple_query(&format!("CREATE REGION east TOKEN '{token}'")).await.context("pairing west")?;
    }
    progress("seeding the copies in west");
    rows(&east, "ALTER SERVER demo SET geo = 'west'").await?;
    let is_whole =
        |row: &SimpleQueryRow| row.get("state") == Some("streaming") && row.get("copies") == Some("3");
    while !rows(&east, "SHOW GEO").await?.iter().all(is_whole) {
        tokio::time::sleep(PAUSE).await;
    }
    Ok(std::fs::write(done, "")?)
}

pub fn welcome([east, west]: [&DemoLayout; 2], nodes: &DemoNodes) -> String {
    let url =
        format!("postgresql://demo:demo@{},{}/app", east.nodes[0].listen.client, west.nodes[0].listen.client);
    let (east_nodes, west_nodes, home) =
        (table_of(east, nodes), table_of(west, nodes), west.directory.display());
    let (east_console, west_console) = (east.console(), west.console());
    let (east, west, start) = (east.admin_url(), west.admin_url(), start_command(Path::new("$n")));
    format!(
        "east\n{east_nodes}\nwest\n{west_nodes}\n\n\
         connect:       {url}   (a node of each region)\n\
         operate east:  {east}\n\
         operate west:  {west}\n\
         console east:  {east_console}\n\
         console west:  {west_console}\n\n\
         things to try, in this order:\n\
         1. write something:    psql {url} -c 'create table t as select generate_series(1, 1000) i'\n\
         2. see the lag:        psql {east} -c 'show geo'\n\
         3. run a drill:        psql {west} -c 'drill database demo.app'\n\
         4. switch to west:     psql {east} -c 'switchover region to west'\n\
         5. lose west:          kill -9 $(cut -d' ' -f1 {home}/n*/data/pid)\n\
         6. fail over to east:  psql {east} -c 'force failover region west accept data loss'\n\
         7. bring west back:    for n in {home}/n?; do {start} >>$n/log 2>&1 & done\n\
         8. see what it kept:   psql {west} -c 'show geo'\n"
    )
}
