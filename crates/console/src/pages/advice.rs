//! Each problem of `SHOW STATUS` in words, and its next step. Pure.

use crate::answer::AnswerRow;

pub fn explanation(problem: AnswerRow<'_>) -> String {
    let [subject, state, severity, copies, detail] =
        ["subject", "state", "severity", "copies", "detail"].map(|column| problem.text(column));
    let waits = ["open", "closed", "stalled", "read-only", "asleep", "following"].contains(&state)
        && severity != "note"
        && !is_of_backups(detail);
    match subject {
        "database" if waits => format!("{copies} copies work; it waits for {detail}"),
        "geo" if !copies.is_empty() => format!("{copies} copies in the following region; {detail}"),
        _ => detail.to_owned(),
    }
}

fn is_of_backups(detail: &str) -> bool {
    detail.ends_with("SHOW BACKUPS")
}

/// `None` where there is nothing to do.
pub fn next_step(problem: AnswerRow<'_>) -> Option<&'static str> {
    let [subject, state, severity, detail] =
        ["subject", "state", "severity", "detail"].map(|column| problem.text(column));
    Some(match (subject, state) {
        ("cluster", "no majority") => {
            "Until the missing nodes are back, nothing fails over and nothing can be changed."
        }
        ("node", "drained" | "draining") => "Undrain it when its maintenance is over.",
        _ if severity == "note" || severity == "ok" => return None,
        ("node", "down" | "suspect" | "unreachable") => {
            "Start its daemon, or check its network with quorate doctor. If the machine is lost for good, run quorate remove."
        }
        ("node", "short of disk") => "Free some space, or drain the node.",
        ("node", "busy") => "Look under Tenants for who is throttled. Rebalance, or add a node.",
        ("node", "paused") => "Run RESUME in that node's database pgbouncer.",
        ("node", "audit failing") => "Check that node's data disk, and its network with quorate doctor.",
        ("geo", _) => "Check the link and the other region; SHOW GEO tells more.",
        ("database", "closed") if detail.contains("suspended") => {
            "Bring its primary back, or let a secondary take over."
        }
        ("database", "closed") => {
            "A failover takes a moment. If it lasts, bring its nodes back; its page tells what is missing."
        }
        ("database", "stalled" | "read-only") => {
            "Its commits need a secondary. Bring one of its nodes back, or add a node."
        }
        ("database", "throttled") => "Its tenant's page names the limit.",
        ("database", "lagging") => "Check that node's disk, or lower the database's log_rate.",
        ("database", "damaged" | "rebuilding") => {
            "Check that node's disk. A damaged replica is replaced by itself while a sound one exists."
        }
        ("database", "import") => "Repair what its log names, or give the import's command --abort.",
        ("database", "roles") => {
            "End the transaction that holds a role; see pg_prepared_xacts and pg_stat_activity."
        }
        ("database", "slots") => {
            "Drop a slot that is lost or unused. Start the consumer of one that is behind."
        }
        ("database", "wraparound") => "Vacuum it now: its writes stop when the ids run out.",
        ("database", _) if is_of_backups(detail) => {
            "Repair its archive: a restore would lack commits. Its page has the cause."
        }
        ("database", "following") => "Bring its nodes back: a failover to this region needs these copies.",
        ("database", _) if severity == "degraded" => {
            "It still commits. Missing replicas return with their nodes, or are rebuilt on a free one."
        }
        ("database", _) => "Its clients cannot wake it until this is resolved.",
        _ => return None,
    })
}
