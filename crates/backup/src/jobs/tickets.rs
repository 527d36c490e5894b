//! The positions of a standby's due jobs in the node's work queue. The standby goes on archiving while they wait.

use quorate_tasks::{WorkKind, WorkQueue, WorkTicket};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// A standby that waits for its store keeps a place that it cannot use for this long at most.
const UNUSED_LIMIT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct JobTickets(Vec<WorkTicket>);

/// A job that is due, with this node's place for it.
pub struct JobOffer<J> {
    pub job: J,
    pub place: WorkTicket,
}

impl JobTickets {
    /// Queues exactly the `due` jobs, and returns the first that has a place. A database runs one job at a time, so
    /// the others then leave the queue. A job that a full queue refuses is still due at the next call.
    pub fn offer<J: Copy>(
        &mut self,
        queue: &WorkQueue,
        due: &[(J, WorkKind)],
        wake: &Arc<Notify>,
    ) -> Option<JobOffer<J>> {
        self.0.retain(|ticket| due.iter().any(|(_, kind)| *kind == ticket.kind()));
        for &(job, kind) in due {
            if self.0.iter().all(|ticket| ticket.kind() != kind) {
                self.0.extend(queue.submit(kind, wake.clone()));
            }
            if let Some(index) =
                self.0.iter().position(|ticket| ticket.kind() == kind && ticket.is_admitted())
            {
                let place = self.0.swap_remove(index);
                self.clear();
                return Some(JobOffer { job, place });
            }
        }
        None
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Awaits other work, and meanwhile passes on the places that stay unused.
    pub async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            match timeout(UNUSED_LIMIT, &mut work).await {
                Ok(done) => return done,
                Err(_) => self.0.retain(|ticket| !ticket.is_admitted()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_tasks::WorkLimits;

    #[test]
    fn standbys_back_up_in_the_order_of_their_arrival() {
        let queue = WorkQueue::new(WorkLimits { processors: 2, copies: 4, is_overloaded: false });
        let mut standbys: [JobTickets; 3] = Default::default();
        let mut offer =
            |index: usize, due: &[((), WorkKind)]| standbys[index].offer(&queue, due, &Arc::default());
        let base = [((), WorkKind::Backup)];
        let first = offer(0, &base);
        assert!(first.is_some() && offer(1, &base).is_none() && offer(2, &base).is_none());
        drop(first);
        assert!(offer(0, &base).is_none() && offer(2, &base).is_none());
        assert!(offer(1, &[]).is_none(), "the other standby has taken this backup");
        assert!(offer(2, &base).is_some());
    }
}
