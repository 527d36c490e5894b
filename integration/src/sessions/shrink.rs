//! Finds a shorter program that fails in the same way.

use super::program::SessionProgram;
use std::time::{Duration, Instant};

/// Removes runs of steps, from halves down to single steps, while the program still fails. Returns the
/// shortest program found within `limit`.
pub async fn shrink(
    program: &SessionProgram,
    limit: Duration,
    mut fails: impl AsyncFnMut(&SessionProgram) -> anyhow::Result<bool>,
) -> anyhow::Result<SessionProgram> {
    let began = Instant::now();
    let mut shortest = program.clone();
    let mut size = shortest.steps.len().div_ceil(2);
    while size > 0 {
        let mut from = 0;
        let before = shortest.steps.len();
        while from < shortest.steps.len() {
            if began.elapsed() > limit {
                return Ok(shortest);
            }
            let mut shorter = shortest.clone();
            shorter.steps.drain(from..(from + size).min(shortest.steps.len()));
            if !shorter.steps.is_empty() && fails(&shorter).await? {
                shortest = shorter;
            } else {
                from += size;
            }
        }
        // Single steps are tried until none can go.
        size = if size > 1 || shortest.steps.len() == before { size / 2 } else { 1 };
    }
    Ok(shortest)
}

#[cfg(test)]
mod tests {
    use super::super::generate;
    use super::super::program::ProgramMode;
    use super::*;

    #[tokio::test]
    async fn only_necessary_steps_remain() {
        let program = generate::program(1, ProgramMode::Transaction);
        let needed = [3, 50, 51, 99];
        let shortest = shrink(&program, Duration::from_secs(60), async |program| {
            Ok(needed.iter().all(|mark| program.steps.iter().any(|step| step.mark == *mark)))
        });
        let left: Vec<usize> = shortest.await.unwrap().steps.iter().map(|step| step.mark).collect();
        assert_eq!(left, needed);
    }

    #[tokio::test]
    async fn it_ends_when_its_time_is_over() {
        let program = generate::program(1, ProgramMode::Transaction);
        let shortest = shrink(&program, Duration::ZERO, async |_| Ok(true)).await.unwrap();
        assert!(shortest.steps.len() >= program.steps.len() / 2);
    }
}
