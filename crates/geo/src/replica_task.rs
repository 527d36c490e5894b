//! Lists the seeding and the feeding of a following replica as tasks.

use futures::future::BoxFuture;
use quorate_model::ReplicaId;
use quorate_tasks::{NextRun, Task};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

const STUCK_AFTER: Duration = Duration::from_secs(600);

/// Runs `work` once, and returns `None` if it has panicked. Dropping the call cancels the work.
///
/// The work depends on the other region, so its errors are problems of the copies, and not of this node. It marks its
/// own waits and progress.
pub async fn run<T: Send + 'static>(
    name: &'static str,
    replica: ReplicaId,
    runtime: &Handle,
    work: BoxFuture<'static, T>,
) -> Option<T> {
    let (sender, output) = oneshot::channel::<T>();
    let task = Task::new(name).subject(replica).woken_by("the other region").stuck_after(STUCK_AFTER).repeat(
        Some((work, sender)),
        |unstarted| {
            let unstarted = unstarted.take();
            Box::pin(async move {
                if let Some((work, sender)) = unstarted {
                    let result = work.await;
                    let _ = sender.send(result);
                }
                Ok(NextRun::Never)
            })
        },
    );
    let _task = AbortOnDropHandle::new(task.spawn_on(runtime));
    output.await.ok()
}
