//! Measures the time without commits through each node, for sessions that stay open and for new ones.
//!
//! A node is excused while it fails its health check, since a load balancer would avoid it. The cluster never is.

use crate::cluster::HEAL_LIMIT;
use crate::gaps::{Acknowledged, Micros};
use crate::sql::Endpoint;
use crate::{driver, wait};
use anyhow::Context;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// A row is not compressed, so that both its statement and its WAL need full-sized packets.
const CREATE: &str =
    "CREATE TABLE IF NOT EXISTS padded (filler text); ALTER TABLE padded ALTER filler SET STORAGE PLAIN";
const ROW_BYTES: usize = 3000;
const COMMIT_PAUSE: Duration = Duration::from_millis(50);
const LOGIN_PAUSE: Duration = Duration::from_millis(300);
/// A new client gives up after this time, and the next one tries. An open session waits without a limit.
const LOGIN_LIMIT: Duration = Duration::from_secs(3);
const HEALTH_PAUSE: Duration = Duration::from_millis(100);
const HEALTH_LIMIT: Duration = Duration::from_secs(1);
/// Clients have recovered while none waits longer than this.
const STEADY: Duration = Duration::from_millis(1500);
/// A gap counts if it exceeds the clients' own pause by this much.
const INTERRUPTION: Micros = 500_000;

#[derive(Clone)]
pub struct MeteredNode {
    pub endpoint: Endpoint,
    pub health_port: u16,
    pub health_path: &'static str,
}

#[derive(Clone, Copy, Debug)]
pub struct WatchTimes {
    /// How long a fault stays even if no client notices it.
    pub least: Duration,
    /// How long a recovery must last.
    pub lasting: Duration,
    pub limit: Duration,
}

impl WatchTimes {
    pub const DEFAULT: WatchTimes = WatchTimes {
        least: Duration::from_secs(8),
        lasting: Duration::from_secs(5),
        limit: Duration::from_secs(60),
    };
}

#[derive(Clone, Debug)]
pub struct ClientOutage {
    pub has_recovered: bool,
    pub watched: Duration,
    /// The longest time without a commit through a node that passed its health check, or through all nodes.
    pub open_sessions: Duration,
    pub new_sessions: Duration,
    /// The same two times for each node.
    pub by_node: Vec<[Duration; 2]>,
    /// The sum of the times in which no client committed.
    pub without_commits: Duration,
    /// The sum of the times in which no new session committed.
    pub without_logins: Duration,
}

impl ClientOutage {
    pub fn longest(&self) -> Duration {
        self.open_sessions.max(self.new_sessions)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Event {
    OpenCommit,
    NewCommit,
    NotServing,
}

/// Each event has its node's index and its time. They are in the order of time.
#[derive(Clone, Default)]
struct Timeline(Vec<(usize, Event, Micros)>);

impl Timeline {
    fn times(&self, node: Option<usize>, events: &[Event]) -> Vec<Micros> {
        let of_node = self.0.iter().filter(|(index, ..)| node.is_none_or(|node| node == *index));
        of_node.filter(|(_, event, _)| events.contains(event)).map(|(.., time)| *time).collect()
    }

    fn longest_at(&self, node: usize, commit: Event, from: Micros, until: Micros) -> Duration {
        Acknowledged::new(self.times(Some(node), &[commit, Event::NotServing]))
            .longest(from, until)
            .duration()
    }

    fn longest(&self, nodes: usize, commit: Event, from: Micros, until: Micros) -> Duration {
        let of_cluster = Acknowledged::new(self.times(None, &[commit])).longest(from, until).duration();
        (0..nodes).map(|node| self.longest_at(node, commit, from, until)).fold(of_cluster, Duration::max)
    }

    fn total_without(&self, commits: &[Event], pause: Duration, from: Micros, until: Micros) -> Duration {
        let mut times = vec![from];
        times.extend(self.times(None, commits).into_iter().filter(|time| (from..until).contains(time)));
        times.push(until);
        let gaps = times.windows(2).map(|pair| pair[1].saturating_sub(pair[0]));
        let shortest = INTERRUPTION + pause.as_micros() as Micros;
        Duration::from_micros(gaps.filter(|gap| *gap >= shortest).sum())
    }
}

struct Recorder {
    began: Instant,
    timeline: Mutex<Timeline>,
}

impl Recorder {
    fn now(&self) -> Micros {
        self.began.elapsed().as_micros() as Micros
    }

    fn record(&self, node: usize, event: Event) {
        let mut timeline = self.timeline.lock();
        timeline.0.push((node, event, self.now()));
    }
}

/// The clients run until this is dropped.
pub struct OutageMeter {
    recorder: Arc<Recorder>,
    nodes: usize,
    _clients: JoinSet<()>,
}

impl OutageMeter {
    /// Creates the table through `writable`, and returns once all clients commit steadily.
    pub async fn begin(writable: &Endpoint, nodes: &[MeteredNode]) -> anyhow::Result<OutageMeter> {
        wait::until("the clients' table", HEAL_LIMIT, async || {
            Ok(writable.session().await?.run(CREATE).await)
        })
        .await?;
        let recorder = Arc::new(Recorder { began: Instant::now(), timeline: Mutex::default() });
        let mut clients = JoinSet::new();
        for (index, node) in nodes.iter().enumerate() {
            clients.spawn(keep_session(recorder.clone(), index, node.endpoint.clone()));
            clients.spawn(open_sessions(recorder.clone(), index, node.endpoint.clone()));
            clients.spawn(check_health(recorder.clone(), index, node.clone()));
        }
        let meter = OutageMeter { recorder, nodes: nodes.len(), _clients: clients };
        let warm_up = STEADY + LOGIN_PAUSE;
        sleep(warm_up).await;
        let steady = wait::until_true("steady commits", HEAL_LIMIT, || meter.is_steady(warm_up)).await;
        steady.context("before the fault")?;
        Ok(meter)
    }

    pub fn now(&self) -> Micros {
        self.recorder.now()
    }

    fn is_steady(&self, lasting: Duration) -> bool {
        let until = self.now();
        let from = until.saturating_sub(lasting.as_micros() as Micros);
        let timeline = self.recorder.timeline.lock();
        let longest = |commit: Event| timeline.longest(self.nodes, commit, from, until);
        longest(Event::OpenCommit).max(longest(Event::NewCommit)) <= STEADY
    }

    /// Waits until the clients have recovered from a fault that struck at `from`, or until the limit.
    pub async fn watch(&self, from: Micros, times: WatchTimes) -> ClientOutage {
        sleep(times.least.max(times.lasting)).await;
        let mut has_recovered = self.is_steady(times.lasting);
        while !has_recovered && Duration::from_micros(self.now() - from) < times.limit {
            sleep(LOGIN_PAUSE).await;
            has_recovered = self.is_steady(times.lasting);
        }
        let until = self.now();
        let timeline = self.recorder.timeline.lock().clone();
        let commits = [Event::OpenCommit, Event::NewCommit];
        let of_node = |node: usize| commits.map(|commit| timeline.longest_at(node, commit, from, until));
        ClientOutage {
            has_recovered,
            watched: Duration::from_micros(until - from),
            open_sessions: timeline.longest(self.nodes, Event::OpenCommit, from, until),
            new_sessions: timeline.longest(self.nodes, Event::NewCommit, from, until),
            by_node: (0..self.nodes).map(of_node).collect(),
            without_commits: timeline.total_without(&commits, COMMIT_PAUSE, from, until),
            without_logins: timeline.total_without(&[Event::NewCommit], LOGIN_PAUSE, from, until),
        }
    }
}

/// Commits that many rows in a new session.
pub async fn write_rows(endpoint: Endpoint, rows: usize) -> anyhow::Result<()> {
    let session = endpoint.connect().await?;
    Ok(session.client.batch_execute(&insert(rows)).await?)
}

fn insert(rows: usize) -> String {
    format!("INSERT INTO padded SELECT '{}' FROM generate_series(1, {rows})", "x".repeat(ROW_BYTES))
}

async fn keep_session(recorder: Arc<Recorder>, node: usize, endpoint: Endpoint) {
    let statement = insert(1);
    loop {
        if let Ok(session) = endpoint.session().await {
            while !session.client.is_closed() {
                if session.client.batch_execute(&statement).await.is_ok() {
                    recorder.record(node, Event::OpenCommit);
                }
                sleep(COMMIT_PAUSE).await;
            }
        }
        sleep(COMMIT_PAUSE).await;
    }
}

async fn open_sessions(recorder: Arc<Recorder>, node: usize, endpoint: Endpoint) {
    loop {
        if matches!(timeout(LOGIN_LIMIT, write_rows(endpoint.clone(), 1)).await, Ok(Ok(()))) {
            recorder.record(node, Event::NewCommit);
        }
        sleep(LOGIN_PAUSE).await;
    }
}

async fn check_health(recorder: Arc<Recorder>, index: usize, node: MeteredNode) {
    loop {
        let answer = timeout(HEALTH_LIMIT, driver::http_get(node.health_port, node.health_path)).await;
        if !matches!(answer, Ok(Ok((200, _)))) {
            recorder.record(index, Event::NotServing);
        }
        sleep(HEALTH_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Micros = 1_000_000;

    /// A node has a character for each second: `c` is a commit, and `x` a failed health check.
    fn longest(nodes: [&str; 2]) -> u64 {
        let mut timeline = Timeline::default();
        for (node, marks) in nodes.into_iter().enumerate() {
            for (second, mark) in marks.char_indices().filter(|(_, mark)| *mark != '.') {
                let event = if mark == 'c' { Event::OpenCommit } else { Event::NotServing };
                timeline.0.push((node, event, second as Micros * SECOND));
            }
        }
        timeline.longest(2, Event::OpenCommit, 0, 6 * SECOND).as_secs()
    }

    #[test]
    fn a_failed_health_check_excuses_a_node_but_not_the_cluster() {
        assert_eq!(longest(["ccccccc", "c......"]), 6);
        assert_eq!(longest(["ccccccc", "c.xxxxx"]), 2);
        assert_eq!(longest(["cxxxxcc", "cxxxxxx"]), 5);
    }
}
