//! Follows `SHOW STATUS` during a fault, and finds the rows that blame a sound machine.

use crate::admin::{AdminClient, AdminRow};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default)]
pub struct StatusFindings {
    /// The problems' codes, in the order in which they first appeared.
    pub codes: Vec<String>,
    /// Whether a problem named the faulty node.
    pub names_victim: bool,
    /// The problems that blamed a sound machine, as code and name.
    pub wrongly_blamed: BTreeSet<String>,
    pub answers: usize,
    /// Every row of every answer, with its time.
    pub transcript: String,
}

struct Answer {
    asked: String,
    after: Duration,
    rows: Vec<AdminRow>,
}

pub struct StatusWatcher {
    answers: Arc<Mutex<Vec<Answer>>>,
    _polls: JoinSet<()>,
}

impl StatusWatcher {
    /// Asks the sound nodes, which are given with their names.
    pub fn begin(sound: Vec<(String, AdminClient)>) -> StatusWatcher {
        let answers: Arc<Mutex<Vec<Answer>>> = Arc::default();
        let mut polls = JoinSet::new();
        for (name, admin) in sound {
            polls.spawn(poll(name, admin, answers.clone()));
        }
        StatusWatcher { answers, _polls: polls }
    }

    /// `cut_peer` is the other end of a cut pair.
    pub fn end(self, victim: &str, cut_peer: Option<&str>) -> StatusFindings {
        let answers = self.answers.lock();
        judge(&answers, victim, cut_peer)
    }
}

async fn poll(asked: String, admin: AdminClient, answers: Arc<Mutex<Vec<Answer>>>) {
    let began = Instant::now();
    loop {
        tokio::time::sleep(PAUSE).await;
        if let Ok(rows) = admin.rows("SHOW STATUS").await {
            answers.lock().push(Answer { asked: asked.clone(), after: began.elapsed(), rows });
        }
    }
}

fn judge(answers: &[Answer], victim: &str, cut_peer: Option<&str>) -> StatusFindings {
    let mut findings = StatusFindings { answers: answers.len(), ..StatusFindings::default() };
    let last = BTreeMap::from_iter(answers.iter().map(|answer| (answer.asked.as_str(), answer.after)));
    for Answer { asked, after, rows } in answers {
        for row in rows {
            let [subject, name, severity, code, detail] = ["subject", "name", "severity", "code", "detail"]
                .map(|column| row.text(column).unwrap_or_default());
            findings.transcript +=
                &format!("{after:.1?} at {asked}: {subject} {name} {severity} {code}: {detail}\n");
            // The nodes share this machine's processors, so any of them may really be busy.
            if code.is_empty() || ["ok", "note"].contains(&severity.as_str()) || code == "node_busy" {
                continue;
            }
            let mentions = |node: &str| {
                name == node || detail.split(|c: char| !c.is_alphanumeric()).any(|word| word == node)
            };
            let is_wrong = match subject.as_str() {
                "node" if ["link_broken", "link_suspect"].contains(&code.as_str()) => !mentions(victim),
                "node" => name != victim || cut_peer.is_some(),
                // A failover waits for sound nodes for a moment, so only a node's last answer counts.
                "database" if last.get(asked.as_str()) == Some(after) => {
                    !mentions(victim) && last.keys().any(|node| Some(*node) != cut_peer && mentions(node))
                }
                _ => code == "asked_node_faulty" && cut_peer != Some(asked.as_str()),
            };
            findings.names_victim |= mentions(victim);
            if is_wrong {
                findings.wrongly_blamed.insert(format!("{code} of {name}"));
            }
            if !findings.codes.contains(&code) {
                findings.codes.push(code);
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_wrong(values: [&str; 4], cut_peer: Option<&str>) -> bool {
        let columns = ["subject", "name", "code", "detail"].into_iter().zip(values);
        let row =
            AdminRow(columns.map(|(column, value)| (column.to_owned(), Some(value.to_owned()))).collect());
        let answer = Answer { asked: "m2".to_owned(), after: Duration::ZERO, rows: vec![row] };
        !judge(&[answer], "m1", cut_peer).wrongly_blamed.is_empty()
    }

    #[test]
    fn only_the_victim_or_its_link_may_be_blamed() {
        assert!(!is_wrong(["node", "m1", "node_down", ""], None));
        assert!(is_wrong(["node", "m3", "node_down", ""], None));
        assert!(is_wrong(["node", "m1", "node_down", ""], Some("m2")));
        assert!(!is_wrong(["node", "m2", "link_broken", "m2 and m1"], Some("m2")));
        assert!(is_wrong(["database", "demo.app", "copies_missing", "It waits for m2."], None));
    }
}
