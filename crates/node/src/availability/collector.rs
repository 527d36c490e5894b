//! Collects reports on the map's leader (`Service::Availability`). The databases of a lost node get new
//! primaries on many nodes, whose reports then share few entries of the log.

use super::meter::InterruptionReport;
use quorate_clock::unix_ms;
use quorate_model::availability::AvailabilityCommand;
use quorate_model::{Command, NodeId};
use quorate_partition_map::MapHandle;
use quorate_tasks::{Backoff, NextRun, Task, TaskFuture, TaskResult};
use quorate_transport::{
    BareReply, PeerProtocol, Peers, Protocol, Replied, RequestHandler, RpcError, Service, TypedCalls,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot};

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

/// Reports, and where to confirm that the map has them.
type Submission = (Vec<InterruptionReport>, oneshot::Sender<()>);

struct Collector {
    queue: mpsc::Sender<Submission>,
    submitted: Arc<Notify>,
}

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
        let is_queued = self.queue.try_send((reports, done)).is_ok();
        self.submitted.notify_one();
        Ok(reply.with(is_queued && recorded.await.is_ok()))
    }
}

/// True if the map has the reports.
pub async fn submit(map: &MapHandle, peers: &Peers, reports: &[InterruptionReport]) -> bool {
    // A node whose copy of the map has failed knows no leader, but can still propose.
    let leader = map.leadership().borrow().leader.unwrap_or(peers.me());
    peers.ask(leader, RecordInterruptions(reports.to_vec()), DEADLINE).await == Ok(true)
}

/// Begins the measuring once all nodes can store it, and records reports.
pub fn task(map: MapHandle, peers: &Peers) -> TaskFuture {
    let (queue, requests) = mpsc::channel(QUEUE);
    let submitted = Arc::new(Notify::new());
    peers.serve_requests(Collector { queue, submitted: submitted.clone() });
    Task::new("availability.record")
        .on_notify("report", submitted)
        .min_pause(ROUND)
        .backoff(Backoff::new(ROUND, ROUND))
        .repeat((map, requests), |(map, requests)| Box::pin(record(map, requests)))
}

async fn record(map: &MapHandle, requests: &mut mpsc::Receiver<Submission>) -> TaskResult {
    let known = map.last_known();
    let leads = map.leadership().borrow().is_me;
    if !known.availability.is_measured() {
        let begin = Command::Availability(AvailabilityCommand::Begin { now_ms: unix_ms() });
        if leads && let Err(error) = map.propose(begin).await {
            return error.retry_within(ROUND);
        }
        return Ok(NextRun::Within(ROUND));
    }
    let mut reports = Vec::new();
    let mut waiting = Vec::new();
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
    if is_news
        && let Err(error) = map.propose(Command::Availability(AvailabilityCommand::Record(reports))).await
    {
        return error.retry_within(ROUND);
    }
    waiting.into_iter().for_each(|done| _ = done.send(()));
    Ok(if requests.is_empty() { NextRun::OnTrigger } else { NextRun::Within(ROUND) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_messages() {
        quorate_recorded::records!("availability-service").postcard::<AvailabilityRequest>("request").check();
    }
}
