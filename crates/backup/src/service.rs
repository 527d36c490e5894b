//! Answers other nodes' [`BackupRequest`]s.

use crate::context::BackupNode;
use crate::primary;
use crate::requests::{BackupRequest, IncomingBackup};
use quorate_model::{DatabaseId, NodeId};
use quorate_reconfig_agent::instance::Instance;
use quorate_transport::{Protocol, Replied, RequestHandler, RpcError};
use std::sync::Arc;

pub struct BackupService(pub Arc<BackupNode>);

impl BackupService {
    fn primary(&self, database: DatabaseId) -> Result<Instance, String> {
        self.0.kept_primary(database).map(|kept| kept.instance.clone()).ok_or(primary::MOVED.to_owned())
    }
}

#[async_trait::async_trait]
impl RequestHandler for BackupService {
    type Protocol = BackupRequest;

    async fn handle(&self, _: NodeId, request: BackupRequest) -> Result<Replied<BackupRequest>, RpcError> {
        let node = &self.0;
        Ok(match request.into_incoming() {
            IncomingBackup::Assignment { question, reply } => {
                reply.with(primary::answer(node, question, None).await)
            }
            IncomingBackup::CopyAssignment { question, flushed, reply } => {
                reply.with(primary::answer(node, question, Some(flushed)).await)
            }
            IncomingBackup::Report { branch, outcome, proved_ms, reply } => {
                primary::take_report(node, branch, outcome, proved_ms);
                reply.with(Ok(()))
            }
            IncomingBackup::Wake { replica, reply } => {
                node.replicas.lock().get(&replica).inspect(|kept| kept.ask_now());
                reply.with(Ok(()))
            }
            IncomingBackup::Flush { database, reply } => reply.with(primary::flush(node, database).await),
            IncomingBackup::Checkpoint { database, reply } => reply
                .with(async { self.primary(database)?.checkpoint().await.map_err(|e| e.to_string()) }.await),
            IncomingBackup::Point { database, name, reply } => reply.with(
                async {
                    self.primary(database)?.create_restore_point(&name).await.map_err(|e| e.to_string())
                }
                .await,
            ),
            IncomingBackup::Statuses { reply } => reply.with(Ok(primary::statuses(node))),
            IncomingBackup::Probe { address, probe, reply } => {
                reply.with(node.answer_probe(&address, probe).await)
            }
        })
    }
}
