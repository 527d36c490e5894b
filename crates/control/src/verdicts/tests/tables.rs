//! Verdicts on given observations.

use crate::verdicts::flapping::FlapHistory;
use crate::verdicts::judge::{VerdictInput, judge};
use crate::verdicts::link::{LinkHistory, ProbeOutcome};
use crate::verdicts::monitor::{OwnSample, TICK_MS, VerdictMonitor};
use crate::verdicts::observation::{LinkState, ProbeObservation};
use crate::verdicts::probe::Prober;
use quorate_model::{LinkFault, NodeFault, NodeId, NodeVerdicts};
use quorate_transport::{Handler, PROBE_BYTES, encode};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use tokio_util::sync::CancellationToken;

const BROKEN: LinkState = LinkState::Failing { fault: LinkFault::NoAnswer, for_ms: 6_000 };

fn observations(size: u64, link: impl Fn(u64, u64) -> LinkState) -> Vec<ProbeObservation> {
    let observe = |from: u64| ProbeObservation {
        node: NodeId(from),
        links: (1..=size).filter(|to| *to != from).map(|to| (NodeId(to), link(from, to))).collect(),
        ..ProbeObservation::default()
    };
    (1..=size).map(observe).collect()
}

fn verdicts(size: u64, all: &[ProbeObservation]) -> NodeVerdicts {
    judge(&VerdictInput {
        me: NodeId(1),
        cluster_size: size as usize,
        group_size: size as usize,
        patience_ms: 0,
        observations: all.iter().map(|seen| (seen.node, seen)).collect(),
    })
}

fn roll(seed: impl Hash, sides: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    seed.hash(&mut hasher);
    hasher.finish() % sides
}

fn any_state(seed: (u64, u64, u64)) -> LinkState {
    match roll(seed, 7) {
        0 | 1 => LinkState::Works,
        2 => LinkState::Unsteady,
        3 => LinkState::Slow,
        4 => LinkState::StaysSlow,
        _ => LinkState::Failing { fault: LinkFault::NoAnswer, for_ms: roll((seed, "time"), 10_000) },
    }
}

#[test]
fn broken_links_name_their_node() {
    let cut = |peer| NodeFault::Cut { peer: NodeId(peer) };
    for (size, broken, expected) in [
        (1, vec![], None),
        (2, vec![(1, 2), (2, 1)], None),
        (3, vec![(1, 2), (3, 2)], Some((2, NodeFault::Inbound(LinkFault::NoAnswer)))),
        (3, vec![(2, 1), (2, 3)], Some((2, NodeFault::Outbound(LinkFault::NoAnswer)))),
        (3, vec![(1, 2)], Some((2, cut(1)))),
        (3, vec![(1, 2), (2, 3), (3, 1)], None),
        (5, vec![(1, 2), (1, 3)], Some((1, cut(2)))),
    ] {
        let all = observations(
            size,
            |from, to| if broken.contains(&(from, to)) { BROKEN } else { LinkState::Works },
        );
        let found = verdicts(size, &all);
        let expected = BTreeMap::from_iter(expected.map(|(node, fault)| (NodeId(node), fault)));
        assert_eq!(found.faults, expected, "{broken:?}");
        assert_eq!(found.broken_links.len(), broken.len());
    }
}

#[test]
fn slowness_is_a_fault_only_beside_fast_nodes() {
    let mut all = observations(3, |_, _| LinkState::Works);
    all[0].peak_flush_ms = 2_200;
    all[0].slow_disk_ms = 5_000;
    assert_eq!(verdicts(3, &all).fault(NodeId(1)), Some(NodeFault::Disk));
    all[1].peak_flush_ms = 800;
    let overloaded = NodeVerdicts { is_overloaded: true, ..NodeVerdicts::new() };
    assert_eq!(verdicts(3, &all), overloaded);

    let mut all = observations(3, |_, to| if to == 1 { BROKEN } else { LinkState::Works });
    for seen in &mut all {
        seen.peak_delay_ms = 400;
    }
    assert_eq!(verdicts(3, &all), overloaded);
    assert_eq!(verdicts(3, &observations(3, |_, _| LinkState::Slow)), NodeVerdicts::new());
}

#[test]
fn a_map_is_stale_only_behind_a_majority() {
    let mut all = observations(3, |_, _| LinkState::Works);
    all[0].map_index = Some(7);
    all[0].stale_map_ms = 9_000;
    all[1].map_index = Some(8);
    all[2].map_index = Some(7);
    assert_eq!(verdicts(3, &all), NodeVerdicts::new());
    all[2].map_index = Some(8);
    assert_eq!(verdicts(3, &all).fault(NodeId(1)), Some(NodeFault::StaleMap));
}

#[test]
fn one_faulty_node_never_gets_a_sound_one_blamed() {
    for seed in 0..2_000u64 {
        let size = 2 + seed % 6;
        let faulty = 1 + roll(seed, size);
        let mut all = observations(size, |from, to| {
            if from == faulty || to == faulty { any_state((seed, from, to)) } else { LinkState::Works }
        });
        all.retain(|seen| seen.node == NodeId(1) || roll((seed, seen.node), 5) > 0);
        for (node, fault) in verdicts(size, &all).faults {
            let stands_back = fault == NodeFault::Cut { peer: NodeId(faulty) };
            assert!(node == NodeId(faulty) || stands_back, "seed {seed}: {node} has {fault:?}");
        }
    }
}

#[test]
fn at_most_a_minority_fails() {
    for seed in 0..2_000u64 {
        let size = 1 + seed % 7;
        let all = observations(size, |from, to| any_state((seed, from, to)));
        assert!(2 * verdicts(size, &all).faults.len() < size as usize, "seed {seed}");
    }
}

#[test]
fn frequent_retransmissions_make_a_link_slow() {
    for (every, expected) in [(2, LinkState::Slow), (10, LinkState::Works)] {
        let mut link = LinkHistory::default();
        for probe in 0..20 {
            let took_ms = if probe % every == 1 { 205 } else { 1 };
            link.record(ProbeOutcome::Answered { took_ms, small_ms: 1 }, 0);
        }
        assert_eq!(link.state(), Some(expected));
    }
}

#[test]
fn a_node_that_flaps_stays_out_longer_unless_it_is_needed() {
    let mut history = FlapHistory::default();
    let mut is_out = |fault: Option<NodeFault>, absent: Option<NodeId>, second: u64| {
        let mut faults = BTreeMap::from_iter(fault.map(|fault| (NodeId(1), fault)));
        history.hold(&mut faults, &BTreeSet::from_iter(absent), 1, second * 1_000);
        !faults.is_empty()
    };
    for (failed_at, back_after) in [(0, 2), (40, 4), (80, 16), (120, 32), (400, 2)] {
        assert!(is_out(Some(NodeFault::Disk), None, failed_at));
        assert!(!is_out(None, Some(NodeId(2)), failed_at + 1));
        assert_eq!((1..40).find(|after| !is_out(None, None, failed_at + after)), Some(back_after));
    }
}

#[test]
fn a_node_that_was_paused_blames_nobody() {
    let mut monitor = VerdictMonitor::new(NodeId(1), 0, 0);
    monitor.set_members((1..=3).map(NodeId).collect());
    monitor.hear(observations(3, |_, _| LinkState::Works), 0);
    monitor.tick(OwnSample::default(), &|_| false, 0);
    for peer in monitor.probed() {
        monitor.begin_probe(peer, 0);
        monitor.end_probe(peer, ProbeOutcome::Failed(LinkFault::NoAnswer));
    }
    let sample = OwnSample { delay_ms: 30_000, ..OwnSample::default() };
    assert_eq!(monitor.tick(sample, &|_| false, 30_000), NodeVerdicts::new());
    assert_eq!(monitor.news_for(NodeId(2), 30_000)[0].faulty_links().count(), 0);
}

fn among_sound_nodes(size: u64) -> VerdictMonitor {
    let mut monitor = VerdictMonitor::new(NodeId(1), 0, 0);
    monitor.set_members((1..=size).map(NodeId).collect());
    monitor.hear(observations(size, |_, _| LinkState::Works), 0);
    monitor
}

#[test]
fn full_probes_are_rare_until_commits_wait() {
    for (size, has_waiting_commits, expected) in [(3, false, 6), (7, false, 6), (3, true, 48)] {
        let mut monitor = among_sound_nodes(size);
        monitor.tick(OwnSample { has_waiting_commits, ..OwnSample::default() }, &|_| false, 0);
        let peers = monitor.probed().repeat(24);
        let plans = Vec::from_iter(peers.into_iter().map(|peer| monitor.begin_probe(peer, 0)));
        assert_eq!(plans.iter().filter(|plan| plan.is_padded).count(), expected);
        assert_eq!(plans.iter().filter(|plan| plan.tries_new_connection).count(), 6);
    }
}

#[tokio::test]
async fn answers_to_news_are_padded_while_commits_wait() {
    for (has_waiting_commits, nodes, expected) in [(false, 3, false), (true, 3, true), (true, 0, false)] {
        let mut monitor = among_sound_nodes(3);
        monitor.tick(OwnSample { has_waiting_commits, ..OwnSample::default() }, &|_| false, 0);
        let prober = Prober::new(monitor, CancellationToken::new());
        let news = encode(&observations(nodes, |_, _| LinkState::Works));
        let answer = Handler::call(&prober, NodeId(2), news).await;
        assert_eq!(answer.map(|answer| answer.len() >= PROBE_BYTES), Ok(expected));
    }
}

#[test]
fn one_pause_is_no_overload() {
    let mut monitor = among_sound_nodes(1);
    let late = OwnSample { delay_ms: 900, ..OwnSample::default() };
    assert!(!monitor.tick(late, &|_| false, 1_000).is_overloaded);
    assert!(monitor.tick(late, &|_| false, 2_000).is_overloaded);
}

#[test]
fn a_hung_flush_is_a_fault_and_has_the_others_time_theirs() {
    let mut monitor = among_sound_nodes(3);
    for (flush_ms, expected) in [(2_250, None), (2_500, Some(NodeFault::Disk))] {
        let sample = OwnSample { flush_ms, ..OwnSample::default() };
        assert_eq!(monitor.tick(sample, &|_| false, flush_ms).fault(NodeId(1)), expected);
    }
    let mut monitor = among_sound_nodes(3);
    assert!(!monitor.needs_flush_timing(0));
    let slow =
        ProbeObservation { node: NodeId(2), sequence: 1, peak_flush_ms: 300, ..ProbeObservation::default() };
    monitor.hear(vec![slow], 0);
    assert!(monitor.needs_flush_timing(0));
}

#[test]
fn a_thousand_nodes_find_a_fault_at_a_constant_cost() {
    let members = Vec::from_iter((0..1_000).map(NodeId));
    let faulty = NodeId(500);
    let sample = OwnSample { leader: Some(NodeId(0)), ..OwnSample::default() };
    let mut monitors = Vec::from_iter(members.iter().map(|node| VerdictMonitor::new(*node, 0, 0)));
    for monitor in &mut monitors {
        monitor.set_members(members.clone());
    }
    let mut convinced = BTreeSet::new();
    for tick in 0..11u64 {
        let now_ms = 10_000 + tick * TICK_MS;
        let mut calls = vec![0; members.len()];
        for (index, &from) in members.iter().enumerate() {
            for node in monitors[index].tick(sample, &|_| false, now_ms).faults.into_keys() {
                assert_eq!(node, faulty);
                convinced.insert(from);
            }
            let probed = if tick.is_multiple_of(3) { monitors[index].probed() } else { Vec::new() };
            assert!(probed.len() <= 9);
            for to in probed {
                monitors[index].begin_probe(to, now_ms);
                calls[to.0 as usize] += 1;
                if from != faulty && to != faulty {
                    let news = monitors[index].news_for(to, now_ms);
                    assert!(news.len() <= 8);
                    monitors[to.0 as usize].hear(news, now_ms);
                    monitors[index].end_probe(to, ProbeOutcome::Answered { took_ms: 1, small_ms: 1 });
                }
            }
        }
        assert!(calls.iter().all(|count| *count <= 20));
    }
    assert!(convinced.contains(&NodeId(0)) && convinced.contains(&faulty), "{convinced:?}");
}

#[test]
fn a_daemon_in_a_crash_loop_stays_out_longer_each_time() {
    for (crashes, expected_s) in [(4, 0), (5, 2), (6, 4), (100, 32)] {
        let mut monitor = among_sound_nodes(3);
        monitor.set_early_crashes(crashes);
        let back_s = (0..40u64)
            .find(|second| monitor.tick(OwnSample::default(), &|_| false, second * 1_000).faults.is_empty());
        assert_eq!(back_s, Some(expected_s));
    }
}

#[test]
fn holds_are_adopted_from_the_leader_and_from_the_node_itself() {
    let cases = [
        (vec![(2, 1)], vec![NodeId(1)]),
        (vec![(3, 3)], vec![NodeId(3)]),
        (vec![(3, 1)], vec![]),
        (vec![(2, 2), (3, 3)], vec![]),
    ];
    for (holds, expected) in cases {
        let mut monitor = among_sound_nodes(3);
        for (by, held) in holds {
            let held_out = BTreeSet::from([NodeId(held)]);
            monitor.hear(
                vec![ProbeObservation {
                    node: NodeId(by),
                    sequence: 1,
                    held_out,
                    ..ProbeObservation::default()
                }],
                0,
            );
        }
        let sample = OwnSample { leader: Some(NodeId(2)), ..OwnSample::default() };
        assert_eq!(Vec::from_iter(monitor.tick(sample, &|_| false, 0).faults.into_keys()), expected);
    }
}

/// A failed map keeps its last index and knows no leader. A node that is starting has no index.
#[test]
fn a_node_whose_map_has_failed_is_faulty_once_the_others_are_ahead() {
    let cases = [(Some(7), 8, Some((4_000, NodeFault::StaleMap))), (Some(7), 7, None), (None, 8, None)];
    for (map_index, others_index, expected) in cases {
        let mut monitor = among_sound_nodes(3);
        let sample = OwnSample { map_index, ..OwnSample::default() };
        let first_fault = (0..40u64).find_map(|tick| {
            let now_ms = tick * TICK_MS;
            let mut news = observations(3, |_, _| LinkState::Works);
            for seen in &mut news {
                seen.sequence = tick + 1;
                seen.map_index = Some(others_index);
            }
            monitor.hear(news, now_ms);
            monitor.tick(sample, &|_| false, now_ms).fault(NodeId(1)).map(|fault| (now_ms, fault))
        });
        assert_eq!(first_fault, expected, "{map_index:?} against {others_index}");
    }
}

#[test]
fn a_narrow_link_is_told_from_a_busy_node() {
    for (times, expected) in [
        ([(60, 4), (65, 8)], LinkState::Slow),
        ([(220, 150), (180, 110)], LinkState::Slow),
        ([(60, 4), (5, 5)], LinkState::Works),
        ([(60, 4), (50, 50)], LinkState::Works),
    ] {
        let mut link = LinkHistory::default();
        link.record(ProbeOutcome::Answered { took_ms: 1, small_ms: 1 }, 40);
        for (took_ms, small_ms) in times.repeat(8) {
            link.record(ProbeOutcome::Answered { took_ms, small_ms }, 40);
        }
        assert_eq!(link.state(), Some(expected), "{times:?}");
    }
}

#[test]
fn one_answer_does_not_clear_a_lossy_link() {
    for (prompt_answers, for_ms, expected) in [(1, 1_750, LinkState::Slow), (2, 500, LinkState::Unsteady)] {
        let mut link = LinkHistory::default();
        link.begin_probe();
        link.advance(1_500);
        link.record(ProbeOutcome::AnsweredAnew, 0);
        for _ in 0..prompt_answers {
            link.record(ProbeOutcome::Answered { took_ms: 1, small_ms: 1 }, 0);
        }
        link.begin_probe();
        link.advance(500);
        assert_eq!(link.state(), Some(LinkState::Failing { fault: LinkFault::NoAnswer, for_ms }));
        link.record(ProbeOutcome::AnsweredAnew, 0);
        assert_eq!(link.state(), Some(expected));
    }
}
