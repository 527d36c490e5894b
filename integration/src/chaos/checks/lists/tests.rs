//! Each anomaly is planted, and must be found at exactly the levels that forbid it.

use super::anomalies::find;
use super::history::{IsolationLevel, ListHistory, ListStep, ListTransaction};
use crate::ledger::WriteOutcome;
use std::collections::BTreeSet;

const X: u64 = 0;
const Y: u64 = 1;

fn append(key: u64, value: u64) -> ListStep {
    ListStep::Append { key, value }
}

fn read(key: u64, list: &[u64]) -> ListStep {
    ListStep::Read { key, list: list.to_vec() }
}

fn during(began: u64, ended: u64, steps: &[ListStep]) -> ListTransaction {
    ListTransaction { began, ended, outcome: WriteOutcome::Acknowledged, steps: steps.to_vec() }
}

/// At the same time as all others.
fn ok(steps: &[ListStep]) -> ListTransaction {
    during(0, 100, steps)
}

fn failed(steps: &[ListStep]) -> ListTransaction {
    ListTransaction { outcome: WriteOutcome::Failed("40001".into()), ..ok(steps) }
}

fn unknown(steps: &[ListStep]) -> ListTransaction {
    ListTransaction { outcome: WriteOutcome::Unknown("closed".into()), ..during(0, 1, steps) }
}

fn history(transactions: &[ListTransaction], x: &[u64], y: &[u64]) -> ListHistory {
    ListHistory { transactions: transactions.to_vec(), last: [(X, x.to_vec()), (Y, y.to_vec())].into() }
}

/// The names of the anomalies at each level, from the weakest.
fn names(transactions: &[ListTransaction], x: &[u64], y: &[u64]) -> [String; 3] {
    IsolationLevel::ALL.map(|level| {
        let names = BTreeSet::from_iter(find(&history(transactions, x, y), level).iter().map(|a| a.name));
        Vec::from_iter(names).join(", ")
    })
}

#[test]
fn a_serial_history_has_no_anomaly() {
    let serial = [
        during(0, 1, &[read(X, &[]), append(X, 1), append(X, 2), read(X, &[1, 2])]),
        failed(&[append(X, 3), read(X, &[1, 2, 3])]),
        during(2, 3, &[read(X, &[1, 2]), append(Y, 4), append(X, 5), read(X, &[1, 2, 5])]),
        during(4, 5, &[read(Y, &[4]), read(X, &[1, 2, 5])]),
    ];
    assert_eq!(names(&serial, &[1, 2, 5], &[4]), [""; 3]);
}

#[test]
fn the_reads_of_a_transaction_that_did_not_commit_count() {
    let deposed = ListTransaction { began: 2, ..failed(&[append(X, 2), read(X, &[2])]) };
    assert_eq!(names(&[during(0, 1, &[append(X, 1)]), deposed], &[1], &[]), ["stale read"; 3]);
    let vanished = [unknown(&[append(X, 1)]), unknown(&[read(X, &[1]), append(Y, 2)])];
    assert_eq!(names(&vanished, &[], &[]), ["incompatible order"; 3]);
}

#[test]
fn wrong_values_are_found_at_every_level() {
    let (one, two) = (ok(&[append(X, 1)]), ok(&[append(X, 2)]));
    assert_eq!(names(&[one.clone(), two.clone()], &[2], &[]), ["lost append"; 3]);
    assert_eq!(names(&[ok(&[append(X, 1)])], &[1, 1], &[]), ["duplicate"; 3]);
    assert_eq!(names(&[ok(&[append(X, 1)])], &[1], &[1]), ["garbage"; 3]);
    assert_eq!(names(&[one, two, ok(&[read(X, &[2, 1])])], &[1, 2], &[]), ["incompatible order"; 3]);
}

#[test]
fn aborted_and_intermediate_values_are_found_at_every_level() {
    assert_eq!(names(&[failed(&[append(X, 1)])], &[1], &[]), ["G1a"; 3]);
    assert_eq!(
        names(&[failed(&[append(X, 1)]), ok(&[read(X, &[1])])], &[], &[]),
        ["G1a, incompatible order"; 3]
    );
    let halfway = [ok(&[append(X, 1), append(X, 2)]), ok(&[read(X, &[1])])];
    assert_eq!(names(&halfway, &[1, 2], &[]), ["G1b", "G-single, G1b", "G-single, G1b"]);
}

#[test]
fn cycles_without_rw_edges_are_found_at_every_level() {
    let writes = [ok(&[append(X, 1), append(Y, 2)]), ok(&[append(X, 3), append(Y, 4)])];
    assert_eq!(names(&writes, &[1, 3], &[4, 2]), ["G0"; 3]);
    let reads = [ok(&[append(X, 1), read(Y, &[2])]), ok(&[append(Y, 2), read(X, &[1])])];
    assert_eq!(names(&reads, &[1], &[2]), ["G1c"; 3]);
}

#[test]
fn a_transaction_sees_its_own_past_and_in_a_snapshot_nothing_new() {
    assert_eq!(names(&[ok(&[append(X, 1), read(X, &[])])], &[1], &[]), ["internal"; 3]);
    assert_eq!(names(&[ok(&[read(X, &[1]), append(X, 1)])], &[1], &[]), ["internal"; 3]);
    let twice = [ok(&[read(X, &[]), read(X, &[1])]), ok(&[append(X, 1)])];
    assert_eq!(names(&twice, &[1], &[]), ["", "G-single, internal", "G-single, internal"]);
}

#[test]
fn snapshots_forbid_read_skew_lost_updates_and_long_forks() {
    let skew = [ok(&[read(X, &[]), read(Y, &[2])]), ok(&[append(X, 1), append(Y, 2)])];
    assert_eq!(names(&skew, &[1], &[2]), ["", "G-single", "G-single"]);
    let update = [ok(&[read(X, &[]), append(X, 2)]), ok(&[append(X, 1)])];
    assert_eq!(names(&update, &[1, 2], &[]), ["", "G-single", "G-single"]);
    let fork = [
        ok(&[append(X, 1)]),
        ok(&[append(Y, 2)]),
        ok(&[read(X, &[1]), read(Y, &[])]),
        ok(&[read(X, &[]), read(Y, &[2])]),
    ];
    assert_eq!(names(&fork, &[1], &[2]), ["", "G-nonadjacent", "G-nonadjacent"]);
}

#[test]
fn only_serializable_forbids_write_skew() {
    let skew = [ok(&[read(X, &[]), append(Y, 1)]), ok(&[read(Y, &[]), append(X, 2)])];
    assert_eq!(names(&skew, &[2], &[1]), ["", "", "G2-item"]);
    assert_eq!(
        find(&history(&skew, &[2], &[1]), IsolationLevel::Serializable)[0].to_string(),
        "G2-item: T0 -rw-> T1 -rw-> T0\n  \
         T0: read k0 [], append 1 to k1, Acknowledged (0.000 to 0.000 s)\n  \
         T1: read k1 [], append 2 to k0, Acknowledged (0.000 to 0.000 s)"
    );
}

#[test]
fn real_time_orders_what_does_not_overlap() {
    let read_at = |began| [during(0, 5, &[append(X, 1)]), during(began, 9, &[read(X, &[])])];
    assert_eq!(names(&read_at(5), &[1], &[]), [""; 3]);
    assert_eq!(names(&read_at(6), &[1], &[]), ["stale read", "G-single, stale read", "G-single, stale read"]);
    // Real time does not count in a cycle with two `rw` edges in a row.
    let unpromised =
        [ok(&[read(X, &[]), append(Y, 2)]), during(1, 2, &[append(X, 1)]), during(3, 4, &[read(Y, &[])])];
    assert_eq!(names(&unpromised, &[1], &[2]), [""; 3]);
}

#[test]
fn a_cycle_through_a_long_history_is_told_in_two_steps() {
    let mut all = Vec::from_iter((0..20_000).map(|n| during(2 * n, 2 * n + 1, &[])));
    (all[0].steps, all[19_999].steps) = (vec![append(X, 1)], vec![append(X, 2)]);
    let found = find(&history(&all, &[2, 1], &[]), IsolationLevel::ReadCommitted);
    assert_eq!(found[0].to_string().lines().next(), Some("G0: T0 -rt-> T19999 -ww-> T0"));
}

#[test]
fn an_unknown_outcome_may_be_either_but_not_half() {
    let doubt = [unknown(&[append(X, 1), append(Y, 2)]), during(5, 6, &[read(X, &[])])];
    assert_eq!(names(&doubt, &[], &[]), [""; 3]);
    assert_eq!(names(&doubt, &[1], &[2]), [""; 3], "it may commit after its client gave up");
    assert_eq!(names(&doubt, &[1], &[]), ["lost append"; 3]);
    let skew = [unknown(&[read(X, &[]), append(Y, 1)]), ok(&[read(Y, &[]), append(X, 2)])];
    assert_eq!(names(&skew, &[2], &[]), [""; 3]);
    assert_eq!(names(&skew, &[2], &[1]), ["", "", "G2-item"]);
    assert_eq!(names(&[unknown(&[append(X, 1)]), ok(&[read(X, &[1])])], &[], &[]), ["incompatible order"; 3]);
}
