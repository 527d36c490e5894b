//! `EXPLAIN FAILOVER`: runs the election on current reports instead of fence replies, and explains the
//! result.

mod outlook;
mod summary;

pub use outlook::QuorumOutlook;

use super::election::{ElectionInput, ElectionResult, choose_primary, choose_without};
use super::eviction;
use super::order::Fenced;
use super::timers::Timers;
use quorate_model::{
    Database, InstanceRole, NodeId, NodeVerdicts, PartitionMap, Phase, Position, ReplicaId, ReplicaReport,
    RunState, SettingOwner,
};
use std::collections::{BTreeMap, BTreeSet};

/// Covering sets are not enumerated for more members than this.
const MAX_ENUMERATED: usize = 12;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// What would happen, or why nothing does: in whole sentences.
    pub summary: Vec<String>,
    pub rows: Vec<FailoverRow>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailoverRow {
    pub replica: ReplicaId,
    pub node: NodeId,
    pub role: &'static str,
    pub state: &'static str,
    pub position: Option<Position>,
    /// The configurations that contain it: "current", "previous" or both.
    pub counts_in: Vec<&'static str>,
    /// The smallest fence sets with this replica in them that cover every configuration in force.
    pub would_cover: Vec<BTreeSet<ReplicaId>>,
    /// Whether it is the primary, or would be elected if the primary were lost now.
    pub could_lead: bool,
    pub why: String,
}

/// The input of [`explain`].
pub struct FailoverQuery<'a> {
    pub map: &'a PartitionMap,
    pub database: &'a Database,
    /// Fresh reports from the reachable nodes.
    pub reports: &'a BTreeMap<ReplicaId, ReplicaReport>,
}

/// What the replicas on sound nodes could do without the primary.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SuccessorFitness {
    Fit,
    LaggingOrDamaged,
    TooFew,
}

impl FailoverQuery<'_> {
    /// The position that a replica would return to a fence. A divergent replica returns one too, while the report of
    /// a hung one only has its last known position.
    fn reported_position(&self, replica: ReplicaId) -> Option<Position> {
        let answers = |r: &&ReplicaReport| r.run.is_responsive() || r.run == RunState::Divergent;
        self.reports.get(&replica).filter(answers)?.position
    }

    /// The same, if it would count in an election.
    fn position(&self, replica: ReplicaId) -> Option<Position> {
        self.reported_position(replica).filter(|_| !self.database.is_barred(replica))
    }

    /// The replicas that would reply if the primary were lost now.
    fn answering(&self) -> BTreeMap<ReplicaId, Position> {
        let primary = self.healthy_primary();
        let others = self.database.copies().filter(|r| Some(*r) != primary);
        others.filter_map(|r| Some((r, self.position(r)?))).collect()
    }

    /// The answering replicas that count towards a cover.
    fn fenced(&self) -> BTreeSet<ReplicaId> {
        let is_restored = |r: &ReplicaId| {
            self.reports.get(r).is_some_and(|x| x.run.reason() == Some(Fenced::MAY_BE_RESTORED))
        };
        self.answering().into_keys().filter(|r| !is_restored(r)).collect()
    }

    /// The winner of an election with these positions, or `None` if they do not cover.
    fn elected(
        &self,
        answering: &BTreeMap<ReplicaId, Position>,
        verdicts: &NodeVerdicts,
        timers: &Timers,
    ) -> Option<(ReplicaId, SuccessorFitness)> {
        let report_of = |replica: &ReplicaId| self.reports.get(replica);
        let fences = answering
            .iter()
            .filter_map(|(replica, position)| {
                let role = report_of(replica)?.role;
                let note = report_of(replica)?.run.reason().unwrap_or_default().to_owned();
                let fenced = Fenced { position: Some(*position), role, lease_left_ms: 0, note };
                Some((*replica, fenced))
            })
            .collect();
        let is_divergent = |r: &&ReplicaId| report_of(r).is_some_and(|r| r.run == RunState::Divergent);
        let ballot = ElectionInput {
            database: self.database,
            fences: &fences,
            awaited: &BTreeSet::new(),
            divergent: &answering.keys().filter(is_divergent).copied().collect(),
            preferred: self.unimpaired(verdicts),
        };
        let left_out = eviction::left_out(self.map, verdicts, self.database);
        let can_lead = |replica: ReplicaId| {
            let lag_ms = report_of(&replica).map_or(0, |report| report.details.replay_lag_ms);
            eviction::is_fit_to_lead(lag_ms, self.map.is_damaged(self.database, replica), timers)
        };
        let fitness = match choose_without(&ballot, &left_out) {
            Some(elected) if elected.members().any(can_lead) => {
                return Some((elected.primary, SuccessorFitness::Fit));
            }
            Some(_) => SuccessorFitness::LaggingOrDamaged,
            None => SuccessorFitness::TooFew,
        };
        match choose_primary(&ballot) {
            ElectionResult::Elected(configuration) => Some((configuration.primary, fitness)),
            ElectionResult::Wait | ElectionResult::Uncovered { .. } => None,
        }
    }

    fn impairment(&self, replica: ReplicaId) -> Option<&str> {
        match &self.reports.get(&replica)?.run {
            RunState::Impaired(why) => Some(why),
            _ => None,
        }
    }

    fn is_on_faulty_node(&self, replica: ReplicaId, verdicts: &NodeVerdicts) -> bool {
        self.database.node_of(replica).and_then(|node| verdicts.fault(node)).is_some()
    }

    /// As in an election: if a voter is impaired or on a faulty node, a healthy one wins a tie.
    fn unimpaired(&self, verdicts: &NodeVerdicts) -> Option<ReplicaId> {
        let voters = &self.database.current.voters;
        voters.iter().find(|r| self.impairment(**r).is_some() || self.is_on_faulty_node(**r, verdicts))?;
        let mut sound = voters.iter().copied().filter(|r| !self.is_on_faulty_node(*r, verdicts));
        sound.find(|r| self.reports.get(r).is_some_and(ReplicaReport::is_healthy))
    }

    /// What is wrong with a primary that answers, and what follows from that.
    fn describe_trouble(&self, verdicts: &NodeVerdicts, fitness: SuccessorFitness) -> Option<String> {
        let primary =
            self.healthy_primary().filter(|_| matches!(self.database.phase, Phase::Stable | Phase::Joint))?;
        let is_faulty = self.is_on_faulty_node(primary, verdicts);
        if !is_faulty && !self.reports.get(&primary)?.details.is_stalled {
            return None;
        }
        let trouble = if is_faulty { "Its node is faulty." } else { "It makes no progress." };
        let outcome = if self.map.is_failover_suspended(SettingOwner::Database(self.database)) {
            "It stays the primary, because failover is suspended."
        } else if !is_faulty && verdicts.is_overloaded {
            "It stays the primary, because most nodes are slow."
        } else {
            match fitness {
                SuccessorFitness::Fit => "A secondary is about to take over.",
                SuccessorFitness::LaggingOrDamaged => {
                    "It stays the primary, because the other replicas lag or are damaged."
                }
                SuccessorFitness::TooFew => {
                    "It stays the primary, because the other replicas could not commit without it."
                }
            }
        };
        Some(format!("{trouble} {outcome}"))
    }

    fn name(&self, replica: ReplicaId) -> String {
        let node = self.database.node_of(replica).and_then(|n| self.map.nodes.get(&n));
        format!("{replica} on {}", node.map_or("?", |n| n.name.as_str()))
    }

    fn alternatives(&self, replicas: impl IntoIterator<Item = ReplicaId>) -> String {
        let names: Vec<String> = replicas.into_iter().map(|r| self.name(r)).collect();
        names.join(" or ")
    }

    /// The primary, if it responds and is not in recovery.
    fn healthy_primary(&self) -> Option<ReplicaId> {
        let primary = self.database.primary()?;
        let report = self.reports.get(&primary)?;
        (report.run.is_responsive() && report.role == InstanceRole::Primary).then_some(primary)
    }
}

/// Like [`explain_with_verdicts`], for a cluster without faulty nodes.
pub fn explain(question: &FailoverQuery<'_>) -> Explanation {
    explain_with_verdicts(question, &NodeVerdicts::new(), &Timers::default())
}

pub fn explain_with_verdicts(
    question: &FailoverQuery<'_>,
    verdicts: &NodeVerdicts,
    timers: &Timers,
) -> Explanation {
    let database = question.database;
    if database.is_asleep() {
        let (name, primary) = (question.map.full_name(database), question.name(database.current.primary));
        let summary = vec![
            format!("The database {name} is asleep, so none of its replicas runs."),
            format!(
                "Its next client wakes it, with {primary} as the primary if that answers. SHOW STATUS lists missing replicas."
            ),
        ];
        return Explanation { summary, rows: Vec::new() };
    }
    let primary = question.healthy_primary();
    let answering = question.answering();
    let fenced = question.fenced();
    let covers = database.is_covered_by(&fenced);
    let elected = question.elected(&answering, verdicts, timers);
    let best = elected.map(|(replica, _)| (replica, answering[&replica]));
    let fitness = elected.map_or(SuccessorFitness::TooFew, |(_, fitness)| fitness);
    let trouble = question.describe_trouble(verdicts, fitness);
    let left_out = eviction::left_out(question.map, verdicts, database);
    let covers_of = minimal_covers(database);
    // A failover is about the primary's loss, so its answer is not among those to wait for.
    let mut missing = database.missing_for_cover(&fenced);
    missing.retain(|replica| Some(*replica) != primary);
    let rows = database
        .replicas
        .iter()
        .map(|(id, replica)| {
            let is_left_out =
                fitness == SuccessorFitness::Fit && left_out.contains(id) && answering.contains_key(id);
            let why = match &trouble {
                Some(trouble) if primary == Some(*id) => Ok(format!("It is the current primary. {trouble}")),
                _ if is_left_out => {
                    Err("It is left out, because it has stalled or its node is faulty.".to_owned())
                }
                _ => why(question, *id, primary, covers, best, &missing),
            };
            let mismatch = question.map.collation_mismatch(database, replica.node);
            let mismatch = mismatch.map(|mismatch| format!(" The {mismatch}.")).unwrap_or_default();
            FailoverRow {
                replica: *id,
                node: replica.node,
                role: role(database, *id),
                state: state(question, *id),
                position: question.reports.get(id).and_then(|r| r.position),
                counts_in: counts_in(database, *id),
                would_cover: covers_of.iter().filter(|set| set.contains(id)).cloned().collect(),
                could_lead: why.is_ok(),
                why: why.unwrap_or_else(|reason| reason) + &mismatch,
            }
        })
        .collect();
    Explanation {
        summary: summary::summarise(question, primary, covers, best.map(|(r, _)| r), &missing, trouble),
        rows,
    }
}

fn role(database: &Database, replica: ReplicaId) -> &'static str {
    if database.primary() == Some(replica) {
        "primary"
    } else if database.members().contains(&replica) {
        "secondary"
    } else {
        "learner"
    }
}

fn state(question: &FailoverQuery<'_>, replica: ReplicaId) -> &'static str {
    if question.database.is_quarantined(replica) {
        return "quarantined";
    }
    question.reports.get(&replica).map_or("unreachable", |r| r.run.name())
}

fn counts_in(database: &Database, replica: ReplicaId) -> Vec<&'static str> {
    let mut all = Vec::new();
    if database.current.contains(replica) {
        all.push("current");
    }
    if database.previous.iter().any(|c| c.contains(replica)) {
        all.push("previous");
    }
    all
}

/// The covering fence sets that have no covering proper subset.
fn minimal_covers(database: &Database) -> Vec<BTreeSet<ReplicaId>> {
    let members: Vec<ReplicaId> = database.members().into_iter().collect();
    if members.len() > MAX_ENUMERATED {
        return Vec::new();
    }
    let set = |bits: u32| -> BTreeSet<ReplicaId> {
        members.iter().enumerate().filter(|(i, _)| bits >> i & 1 == 1).map(|(_, r)| *r).collect()
    };
    let mut covering: Vec<u32> =
        (1..1u32 << members.len()).filter(|bits| database.is_covered_by(&set(*bits))).collect();
    covering.sort_by_key(|bits| (bits.count_ones(), *bits));
    let mut minimal: Vec<u32> = Vec::new();
    for bits in covering {
        if !minimal.iter().any(|m| m & bits == *m) {
            minimal.push(bits);
        }
    }
    minimal.into_iter().map(set).collect()
}

/// Why this replica could lead (`Ok`), or could not.
fn why(
    question: &FailoverQuery<'_>,
    replica: ReplicaId,
    primary: Option<ReplicaId>,
    covers: bool,
    best: Option<(ReplicaId, Position)>,
    missing: &[ReplicaId],
) -> Result<String, String> {
    let database = question.database;
    if database.is_quarantined(replica) {
        return Err("A forced recovery has given it up, so it never counts again.".to_owned());
    }
    if primary == Some(replica) {
        return Ok("It is the current primary.".to_owned());
    }
    let Some(report) = question.reports.get(&replica) else {
        return Err("Its node does not answer.".to_owned());
    };
    match &report.run {
        RunState::Running | RunState::Impaired(_) | RunState::Divergent => {}
        RunState::Stopped(reason) | RunState::Failed(reason) => {
            return Err(format!("Its state is {}: {}.", report.run.name(), reason.trim_end_matches('.')));
        }
        run => return Err(format!("It is {}.", run.name())),
    }
    if !database.members().contains(&replica) {
        return Err("It is still a learner, so it may lack acknowledged commits.".to_owned());
    }
    if database.is_barred(replica) {
        return Err("It has discarded WAL, and does not count until it has caught up again.".to_owned());
    }
    let Some(position) = question.position(replica) else {
        return Err("It does not report where its WAL ends.".to_owned());
    };
    if !covers && missing.is_empty() {
        return Err("It may lack an acknowledged commit that only the primary has.".to_owned());
    }
    if !covers {
        return Err(format!(
            "It may lack an acknowledged commit. A failover also needs an answer from {}.",
            question.alternatives(missing.iter().copied())
        ));
    }
    if report.run == RunState::Divergent && best.is_none_or(|(best, _)| best != replica) {
        return Err("Its WAL has diverged from the primary's, and another replica has more.".to_owned());
    }
    match best {
        Some((other, far)) if other != replica && far.epoch > position.epoch => Err(format!(
            "Its WAL ends in epoch {}, and that of {other} in epoch {}.",
            position.epoch, far.epoch
        )),
        Some((other, far)) if other != replica && far.lsn > position.lsn => {
            Err(format!("It is {} bytes behind {other}.", far.lsn.since(position.lsn)))
        }
        Some((other, _)) if other != replica => {
            Err(format!("It has as much WAL as {other}, which wins a tie."))
        }
        _ => Ok("Enough replicas answer, and none of them has more WAL.".to_owned()),
    }
}
