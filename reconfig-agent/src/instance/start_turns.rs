//! Starts a machine's instances a few at a time. Hundreds at once end no sooner, and keep the processors from the
//! instances that serve clients meanwhile. One that is started again takes no turn: an election may wait for it.

use std::sync::LazyLock;
use std::time::Duration;
use tokio::sync::Semaphore;

/// A start that takes longer replays a log or waits for a disk, and lets the next one begin.
const LONGEST_TURN: Duration = Duration::from_millis(500);

static TURNS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from).max(2)));

pub async fn in_turn<T>(start: impl Future<Output = T>) -> T {
    take_turn(&TURNS, start).await
}

async fn take_turn<T>(turns: &Semaphore, start: impl Future<Output = T>) -> T {
    let (turn, mut start) = (turns.acquire().await, std::pin::pin!(start));
    if let Ok(started) = tokio::time::timeout(LONGEST_TURN, &mut start).await {
        return started;
    }
    drop(turn);
    start.await
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::poll;
    use tokio::time::Instant;

    #[tokio::test]
    async fn a_start_waits_for_its_turn_but_not_for_the_end_of_a_long_one() {
        let (turns, began) = (Semaphore::new(1), Instant::now());
        let mut long = std::pin::pin!(take_turn(&turns, std::future::pending::<()>()));
        assert!(poll!(&mut long).is_pending());
        tokio::select! {
            () = long => unreachable!(),
            waited = take_turn(&turns, async { began.elapsed() }) => assert!(waited >= LONGEST_TURN),
        }
    }
}
