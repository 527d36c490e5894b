//! Collects reports on the map's leader (`Service::Availability`). The databases of a lost node get new
//! primaries on many nodes, whose reports then share few entries of the log.

use super::meter::InterruptionReport;
use quorate_clock::unix_ms;
use quorate_model::availability::AvailabilityCommand;
use quorate_model::{Command, NodeId};
use quorate_partition_map::MapHandle;
use quorate_transport::{
    BareReply, PeerProtocol, Peers, Protocol, Replied, RequestHandler, RpcError, Service, TypedCalls,
};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// At most one entry is proposed in this time.
const ROUND: Duration = Duration::from_millis(500);
const DEADLINE: Duration = Duration::from_secs(3);
/// Requests that wait for a round. Further ones fail, and are repeated.
const QUEUE: usize = 1024;
/// An entry takes no further request once it has this many reports.
const ENTRY_REPORTS: usize = 8192;

quorate_transport::requests! {
    /// The reply says whether the map has the reports. Since 0.6.
    #[derive(Serialize, Deserialize)]
    enum AvailabilityRequest -> BareReply, handled as IncomingAvailability {
        Record(reports: Vec<InterruptionReport>) as RecordInterruptions -> bool,
    }
}

impl PeerProtocol for AvailabilityRequest {
    const SERVICE: Service = Service::Availability;
}

struct Collector(mpsc::Sender<(Vec<InterruptionReport>, oneshot::Sender<()>)>);

#[async_trait::async_trait]
impl RequestHandler for Collector {
    type Protocol = AvailabilityRequest;

    async fn handle(
        &self,
        _: NodeId,
        request: AvailabilityRequest,
    ) -> Result<Replied<AvailabilityRequest>, RpcError> {
        let IncomingAvailability::Record { reports, reply } = request.into_incoming();
        let (done, recorded) = oneshot::channel();
        Ok(reply.with(self.0.try_send((reports, done)).is_ok() && recorded.await.is_ok()))
    }
}

/// True if the map has the reports.
pub async fn submit(map: &MapHandle, peers: &Peers, reports: &[InterruptionReport]) -> bool {
    // A node whose copy of the map has failed knows no leader, but can still propose.
    let leader = map.leadership().borrow().leader.unwrap_or(peers.me());
    peers.ask(leader, RecordInterruptions(reports.to_vec()), DEADLINE).await == Ok(true)
}

/// Begins the measuring once all nodes can store it, and records reports. Runs until it is dropped.
pub async fn run(map: &MapHandle, peers: &Peers) {
    let (sender, mut requests) = mpsc::channel(QUEUE);
    peers.serve_requests(Collector(sender));
    let propose = async |command| map.propose(Command::Availability(command)).await.is_ok();
    loop {
        let known = map.last_known();
        let leads = map.leadership().borrow().is_me;
        if !known.availability.is_measured() {
            if leads {
                propose(AvailabilityCommand::Begin { now_ms: unix_ms() }).await;
            }
        } else {
            let (mut reports, mut waiting) = (Vec::new(), Vec::new());
            while reports.len() < ENTRY_REPORTS
                && let Ok((more, done)) = requests.try_recv()
            {
                reports.extend(more);
                waiting.push(done);
            }
            // All or none, because one report may change what the next one means.
            let is_news = reports.iter().any(|(id, report)| {
                !leads || known.databases.get(id).is_some_and(|d| known.availability.lacks(d, *report))
            });
            if !is_news || propose(AvailabilityCommand::Record(reports)).await {
                waiting.into_iter().for_each(|done| _ = done.send(()));
            }
        }
        drop(known);
        tokio::time::sleep(ROUND).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_messages() {
        quorate_recorded::records!("availability-service").postcard::<AvailabilityRequest>("request").check();
    }
}
