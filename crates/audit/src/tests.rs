#![allow(clippy::unwrap_used)]

use super::*;
use crate::policy::{AuditLimits, AuditSegment};
use crate::queue::{AuditQueue, MAX_COUNTED};
use crate::store::{AuditStore, search};
use proptest::prelude::*;

const LIMITS: AuditLimits = AuditLimits { keep_ms: 1_000_000, bytes: 1 << 20 };

fn line(kind: AuditKind, number: u64) -> AuditLine {
    let id = AuditId { at_ms: number, run: 7, number };
    AuditLine { id, node: "n1".to_owned(), count: 1, event: AuditEvent::new(kind, "done") }
}

fn read_all(directory: &std::path::Path) -> AuditPage {
    let query = AuditQuery { limit: usize::MAX, ..AuditQuery::default() };
    search(directory, &AuditStore::open(directory).unwrap().index, &query)
}

#[test]
fn the_shares_make_up_the_size_limit() {
    assert_eq!(AuditKind::ALL.map(AuditKind::share_percent).iter().sum::<u64>(), 100);
}

#[test]
fn a_flood_of_failed_logins_is_counted_in_few_records() {
    let mut queue = AuditQueue::default();
    for attempt in 0..10_000 {
        let operator = (attempt % 1_000).to_string();
        queue.push(AuditEvent { operator, ..AuditEvent::new(AuditKind::FailedLogin, "failed") }, 0);
    }
    queue.end_period(0);
    assert_eq!(queue.waiting.len(), 2 * MAX_COUNTED + 1);
    assert_eq!(queue.waiting.iter().map(|line| line.count).sum::<u64>(), 10_000);
    assert!(!queue.is_counting());
}

#[test]
fn a_full_queue_refuses_only_its_own_kind() {
    let mut queue = AuditQueue::default();
    let large =
        AuditEvent { statement: "x".repeat(1 << 20), ..AuditEvent::new(AuditKind::Refused, "denied") };
    assert_eq!((0..20).filter(|_| queue.push(large.clone(), 0)).count(), 8);
    assert!(queue.push(AuditEvent::new(AuditKind::Change, "done"), 0));
    queue.remove_written(AuditKind::Refused, u64::MAX);
    queue.end_period(0);
    assert_eq!(Vec::from_iter(queue.waiting.iter().map(|line| line.count)), [1, 12]);
}

#[test]
fn size_removes_the_oldest_of_a_kind_and_time_those_of_all() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = AuditStore::open(directory.path()).unwrap();
    store.write(&[line(AuditKind::Change, 1)], LIMITS).unwrap();
    let flood = Vec::from_iter((2..=600).map(|number| line(AuditKind::FailedLogin, number)));
    let mut done = 0;
    while done < flood.len() {
        done += store.write(&flood[done..], LIMITS).unwrap();
    }
    let kept_at = |now_ms| {
        AuditStore::open(directory.path()).unwrap().prune(LIMITS, now_ms).unwrap();
        let kept = Vec::from_iter(read_all(directory.path()).lines.keys().map(|id| id.number));
        [1, 2, 600].map(|number| kept.contains(&number))
    };
    assert_eq!(kept_at(600), [true, false, true]);
    assert_eq!(kept_at(LIMITS.keep_ms + 600), [false, false, true]);
    assert_eq!(kept_at(LIMITS.keep_ms + 601), [false, false, false]);
}

#[test]
fn a_torn_copy_is_readable_and_is_completed_and_damage_is_reported() {
    let stored = concat!(
        r#"{"id":{"at_ms":1,"run":7,"number":1},"node":"n1","count":1,"event":{"kind":"change","operator":"","#,
        r#""client":"","target":"","role":"","session":null,"statement":"","outcome":"done","grant":""}}"#,
        "\n"
    );
    let segment = AuditSegment::of_file("change.1-00000007-1.jsonl").unwrap();
    let directory = tempfile::tempdir().unwrap();
    let extend = |offset: usize, text: &str| {
        let mut store = AuditStore::open(directory.path()).unwrap();
        let length = store.extend(segment, offset as u64, text.as_bytes(), 1).unwrap();
        let page = read_all(directory.path());
        (length as usize, page.lines.len(), page.gaps.len())
    };
    assert_eq!(extend(0, &stored[..20]), (20, 0, 0));
    assert_eq!(extend(30, &stored[30..]), (20, 0, 0));
    assert_eq!(extend(10, &stored[10..]), (stored.len(), 1, 0));
    assert_eq!(extend(stored.len(), "?\n"), (stored.len() + 2, 1, 1));
}

proptest! {
    #[test]
    fn pages_of_several_holders_give_each_record_once(
        holders in prop::collection::vec(prop::collection::vec(0..40u64, 0..30), 1..4),
        limit in 1..8usize,
    ) {
        let mut query = AuditQuery::default();
        let mut read = Vec::new();
        loop {
            let mut merged = AuditPage::default();
            for (index, numbers) in holders.iter().enumerate() {
                let mut page = AuditPage::default();
                let lines = numbers.iter().map(|number| line(AuditKind::Change, *number));
                lines.filter(|line| query.matches(line)).for_each(|line| page.insert(line, 2 + index));
                merged.merge(page, limit);
            }
            read.extend(merged.lines.keys().map(|id| id.number));
            query.after = merged.lines.keys().next_back().and_then(|id| AuditId::parse(&id.to_string()));
            if merged.next.is_none() {
                break;
            }
        }
        prop_assert_eq!(read, Vec::from_iter(std::collections::BTreeSet::from_iter(holders.concat())));
    }
}

#[test]
fn recorded_messages() {
    quorate_recorded::records!("audit-service")
        .postcard::<crate::service::AuditRequest>("request")
        .postcard::<Vec<(AuditSegment, u64)>>("answer to Offer")
        .postcard::<AuditPage>("answer to Search")
        .check();
}
