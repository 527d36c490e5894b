//! Installs this release's functions before a primary admits a tenant's session.
//!
//! A new database has no functions, and its logins stop waiting for the first sync after 5 s. Old functions arrive with
//! old data: by an upgrade, a wake, a restore, an undrop, or from another region. The gate asks once for each run of a
//! primary, which covers them all.

use crate::context::{Signature, Tenancy};
use crate::errors::from_driver;
use crate::helper_functions::{self, InstalledHelpers};
use crate::sync::connect;
use futures::FutureExt;
use quorate_model::{DatabaseId, SqlError};
use std::sync::Arc;

pub fn register(tenancy: &Arc<Tenancy>) {
    let weak = Arc::downgrade(tenancy);
    tenancy.parts.gates.set_preparer(Box::new(move |id| {
        let tenancy = weak.upgrade();
        async move {
            let tenancy = tenancy.ok_or_else(|| SqlError::unavailable("the node is stopping"))?;
            prepare(&tenancy, id).await
        }
        .boxed()
    }));
}

async fn prepare(tenancy: &Tenancy, id: DatabaseId) -> Result<(), SqlError> {
    let unknown = || SqlError::unavailable("the database is unknown here");
    let name = tenancy.map().databases.get(&id).ok_or_else(unknown)?.name.clone();
    let (_, inside) = connect(tenancy, id, Some(&name), None).await?;
    if !InstalledHelpers::read(&inside.client).await?.are_due() {
        return Ok(());
    }
    let state = tenancy.sync_state(id);
    let _no_sync = state.lock().await;
    let map = tenancy.map();
    let database = map.databases.get(&id).ok_or_else(unknown)?;
    let admin = &map.servers.get(&database.server).ok_or_else(unknown)?.admin;
    let equipment = Signature::of(&map, database).equipment;
    // A primary without a quorum still serves reads, and a successor that lacks this commit repeats it.
    inside.client.batch_execute("SET synchronous_commit = local").await.map_err(from_driver)?;
    let installed = InstalledHelpers::read(&inside.client).await?;
    if installed.is_empty() {
        // This also grants the admin login its rights. An import takes the functions as the sign that it has them.
        helper_functions::install(&inside.client, admin, &equipment).await?;
    } else {
        installed.update(&inside.client, admin, &equipment).await?;
    }
    tracing::info!(database = %id, "installed the SQL functions of this release");
    Ok(())
}
