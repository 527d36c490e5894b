//! The shared secrets that a running node uses.

use crate::admin::checks::{KEY_FACT, PASSWORD_FACT};
use crate::config::{Config, hex};
use parking_lot::Mutex;
use quorate_model::Facts;
use quorate_tasks::{Backoff, NextRun, Task, TaskFuture, TaskResult, run_blocking};
use quorate_transport::authority::NodeKey;
use quorate_transport::certificate::fingerprint;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

const PASSWORD_CHECK: Duration = Duration::from_secs(1);

pub struct NodeSecrets {
    /// The one in use first.
    pub cluster_keys: watch::Sender<Vec<[u8; 32]>>,
    pub admin_password: watch::Sender<String>,
    /// Notified by whoever loads changed certificate files.
    pub(crate) certificate_loaded: Arc<Notify>,
    /// Held during a step.
    pub(super) pending: Mutex<PendingSecrets>,
}

/// Of the latest rotation. The steps of an earlier one are refused, so two at once leave no node behind.
#[derive(Default)]
pub(super) struct PendingSecrets {
    pub cluster_key: Option<[u8; 32]>,
    pub ca: Option<(String, NodeKey)>,
}

impl NodeSecrets {
    pub fn read(config: &Config) -> anyhow::Result<Arc<NodeSecrets>> {
        let (keys, password) = (config.cluster_keys()?, config.admin_password()?);
        Ok(Arc::new(NodeSecrets {
            cluster_keys: watch::Sender::new(keys),
            admin_password: watch::Sender::new(password),
            certificate_loaded: Arc::default(),
            pending: Mutex::default(),
        }))
    }

    /// By which nodes compare their secrets. No password can be guessed from them without the cluster key.
    pub fn facts(&self) -> Facts {
        let key = self.cluster_keys.borrow()[0];
        let digest = |parts: &[&[u8]]| hex(&fingerprint(&parts.concat())[..4]);
        let password = digest(&[b"admin password", &key, self.admin_password.borrow().as_bytes()]);
        [(KEY_FACT.to_owned(), digest(&[b"cluster key", &key])), (PASSWORD_FACT.to_owned(), password)].into()
    }

    pub(super) fn set_password(&self, new: String) {
        if self.admin_password.send_if_modified(|password| std::mem::replace(password, new) != *password) {
            tracing::info!("this node uses a new admin password");
        }
    }

    /// Takes a password that somebody else has written into its file.
    pub fn password_task(self: Arc<Self>, config: Arc<Config>, stop: &CancellationToken) -> TaskFuture {
        Task::new("admin.read_password_file")
            .every(PASSWORD_CHECK)
            .backoff(Backoff::new(PASSWORD_CHECK, PASSWORD_CHECK))
            .until(stop)
            .repeat(None, move |logged| Box::pin(self.clone().read_password(config.clone(), logged)))
    }

    #[deprecated(note = "use `password_task`")]
    pub async fn follow_password_file(self: Arc<Self>, config: Arc<Config>) {
        self.password_task(config, &CancellationToken::new()).await;
    }

    async fn read_password(self: Arc<Self>, config: Arc<Config>, logged: &mut Option<String>) -> TaskResult {
        let read = move || {
            let _step = self.pending.lock();
            config.admin_password().map(|password| self.set_password(password))
        };
        let failure = run_blocking(read).await.err().map(|error| format!("{error:#}"));
        if let Some(why) = failure.as_ref().filter(|_| failure != *logged) {
            tracing::warn!("the admin password stays as it was: {why}");
        }
        logged.clone_from(&failure);
        failure.map_or(Ok(NextRun::OnTrigger), |why| Err(why.into()))
    }
}
