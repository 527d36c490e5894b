//! Answers other nodes' [`BackupRequest`]s.

use crate::context::BackupNode;
use crate::primary;
use crate::requests::BackupRequest;
use bytes::Bytes;
use quorate_model::{DatabaseId, NodeId};
use quorate_reconfig_agent::instance::Instance;
use quorate_transport::{Handler, RpcError, decode, encode};
use std::sync::Arc;

pub struct BackupService(pub Arc<BackupNode>);

impl BackupService {
    fn primary(&self, database: DatabaseId) -> Result<Instance, String> {
        self.0.kept_primary(database).map(|kept| kept.instance.clone()).ok_or(primary::MOVED.to_owned())
    }
}

#[async_trait::async_trait]
impl Handler for BackupService {
    async fn call(&self, _: NodeId, body: Bytes) -> Result<Bytes, RpcError> {
        let (node, done) = (&self.0, Ok::<(), String>(()));
        Ok(match decode(&body)? {
            BackupRequest::Assignment(question) => encode(&primary::answer(node, question).await),
            BackupRequest::Report { branch, outcome, proved_ms } => {
                primary::take_report(node, branch, outcome, proved_ms);
                encode(&done)
            }
            BackupRequest::Wake(replica) => {
                node.replicas.lock().get(&replica).inspect(|kept| kept.wake.notify_one());
                encode(&done)
            }
            BackupRequest::Flush(database) => encode(&primary::flush(node, database).await),
            BackupRequest::Checkpoint(database) => {
                encode(&async { self.primary(database)?.checkpoint().await.map_err(|e| e.to_string()) }.await)
            }
            BackupRequest::Point(database, name) => encode(
                &async {
                    self.primary(database)?.create_restore_point(&name).await.map_err(|e| e.to_string())
                }
                .await,
            ),
            BackupRequest::Statuses => encode(&done.map(|()| primary::statuses(node))),
            BackupRequest::Probe { address, probe } => encode(&node.answer_probe(&address, probe).await),
        })
    }
}
