//! Evaluates what the nodes have found out about their machines and the ways between them. Pure.

use crate::inspection::{Examination, Vitals};
use crate::problems::{Problem, ProblemSubject};
use crate::survey::of_missing_backups;
use quorate_governor::exchange::ThrottleReport;
use quorate_model::disk::Size;
use quorate_model::{Command, NodeId, PartitionMap};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// Clocks decide only when a lost copy is replaced, and when tokens and certificates end.
const MAX_CLOCK_OFFSET_MS: u64 = 2_000;
const MAX_FLUSH_MS: u64 = 50;
/// Docker's default of 64 MB is too little for one parallel hash join.
const MIN_SHARED_MEMORY: u64 = 256 << 20;
/// The node fact with a digest of its cluster key.
pub const KEY_FACT: &str = "cluster_key";
/// Begins a setting of the cluster whose value is the statement of a rotation that has not ended.
pub const ROTATION_PREFIX: &str = "rotation.";
pub const PASSWORD_FACT: &str = "admin_password";
pub const BACKUPS_HINT: &str = "ALTER CLUSTER SET archive = '…' sets them up.";
/// Findings of one check that are told.
pub(crate) const MAX_FINDINGS: usize = 20;

/// Has the doctor warn that `statement` has not ended, also after its job is cancelled. An empty one ends the warning.
pub fn rotation_mark(secret: &str, statement: &str) -> Command {
    Command::SetClusterSettings([(format!("{ROTATION_PREFIX}{secret}"), statement.to_owned())].into())
}

#[derive(Debug, PartialEq, Eq)]
pub struct CheckResult {
    pub check: &'static str,
    /// ok, warning or failed.
    pub result: &'static str,
    pub detail: String,
    pub hint: Option<&'static str>,
}

#[derive(Default)]
pub struct NodeFindings {
    /// This node's clock from before the question for the vitals until after the answer.
    pub vitals: BTreeMap<NodeId, (RangeInclusive<u64>, Vitals)>,
    pub examinations: BTreeMap<NodeId, Examination>,
    /// Whose datagrams each has received.
    pub arrivals: BTreeMap<NodeId, BTreeSet<NodeId>>,
    pub throttles: BTreeMap<NodeId, ThrottleReport>,
    /// Why no majority confirms the map, if none does. Only the deprecated `evaluate` reads this and `unwell`.
    pub map_fault: Option<String>,
    /// The degraded and critical databases, each with its state and detail.
    pub unwell: Vec<String>,
}

struct Check {
    name: &'static str,
    result: &'static str,
    hint: &'static str,
}

impl Check {
    fn evaluate(self, fine: String, mut faults: Vec<String>) -> Vec<CheckResult> {
        let Check { name: check, result, hint } = self;
        if faults.is_empty() {
            return vec![CheckResult { check, result: "ok", detail: fine, hint: None }];
        }
        if faults.len() > MAX_FINDINGS {
            let more = faults.split_off(MAX_FINDINGS).len();
            faults.push(format!("and {more} more"));
        }
        faults.into_iter().map(|detail| CheckResult { check, result, detail, hint: Some(hint) }).collect()
    }
}

fn failed(name: &'static str, hint: &'static str) -> Check {
    Check { name, result: "failed", hint }
}

fn warning(name: &'static str, hint: &'static str) -> Check {
    Check { name, result: "warning", hint }
}

#[deprecated(note = "use `evaluate_nodes`; the map, databases and backups have `Problem`s")]
pub fn evaluate(map: &PartitionMap, found: &NodeFindings) -> Vec<CheckResult> {
    let majority = failed("map", "quorate status names the next step.")
        .evaluate("a majority confirms it".to_owned(), found.map_fault.iter().cloned().collect());
    let databases = failed("databases", "quorate status follows them.")
        .evaluate("no known fault".to_owned(), found.unwell.clone());
    let backups = warning("backups", BACKUPS_HINT)
        .evaluate("every database has an archive".to_owned(), lack_of_backups(map).into_iter().collect());
    [evaluate_nodes(map, found), majority, databases, backups].into_iter().flatten().collect()
}

pub fn evaluate_nodes(map: &PartitionMap, found: &NodeFindings) -> Vec<CheckResult> {
    let members = || map.nodes.values().filter(|node| !map.roster.removed.contains(&node.id));
    let silent = members().filter(|node| !found.examinations.contains_key(&node.id));
    let nodes = failed("nodes", "Start it. The other checks leave it out.").evaluate(
        format!("all {} answer", members().count()),
        silent.map(|node| format!("{} does not answer", node.name)).collect(),
    );
    let warnings = map.nodes.values().flat_map(|node| {
        crate::isolation::warnings(map, node.id).into_iter().map(|text| format!("{}: {text}", node.name))
    });
    let access = warning("access", "See the manual's page on access.")
        .evaluate("no known fault".to_owned(), warnings.collect());
    let key = alike(map, failed("key", "Run ROTATE CLUSTER KEY, which gives all nodes the same."), &|node| {
        Some(format!("cluster key {}", map.node_facts.get(&node)?.get(KEY_FACT)?))
    });
    let password = alike(
        map,
        warning("password", "ALTER OPERATOR admin PASSWORD '…' gives all nodes the same."),
        // The digest depends on the cluster key too.
        &|node| {
            Some(format!(
                "admin password {}",
                map.node_facts
                    .get(&node)?
                    .get(PASSWORD_FACT)
                    .filter(|_| key.len() == 1 && key[0].hint.is_none())?
            ))
        },
    );
    let unfinished = map.cluster_settings.iter().filter(|(name, _)| name.starts_with(ROTATION_PREFIX));
    // The region key goes with the last region.
    let unfinished = unfinished.filter(|(name, _)| !name.ends_with(".region") || map.regions.key.is_some());
    let mut rotation = warning("rotation", "Begin it again, or the former secret is still accepted.")
        .evaluate(
            String::new(),
            unfinished.map(|(_, statement)| format!("{statement} has begun and not ended")).collect(),
        );
    rotation.retain(|found| found.hint.is_some());
    [
        nodes,
        ports(map, found),
        clocks(map, found),
        machines(map, found),
        versions(map, found),
        access,
        key,
        password,
        rotation,
    ]
    .into_iter()
    .flatten()
    .collect()
}

pub fn lack_of_backups(map: &PartitionMap) -> Option<String> {
    Some(Problem::new(ProblemSubject::Cluster(String::new()), of_missing_backups(map)?).message())
}

fn ports(map: &PartitionMap, found: &NodeFindings) -> Vec<CheckResult> {
    let (mut tcp, mut udp, mut ways) = (Vec::new(), Vec::new(), 0);
    for (from, examination) in &found.examinations {
        for (to, answers) in examination.reached.iter().filter(|(to, _)| found.examinations.contains_key(to))
        {
            let way = || format!("{} does not reach {}", map.name_of(*from), map.name_of(*to));
            tcp.extend((!answers).then(way));
            udp.extend(found.arrivals.get(to).is_some_and(|heard| !heard.contains(from)).then(way));
            ways += 1;
        }
    }
    let hint = "Open the peer port between all nodes, in both directions, for TCP and for UDP.";
    let evaluate = |name, faults| failed(name, hint).evaluate(format!("all {ways} ways pass"), faults);
    evaluate("tcp", tcp).into_iter().chain(evaluate("udp", udp)).collect()
}

fn clocks(map: &PartitionMap, found: &NodeFindings) -> Vec<CheckResult> {
    let off = found.vitals.iter().filter_map(|(node, (asked, vitals))| {
        let (behind, ahead) =
            (asked.start().saturating_sub(vitals.unix_ms), vitals.unix_ms.saturating_sub(*asked.end()));
        let (ms, how) = if ahead > 0 { (ahead, "ahead of") } else { (behind, "behind") };
        (ms > MAX_CLOCK_OFFSET_MS)
            .then(|| format!("{} is {} s {how} the node that was asked", map.name_of(*node), ms / 1_000))
    });
    warning("clocks", "Run NTP on all nodes.")
        .evaluate(format!("within {} s", MAX_CLOCK_OFFSET_MS / 1_000), off.collect())
}

fn machines(map: &PartitionMap, found: &NodeFindings) -> Vec<CheckResult> {
    let slow = found.examinations.iter().filter_map(|(node, examination)| match examination.flush_ms {
        None => Some(format!("{}: flushes fail or hang", map.name_of(*node))),
        Some(ms) => (ms > MAX_FLUSH_MS).then(|| format!("{}: {ms} ms", map.name_of(*node))),
    });
    let slowest =
        found.examinations.values().filter_map(|examination| examination.flush_ms).max().unwrap_or(0);
    let flush =
        warning("flush", "Every commit waits for two flushes. Look at that disk and at who else uses it.")
            .evaluate(format!("at most {slowest} ms"), slow.collect());

    let free = Vec::from_iter(
        found.vitals.iter().map(|(node, (_, vitals))| (*node, vitals.shared_memory.map_or(0, |room| room.0))),
    );
    let small = free.iter().filter(|(_, free)| *free < MIN_SHARED_MEMORY);
    let least = Size(free.iter().map(|(_, free)| *free).min().unwrap_or(0));
    let shared = warning("/dev/shm", "Parallel queries need it. Enlarge it; in Compose with shm_size.")
        .evaluate(
            format!("at least {least} free"),
            small.map(|(node, free)| format!("{}: {} free", map.name_of(*node), Size(*free))).collect(),
        );

    let without = found.throttles.iter().filter(|(_, report)| !report.has_cpu_groups());
    let groups = warning(
        "cgroups",
        "cpu and cpu_max of objectives have no effect there. The package's unit delegates them.",
    )
    .evaluate(
        "processors can be shared".to_owned(),
        without.map(|(node, report)| format!("{}: {}", map.name_of(*node), report.shares)).collect(),
    );
    [flush, shared, groups].into_iter().flatten().collect()
}

/// Has a finding for each value, if the nodes differ.
fn alike(map: &PartitionMap, check: Check, of: &dyn Fn(NodeId) -> Option<String>) -> Vec<CheckResult> {
    let mut nodes = BTreeMap::<String, Vec<String>>::new();
    for node in map.nodes.values() {
        of(node.id).into_iter().for_each(|version| nodes.entry(version).or_default().push(node.name.clone()));
    }
    let some = |names: &[String]| {
        names[..names.len().min(5)].join(", ") + if names.len() > 5 { ", …" } else { "" }
    };
    let differing = nodes
        .iter()
        .filter(|_| nodes.len() > 1)
        .map(|(version, names)| format!("{version} on {}", some(names)));
    check.evaluate(nodes.keys().next().cloned().unwrap_or_default(), differing.collect())
}

fn versions(map: &PartitionMap, found: &NodeFindings) -> Vec<CheckResult> {
    let collations = |node| {
        let of_majors =
            map.installed_majors(node)?.into_iter().filter_map(|major| map.node_collations(node, major));
        Some(Vec::from_iter(BTreeSet::from_iter(of_majors)).join("; "))
    };
    [
        alike(map, warning("quorate", "Finish the upgrade."), &|node| {
            Some(map.nodes.get(&node)?.version.clone())
        }),
        alike(
            map,
            warning(
                "postgres",
                "Install the same everywhere; quorate upgrade --postgres restarts the nodes.",
            ),
            &|node| Some(found.examinations.get(&node)?.postgres.clone()),
        ),
        alike(
            map,
            warning("collations", "Indexes of text may be wrong after a failover. See SHOW DATABASES."),
            &collations,
        ),
    ]
    .into_iter()
    .flatten()
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::{Command, NodeRecord};

    #[test]
    fn each_fault_is_named_and_a_silent_node_is_blamed_once() {
        let (mut map, mut found, ids) =
            (PartitionMap::default(), NodeFindings::default(), [1, 2, 3].map(NodeId));
        for id in ids {
            assert!(
                map.apply(Command::RegisterNode(NodeRecord {
                    version: "0.7.0".to_owned(),
                    ..NodeRecord::sample(id)
                }))
                .is_ok()
            );
            let reached = ids.into_iter().filter(|other| *other != id).map(|other| (other, true)).collect();
            found
                .examinations
                .insert(id, Examination { flush_ms: Some(1), reached, postgres: "15.1".to_owned() });
            found.arrivals.insert(id, ids.into());
            let vitals =
                Vitals { unix_ms: 9_000, shared_memory: Some((1 << 30, 1 << 30)), ..Vitals::default() };
            found.vitals.insert(id, (5_000..=9_500, vitals));
        }
        let faults = |found: &NodeFindings| {
            let faulty = evaluate_nodes(&map, found).into_iter().filter(|row| row.result != "ok");
            Vec::from_iter(faulty.map(|row| format!("{}: {}", row.check, row.detail)))
        };
        assert_eq!(faults(&found), [""; 0]);

        let [n1, n2, n3] = ids;
        found.examinations.remove(&n3);
        let reached = [(n2, false), (n3, false)].into();
        found
            .examinations
            .insert(n1, Examination { flush_ms: Some(80), reached, postgres: "15.2".to_owned() });
        found.arrivals.insert(n1, BTreeSet::new());
        found.vitals.insert(
            n2,
            (
                5_000..=5_100,
                Vitals { unix_ms: 9_000, shared_memory: Some((64_000_000, 0)), ..Vitals::default() },
            ),
        );
        let expected = [
            "nodes: n3 does not answer",
            "tcp: n1 does not reach n2",
            "udp: n2 does not reach n1",
            "clocks: n2 is 3 s ahead of the node that was asked",
            "flush: n1: 80 ms",
            "/dev/shm: n2: 64 MB free",
            "postgres: 15.1 on n2",
            "postgres: 15.2 on n1",
        ];
        assert_eq!(faults(&found), expected);
    }
}
