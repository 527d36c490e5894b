//! Follows a change of the cluster's settings through `SHOW CLUSTER`.

use crate::{Cluster, wait};
use anyhow::Context;
use std::time::Duration;

const CHANGE_LIMIT: Duration = Duration::from_secs(180);

/// Waits until `setting` has this value and this state.
pub async fn wait_for(cluster: &Cluster, setting: &str, value: u64, state: &str) -> anyhow::Result<()> {
    let admin = cluster.admin().await?;
    wait::until(&format!("{setting} = {value} is {state}"), CHANGE_LIMIT, async || {
        let mut rows = admin.rows("SHOW CLUSTER").await?.into_iter();
        let row = rows
            .find(|row| row.text("setting").is_ok_and(|name| name == setting))
            .context("no such setting")?;
        Ok(if row.number("value")? == Some(value) && row.text("state")? == state { Ok(()) } else { Err(row) })
    })
    .await
}
