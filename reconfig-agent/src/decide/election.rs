//! Chooses the primary and its voters from the replies to a fence. See docs/internals/safety.md.
//!
//! * Only replies with a position count towards the cover: a promise alone does not show what the WAL holds.
//! * The most advanced member wins, epoch first (safety:epoch-before-lsn). Ties go to the incumbent, then to
//!   the preferred replica.
//! * An incumbent that is still a primary is re-elected without promotion.
//! * Only replicas that replied become voters. If there are none, the former voters stay as placeholders, and
//!   the gate stays closed until one of them or a learner acknowledges the barrier
//!   (safety:valid-configuration).

use super::order::Fenced;
use crate::controls;
use quorate_model::{Configuration, Database, InstanceRole, Position, ReplicaId, position};
use std::collections::{BTreeMap, BTreeSet};

/// The current state of an election.
pub struct ElectionInput<'a> {
    pub database: &'a Database,
    pub fences: &'a BTreeMap<ReplicaId, Fenced>,
    /// Replicas whose position is still worth waiting for.
    pub awaited: &'a BTreeSet<ReplicaId>,
    /// Replicas that report being divergent or failed. Their positions count towards the cover and may win,
    /// but they cannot follow and so never vote. The history that they diverge from may not be in the map
    /// yet.
    pub divergent: &'a BTreeSet<ReplicaId>,
    /// A replica to prefer among the most advanced (the target of a switchover).
    pub preferred: Option<ReplicaId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ElectionResult {
    /// The fence set covers, but more replies are worth a short wait.
    Wait,
    Elected(Configuration),
    /// It does not cover: the position of any of these could complete it.
    Uncovered {
        missing: Vec<ReplicaId>,
    },
}

pub fn choose_primary(ballot: &ElectionInput<'_>) -> ElectionResult {
    let database = ballot.database;
    // An incomplete replica may lack commits that it acknowledged, so its reply is ignored
    // (safety:rewound-past-floor).
    let positions: BTreeMap<ReplicaId, Position> = ballot
        .fences
        .iter()
        .filter(|(r, _)| !database.is_barred(**r))
        .filter_map(|(r, f)| Some((*r, f.position?)))
        .collect();
    // A restored replica proves nothing about what it acknowledged. A lone one was chosen by an operator.
    let covers =
        |r: &ReplicaId| ballot.fences[r].note != Fenced::MAY_BE_RESTORED || database.current.is_lone();
    let fenced: BTreeSet<ReplicaId> = positions.keys().copied().filter(covers).collect();
    if !database.is_covered_by(&fenced) && !controls::is_off("fence") {
        return ElectionResult::Uncovered { missing: database.missing_for_cover(&fenced) };
    }
    if !ballot.awaited.is_empty() {
        return ElectionResult::Wait;
    }
    let members = database.members();
    let incumbent = database.current.primary;
    let winner = positions
        .iter()
        .filter(|(r, _)| members.contains(r))
        .max_by_key(|(r, p)| {
            (p.rank(), **r == incumbent, Some(**r) == ballot.preferred, std::cmp::Reverse(**r))
        })
        .map(|(r, _)| *r);
    let winner = match (winner, ballot.preferred) {
        // The preferred replica wins a tie, even against the incumbent if that is no longer a primary.
        (Some(w), Some(preferred))
            if members.contains(&preferred)
                && positions.get(&preferred).is_some_and(|p| p.rank() == positions[&w].rank())
                && !is_primary(ballot.fences, w) =>
        {
            preferred
        }
        (Some(w), _) => w,
        (None, _) => return ElectionResult::Uncovered { missing: members.into_iter().collect() },
    };
    ElectionResult::Elected(configuration(ballot, &positions, winner))
}

/// The election as it would be if the replies of `left_out` had not arrived yet, so the others must cover by
/// themselves (safety:fence-covers-all). `None` if they do not.
pub(super) fn choose_among_others(
    ballot: &ElectionInput<'_>,
    left_out: &BTreeSet<ReplicaId>,
) -> Option<Configuration> {
    let mut fences = ballot.fences.clone();
    fences.retain(|replica, _| !left_out.contains(replica));
    let awaited = BTreeSet::new();
    let others = ElectionInput { fences: &fences, awaited: &awaited, ..*ballot };
    let ElectionResult::Elected(elected) = choose_primary(&others) else { return None };
    Some(elected)
}

/// The result of [`choose_among_others`], unless its winner would have only placeholders.
pub(super) fn choose_without(
    ballot: &ElectionInput<'_>,
    left_out: &BTreeSet<ReplicaId>,
) -> Option<Configuration> {
    let elected = choose_among_others(ballot, left_out)?;
    let best = ballot.fences.get(&elected.primary)?.position?;
    let can_commit = elected.voters.difference(left_out).any(|voter| can_vote(ballot, *voter, &best));
    can_commit.then_some(elected)
}

/// Whether a replica has replied as a standby that holds a prefix of the winner's WAL.
fn can_vote(ballot: &ElectionInput<'_>, replica: ReplicaId, best: &Position) -> bool {
    let database = ballot.database;
    let standby = ballot.fences.get(&replica).filter(|fenced| fenced.role == InstanceRole::Standby);
    let position = standby.and_then(|fenced| fenced.position);
    database.replicas.contains_key(&replica)
        && !database.is_barred(replica)
        && !ballot.divergent.contains(&replica)
        && position.is_some_and(|position| follows(database, &position, best))
}

fn is_primary(fences: &BTreeMap<ReplicaId, Fenced>, replica: ReplicaId) -> bool {
    fences.get(&replica).is_some_and(|f| f.role == InstanceRole::Primary)
}

/// The configuration under `winner`. Its voters are standbys that replied and hold a prefix of the winner's
/// WAL.
fn configuration(
    ballot: &ElectionInput<'_>,
    positions: &BTreeMap<ReplicaId, Position>,
    winner: ReplicaId,
) -> Configuration {
    let database = ballot.database;
    let best = positions[&winner];
    let fit = |r: &ReplicaId| *r != winner && can_vote(ballot, *r, &best);
    let members = database.members();
    let mut voters: BTreeSet<ReplicaId> =
        positions.keys().filter(|r| members.contains(r)).copied().filter(fit).collect();
    let wanted = database.wanted_voters();
    if voters.is_empty() {
        voters = positions.keys().copied().filter(fit).take(1).collect();
    }
    while voters.len() > wanted {
        voters.pop_last();
    }
    if voters.is_empty() {
        voters = placeholders(ballot, positions, winner, wanted);
    }
    let k = if database.current.is_single() { 0 } else { database.current.k.min(voters.len() as u32).max(1) };
    Configuration { primary: winner, voters, k }
}

/// The voters to name when no replica can vote: members that may return and follow. If all are divergent,
/// only the most advanced is kept, so that the others can be dropped to free a node.
fn placeholders(
    ballot: &ElectionInput<'_>,
    positions: &BTreeMap<ReplicaId, Position>,
    winner: ReplicaId,
    wanted: usize,
) -> BTreeSet<ReplicaId> {
    let database = ballot.database;
    let others = || {
        let members = database.members().into_iter();
        members.filter(|r| *r != winner && database.replicas.contains_key(r))
    };
    let may_follow: BTreeSet<ReplicaId> =
        others().filter(|r| !ballot.divergent.contains(r) && !database.is_barred(*r)).take(wanted).collect();
    if !may_follow.is_empty() {
        return may_follow;
    }
    let most_advanced = others().max_by_key(|r| (positions.get(r).map(Position::rank), *r));
    // A dropped voter keeps its place until its successor is built.
    most_advanced
        .or_else(|| database.current.voters.iter().copied().find(|r| *r != winner))
        .into_iter()
        .collect()
}

/// Whether a WAL that ends at `position` is a prefix of the winner's, according to the recorded history.
fn follows(database: &Database, position: &Position, best: &Position) -> bool {
    if position.rank() > best.rank() {
        return false;
    }
    if position.epoch.term() == best.epoch.term() {
        return position.timeline == best.timeline;
    }
    position::relate(&database.lineage, position) == position::Relation::Prefix
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::*;

    fn position(epoch: u64, lsn: u64) -> Option<Position> {
        Some(Position { epoch: Epoch::new(0, epoch, 0), lsn: Lsn(lsn), timeline: Timeline(1) })
    }

    fn fenced(position: Option<Position>, role: InstanceRole) -> Fenced {
        Fenced { position, role, lease_left_ms: 0, note: String::new() }
    }

    fn database() -> Database {
        Database {
            id: DatabaseId(1),
            server: ServerId(1),
            name: "app".into(),
            version: 1,
            epoch: Epoch::new(0, 2, 0),
            phase: Phase::Electing { coordinator: NodeId(1) },
            current: Configuration::new(ReplicaId(1), [ReplicaId(2), ReplicaId(3)], 1),
            primary_since: Epoch::new(0, 1, 0),
            previous: vec![],
            replicas: (1..=4)
                .map(|i| (ReplicaId(i), Replica { node: NodeId(i), state: ReplicaState::Up }))
                .collect(),
            lineage: vec![HistoryEntry {
                epoch: Epoch::new(0, 1, 0),
                timeline: Timeline(1),
                start_lsn: Lsn(0),
                uuid: uuid::Uuid::nil(),
            }],
            operation: None,
            copies: 3,
            options: Default::default(),
        }
    }

    fn elect_among(
        database: &Database,
        fences: BTreeMap<ReplicaId, Fenced>,
        divergent: &[u64],
        preferred: Option<ReplicaId>,
    ) -> ElectionResult {
        let divergent = divergent.iter().copied().map(ReplicaId).collect();
        choose_primary(&ElectionInput {
            database,
            fences: &fences,
            awaited: &BTreeSet::new(),
            divergent: &divergent,
            preferred,
        })
    }

    /// It diverges from an unrecorded history, so by the record alone every election would make it a voter.
    #[test]
    fn a_divergent_copy_covers_and_a_learner_votes_in_its_place() {
        let mut d = database();
        d.current = Configuration::new(ReplicaId(1), [ReplicaId(2)], 1);
        let fences = [
            (ReplicaId(1), fenced(position(2, 20), Primary)),
            (ReplicaId(2), fenced(position(1, 10), Standby)),
            (ReplicaId(4), fenced(position(2, 20), Standby)),
        ];
        let ElectionResult::Elected(c) = elect_among(&d, fences.clone().into(), &[2], None) else { panic!() };
        assert_eq!(c, Configuration::new(ReplicaId(1), [ReplicaId(4)], 1));
        let ElectionResult::Elected(c) = elect_among(&d, fences.into(), &[], None) else { panic!() };
        assert_eq!(c, Configuration::new(ReplicaId(1), [ReplicaId(2)], 1), "the record alone does not know");
    }

    fn elect_with(
        database: &Database,
        fences: &[(u64, Fenced)],
        preferred: Option<ReplicaId>,
    ) -> ElectionResult {
        let fences = fences.iter().map(|(r, f)| (ReplicaId(*r), f.clone())).collect();
        elect_among(database, fences, &[], preferred)
    }

    use InstanceRole::{Primary, Standby};

    #[test]
    fn one_secondary_is_no_cover() {
        let out = elect_with(&database(), &[(2, fenced(position(1, 10), Standby))], None);
        assert_eq!(out, ElectionResult::Uncovered { missing: vec![ReplicaId(1), ReplicaId(3)] });
    }

    #[test]
    fn a_promise_without_a_position_is_no_cover() {
        let fences = [(2, fenced(position(1, 10), Standby)), (1, fenced(None, InstanceRole::Unknown))];
        assert!(matches!(elect_with(&database(), &fences, None), ElectionResult::Uncovered { .. }));
    }

    #[test]
    fn the_most_advanced_wins_epoch_first() {
        let fences = [(2, fenced(position(1, 99), Standby)), (3, fenced(position(2, 10), Standby))];
        let ElectionResult::Elected(c) = elect_with(&database(), &fences, None) else { panic!() };
        assert_eq!(c.primary, ReplicaId(3), "the mutant 'elect by LSN alone' would take r2");
    }

    #[test]
    fn a_healthy_incumbent_stays() {
        let fences = [
            (1, fenced(position(1, 10), Primary)),
            (2, fenced(position(1, 10), Standby)),
            (3, fenced(position(1, 9), Standby)),
        ];
        let ElectionResult::Elected(c) = elect_with(&database(), &fences, None) else { panic!() };
        assert_eq!(c, Configuration::new(ReplicaId(1), [ReplicaId(2), ReplicaId(3)], 1));
    }

    #[test]
    fn a_dead_primary_does_not_stay_a_voter() {
        let fences = [(2, fenced(position(1, 10), Standby)), (3, fenced(position(1, 10), Standby))];
        let ElectionResult::Elected(c) = elect_with(&database(), &fences, None) else { panic!() };
        assert_eq!(c, Configuration::new(ReplicaId(2), [ReplicaId(3)], 1));
    }

    #[test]
    fn the_target_of_a_switchover_wins_among_equals_only() {
        let equal = [(2, fenced(position(1, 10), Standby)), (3, fenced(position(1, 10), Standby))];
        let ElectionResult::Elected(c) = elect_with(&database(), &equal, Some(ReplicaId(3))) else {
            panic!()
        };
        assert_eq!(c.primary, ReplicaId(3));
        let behind = [(2, fenced(position(1, 10), Standby)), (3, fenced(position(1, 9), Standby))];
        let ElectionResult::Elected(c) = elect_with(&database(), &behind, Some(ReplicaId(3))) else {
            panic!()
        };
        assert_eq!(c.primary, ReplicaId(2));
    }

    #[test]
    fn a_learner_never_wins_but_may_be_the_last_voter() {
        let mut d = database();
        d.current = Configuration::new(ReplicaId(1), [ReplicaId(2)], 1);
        let fences = [(2, fenced(position(1, 10), Standby)), (4, fenced(position(1, 10), Standby))];
        let ElectionResult::Elected(c) = elect_with(&d, &fences, None) else { panic!() };
        assert_eq!(c, Configuration::new(ReplicaId(2), [ReplicaId(4)], 1));
        let more = [(2, fenced(position(1, 10), Standby)), (4, fenced(position(1, 11), Standby))];
        let ElectionResult::Elected(c) = elect_with(&d, &more, None) else { panic!() };
        assert_eq!(c.primary, ReplicaId(2), "a learner's flush never counted");
    }

    #[test]
    fn alone_it_keeps_its_former_voters_as_placeholders() {
        let mut d = database();
        d.current = Configuration::new(ReplicaId(1), [ReplicaId(2)], 1);
        let ElectionResult::Elected(c) = elect_with(&d, &[(2, fenced(position(1, 10), Standby))], None)
        else {
            panic!()
        };
        assert_eq!(c, Configuration::new(ReplicaId(2), [ReplicaId(1)], 1));
    }

    #[test]
    fn joint_needs_both_configurations() {
        let mut d = database();
        d.previous = vec![Configuration::new(ReplicaId(1), [ReplicaId(4)], 1)];
        let fences = [(2, fenced(position(1, 10), Standby)), (3, fenced(position(1, 10), Standby))];
        assert_eq!(
            elect_with(&d, &fences, None),
            ElectionResult::Uncovered { missing: vec![ReplicaId(1), ReplicaId(4)] }
        );
    }
}
