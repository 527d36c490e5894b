//! Polls `SHOW STATUS`, and finds outages during which it said healthy.

use crate::AdminClient;
use crate::cluster::Node;
use crate::gaps::{Acknowledged, Micros};
use crate::regions::has;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const PAUSE: Duration = Duration::from_millis(500);
/// Twice the time after which these clusters suspect a node.
const NOTICE_LIMIT: Micros = 10_000_000;

/// Each answer's time, and whether it said healthy. No answer does not count as healthy.
pub type HealthAnswers<Time> = Vec<(Time, bool)>;

pub struct HealthPoller {
    answers: Arc<Mutex<HealthAnswers<Instant>>>,
    _poll: JoinSet<()>,
}

impl HealthPoller {
    pub fn begin(node: Node) -> HealthPoller {
        let answers = Arc::<Mutex<HealthAnswers<Instant>>>::default();
        let recorded = answers.clone();
        let mut poll = JoinSet::new();
        poll.spawn(async move {
            loop {
                let is_healthy = is_healthy(&node).await.unwrap_or(false);
                recorded.lock().push((Instant::now(), is_healthy));
                tokio::time::sleep(PAUSE).await;
            }
        });
        HealthPoller { answers, _poll: poll }
    }

    pub fn end(self) -> HealthAnswers<Instant> {
        std::mem::take(&mut self.answers.lock())
    }
}

async fn is_healthy(node: &Node) -> anyhow::Result<bool> {
    let admin = AdminClient::open(std::slice::from_ref(node)).await?;
    Ok(admin.rows("SHOW STATUS").await?.iter().any(|row| has(row, &[("state", "healthy")])))
}

/// Returns the start of a period of [`NOTICE_LIMIT`] in which no commit was acknowledged and every answer said healthy.
pub fn find_unnoticed_outage(answers: &[(Micros, bool)], acks: &Acknowledged) -> Option<Micros> {
    answers.iter().enumerate().find_map(|(first, (from, _))| {
        let mut healthy = answers[first..].iter().take_while(|(_, is_healthy)| *is_healthy);
        let (until, _) = healthy.find(|(time, _)| time - from >= NOTICE_LIMIT)?;
        let gap = acks.longest(*from, *until);
        (gap.from <= *from && gap.from + gap.length >= *until).then_some(*from)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Micros = NOTICE_LIMIT / 4;

    /// Both have a character for each step: `h` is a healthy answer, and `c` a commit.
    fn unnoticed(answers: &str, commits: &str) -> Option<Micros> {
        let answers =
            Vec::from_iter(answers.char_indices().map(|(at, mark)| (at as Micros * STEP, mark == 'h')));
        let acks = Acknowledged::new(commits.match_indices('c').map(|(at, _)| at as Micros * STEP).collect());
        find_unnoticed_outage(&answers, &acks).map(|from| from / STEP)
    }

    #[test]
    fn the_status_must_notice_an_outage_in_time() {
        assert_eq!(unnoticed("hhhhhhhhhh", "cc..cc..cc"), None);
        assert_eq!(unnoticed("hhhhh...hh", "cc.......c"), None);
        assert_eq!(unnoticed("hhhhhh..hh", "cc.......c"), Some(1));
        assert_eq!(unnoticed("hh...hhhhh", "c........."), Some(5));
    }
}
