//! Keeps tenants out of a primary until the daemon's functions in it are current.

use super::Gate;
use crate::config::ATTACH_DEADLINE;
use futures::future::BoxFuture;
use quorate_model::{DatabaseId, SqlError};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Brings the functions of a database up to date. Its future may be dropped at any point.
pub type GatePreparer = Box<dyn Fn(DatabaseId) -> BoxFuture<'static, Result<(), SqlError>> + Send + Sync>;

#[derive(Default)]
pub(super) struct GatePreparation {
    preparer: Arc<OnceLock<GatePreparer>>,
    /// The latest generation that was prepared.
    prepared: AtomicU64,
    turn: tokio::sync::Mutex<()>,
}

impl GatePreparation {
    pub(super) fn new(preparer: Arc<OnceLock<GatePreparer>>) -> GatePreparation {
        GatePreparation { preparer, ..GatePreparation::default() }
    }
}

impl Gate {
    /// Runs the preparer, unless it has succeeded in this generation.
    pub(crate) async fn prepare(&self, generation: u64) -> Result<(), SqlError> {
        let GatePreparation { preparer, prepared, turn } = &self.preparation;
        let is_due = || prepared.load(Ordering::Acquire) < generation;
        let Some(preparer) = preparer.get().filter(|_| is_due()) else { return Ok(()) };
        let preparing = async {
            let _turn = turn.lock().await;
            if is_due() {
                preparer(self.database).await?;
                prepared.store(generation, Ordering::Release);
            }
            Ok::<(), SqlError>(())
        };
        let outcome = tokio::time::timeout(ATTACH_DEADLINE, preparing).await;
        outcome.unwrap_or_else(|_| Err(SqlError::unavailable("no answer in time")))
    }
}
