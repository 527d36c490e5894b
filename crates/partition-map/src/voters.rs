//! Decides the next change of voters. Pure.
//!
//! A permanently lost voter must be replaced. Otherwise the next outage, even a restart, could stop all
//! changes of the map, including failovers.

use quorate_model::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;

/// A node that replied this recently counts as reachable.
const PRESENT: Duration = Duration::from_secs(2);
/// A node that replied this recently has missed at most a few heartbeats.
const ANSWERING: Duration = Duration::from_millis(400);

/// A node of the group, as its leader sees it.
#[derive(Clone, Debug)]
pub(crate) struct RaftMember {
    pub(crate) node: NodeId,
    pub(crate) fault_domain: String,
    pub(crate) votes: bool,
    /// The time since its last reply, or since it last passed its verdict if that is longer. Zero for the leader.
    pub(crate) silent: Duration,
    /// It has nearly all of the log.
    pub(crate) is_current: bool,
    /// An operator is removing it.
    pub(crate) leaves: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VoterChange {
    Add(NodeId),
    Replace {
        gone: NodeId,
        by: NodeId,
    },
    /// A leaving voter without a successor.
    Demote(NodeId),
}

/// The next change towards `wanted` voters, replacing any that leaves or has been silent for `replace_after`.
pub(crate) fn next(members: &[RaftMember], wanted: usize, replace_after: Duration) -> Option<VoterChange> {
    let voters = || members.iter().filter(|m| m.votes);
    let gone = voters().filter(|m| m.leaves || m.silent >= replace_after).max_by_key(|m| m.silent);
    let stay: Vec<_> = voters().filter(|m| gone.is_none_or(|gone| gone.node != m.node)).collect();
    let domains: BTreeSet<&str> = stay.iter().map(|m| m.fault_domain.as_str()).collect();
    let fit = members.iter().filter(|m| !m.votes && !m.leaves && m.silent < PRESENT && m.is_current);
    // Prefer another fault domain: voters that fail together add no tolerance.
    let newcomer = fit.clone().min_by_key(|m| (domains.contains(m.fault_domain.as_str()), m.node));
    match (gone, newcomer) {
        (Some(gone), Some(by)) => Some(VoterChange::Replace { gone: gone.node, by: by.node }),
        (Some(_), None) => {
            // A change to voters that lack a majority could be neither committed nor undone.
            let keeps_majority = |leaver: &&RaftMember| {
                let rest = voters().filter(|m| m.node != leaver.node);
                2 * rest.clone().filter(|m| m.silent < ANSWERING).count() > rest.count()
            };
            voters().filter(|m| m.leaves).find(keeps_majority).map(|m| VoterChange::Demote(m.node))
        }
        (None, Some(_)) if stay.len() >= wanted => spread(&stay, fit),
        (None, Some(newcomer)) => {
            // An even number tolerates no more losses than one less, and is only passed through.
            let helps = stay.len() % 2 == 0 || stay.len() + 1 == wanted || fit.clone().count() >= 2;
            helps.then_some(VoterChange::Add(newcomer.node)).or_else(|| spread(&stay, fit))
        }
        (None, None) => None,
    }
}

/// For how long [`next`] finds no change, whichever members answer, fall silent or catch up meanwhile.
pub(crate) fn settled_for(members: &[RaftMember], wanted: usize, replace_after: Duration) -> Duration {
    let as_healthy =
        |member: &RaftMember| RaftMember { silent: Duration::ZERO, is_current: true, ..member.clone() };
    let healthy = Vec::from_iter(members.iter().map(as_healthy));
    if next(&healthy, wanted, replace_after).is_some() {
        return Duration::ZERO;
    }
    let longest_silence = members.iter().filter(|m| m.votes).map(|m| m.silent).max();
    replace_after.saturating_sub(longest_silence.unwrap_or_default())
}

/// Moves a vote from the fullest fault domain to the emptiest. Machines often join rack by rack, and the loss of one rack
/// must not take the majority.
fn spread<'a>(voters: &[&RaftMember], fit: impl Iterator<Item = &'a RaftMember>) -> Option<VoterChange> {
    let votes_beside =
        |member: &RaftMember| voters.iter().filter(|m| m.fault_domain == member.fault_domain).count();
    let by = fit.min_by_key(|m| (votes_beside(m), m.node))?;
    // The leader is never silent, so it comes last.
    let gone = voters.iter().max_by_key(|m| (votes_beside(m), m.silent))?;
    let is_better = votes_beside(gone) >= votes_beside(by) + 2 && voters.iter().all(|m| m.silent < ANSWERING);
    is_better.then_some(VoterChange::Replace { gone: gone.node, by: by.node })
}

#[cfg(test)]
mod tests {
    use super::*;

    const AFTER: Duration = Duration::from_secs(300);

    fn member(node: u64, domain: &str, votes: bool, silent_s: u64) -> RaftMember {
        let silent = Duration::from_secs(silent_s);
        let fault_domain = domain.to_owned();
        RaftMember { node: NodeId(node), fault_domain, votes, silent, is_current: true, leaves: false }
    }

    #[test]
    fn a_voter_that_is_gone_is_replaced_by_a_node_of_another_fault_domain() {
        let mut members = vec![
            member(1, "a", true, 300),
            member(2, "b", true, 0),
            member(3, "c", true, 0),
            member(4, "b", false, 0),
            member(5, "d", false, 0),
        ];
        assert_eq!(next(&members, 3, AFTER), Some(VoterChange::Replace { gone: NodeId(1), by: NodeId(5) }));
        members[4].silent = Duration::from_secs(3);
        assert_eq!(next(&members, 3, AFTER), Some(VoterChange::Replace { gone: NodeId(1), by: NodeId(4) }));
        members[3].is_current = false;
        assert_eq!(next(&members, 3, AFTER), None, "nobody is fit to take its place");
    }

    #[test]
    fn a_voter_that_is_down_for_a_while_stays() {
        let members = [member(1, "a", true, 299), member(2, "b", true, 0), member(4, "d", false, 0)];
        assert_eq!(next(&members, 2, AFTER), None);
    }

    #[test]
    fn votes_spread_over_the_fault_domains_in_whichever_order_nodes_join() {
        for (domains, wanted, most) in [("aabc", 3, 1), ("aaabbbccc", 5, 2), ("aaaab", 3, 2)] {
            let mut members: Vec<_> = (1..)
                .zip(domains.chars())
                .map(|(id, domain)| member(id, &domain.to_string(), id <= wanted, 0))
                .collect();
            for round in 0.. {
                let Some(VoterChange::Replace { gone, by }) = next(&members, wanted as usize, AFTER) else {
                    break;
                };
                assert!(round < wanted, "{domains}: it does not end");
                (members[gone.0 as usize - 1].votes, members[by.0 as usize - 1].votes) = (false, true);
            }
            let votes = |domain| members.iter().filter(|m| m.votes && m.fault_domain == domain).count();
            assert_eq!(["a", "b", "c"].map(votes).into_iter().max(), Some(most), "{domains}");
        }
    }

    #[test]
    fn a_single_voter_waits_for_two_more() {
        let mut members = vec![member(1, "a", true, 0), member(2, "b", false, 0)];
        assert_eq!(next(&members, 3, AFTER), None);
        members.push(member(3, "c", false, 0));
        assert_eq!(next(&members, 3, AFTER), Some(VoterChange::Add(NodeId(2))));
    }

    #[test]
    fn a_leaving_voter_goes_only_if_a_majority_stays() {
        let leaver = RaftMember { leaves: true, ..member(3, "c", true, 0) };
        let mut members = vec![member(1, "a", true, 0), member(2, "b", true, 1), leaver];
        assert_eq!(next(&members, 3, AFTER), None);
        members[1].silent = Duration::ZERO;
        assert_eq!(next(&members, 3, AFTER), Some(VoterChange::Demote(NodeId(3))));
        members.push(member(4, "d", false, 0));
        assert_eq!(next(&members, 3, AFTER), Some(VoterChange::Replace { gone: NodeId(3), by: NodeId(4) }));
    }

    #[test]
    fn missing_voters_are_added() {
        let members = [member(1, "a", true, 0), member(2, "b", true, 0), member(3, "c", false, 0)];
        assert_eq!(next(&members, 3, AFTER), Some(VoterChange::Add(NodeId(3))));
        assert_eq!(next(&members, 2, AFTER), None);
    }

    #[test]
    fn voters_are_settled_until_one_may_be_lost_unless_a_learner_is_awaited() {
        let group = |voters: u64| {
            Vec::from_iter((1..=3).map(|id| RaftMember {
                node: NodeId(id),
                fault_domain: id.to_string(),
                votes: id <= voters,
                silent: Duration::from_secs(id),
                is_current: false,
                leaves: false,
            }))
        };
        let replace_after = Duration::from_secs(10);
        assert_eq!(settled_for(&group(3), 3, replace_after), Duration::from_secs(7));
        assert_eq!(settled_for(&group(3), 3, Duration::from_secs(2)), Duration::ZERO);
        assert_eq!(next(&group(2), 3, replace_after), None);
        assert_eq!(settled_for(&group(2), 3, replace_after), Duration::ZERO);
    }
}
