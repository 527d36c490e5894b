//! A store that invents the names of a long archive, and fails now and then.

use crate::branch::{Branch, BranchFacts};
use crate::names::{BaseId, ObjectName, SegmentId, moment};
use crate::planner::{RestoreTarget, plan};
use crate::retention::{RetentionPolicy, deletions};
use crate::store::ArchiveStore;
use chrono::TimeDelta;
use quorate_model::{Lsn, Timeline};
use quorate_pg_files::wal::Segments;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

const SEGMENT: u64 = 4 << 20;
/// One a second.
const SEGMENTS: u64 = 60_000;
const BASE_EVERY: u64 = 2_000;
/// The client repeats a request three times by itself.
const FAILING: std::ops::Range<usize> = 30..42;

fn page(names: &BTreeSet<String>, request: &str) -> String {
    let url = url::Url::parse(&format!("http://store{}", request.split(' ').nth(1).unwrap())).unwrap();
    let query = BTreeMap::from_iter(url.query_pairs().into_owned());
    let after = query.get("continuation-token").or(query.get("start-after")).unwrap_or(&query["prefix"]);
    let rest = names.range(format!("{after} ")..).take_while(|name| name.starts_with(&query["prefix"]));
    let page = Vec::from_iter(rest.take(1_000));
    let item = |name: &String| {
        format!(
            "<Contents><Key>{name}</Key><Size>1</Size><LastModified>{}</LastModified></Contents>",
            time_of(name)
        )
    };
    let next = page.get(999).map(|last| format!("<NextContinuationToken>{last}</NextContinuationToken>"));
    format!(
        "<ListBucketResult>{}{}</ListBucketResult>",
        String::from_iter(page.iter().copied().map(item)),
        next.unwrap_or_default()
    )
}

fn time_of(name: &str) -> String {
    let second =
        name.strip_prefix("b/log/").and_then(|file| Segments::of(SEGMENT)?.number_of_file(&file[..24]));
    moment(second.unwrap_or(0) as i64 * 1_000_000).to_rfc3339()
}

#[tokio::test]
async fn a_long_archive_is_listed_through_failures_and_a_recent_restore_lists_only_its_end() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("s3://bucket?endpoint=http://{}", listener.local_addr().unwrap());
    let keys = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| (name.to_owned(), "key".to_owned()));
    let store = Arc::new(ArchiveStore::new(address.parse().unwrap(), keys.into()));
    let facts = BranchFacts { major: 15, system: 1, segments: Segments::of(SEGMENT).unwrap() };
    let branch = Branch { store, folder: "b".to_owned(), keys: None, facts };
    let names = (1..=SEGMENTS).flat_map(|number| {
        let (start, timeline, at) = (Lsn(number * SEGMENT), Timeline(1), moment(number as i64 * 1_000_000));
        let (segment, base) =
            (SegmentId { start, timeline }, BaseId { end: Lsn(start.0 + 8), start, timeline, finished: at });
        let log = [ObjectName::Segment(segment), ObjectName::SegmentTime { segment, latest: at }];
        log.into_iter().chain((number % BASE_EVERY == 1).then_some(ObjectName::Base(base)))
    });
    let (names, requests) =
        (BTreeSet::from_iter(names.map(|name| branch.path(&name))), Arc::new(AtomicUsize::new(0)));
    let counted = requests.clone();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let (mut socket, mut request) = (BufReader::new(socket), String::new());
            while socket.read_line(&mut request).await.unwrap() > 2 {}
            let status = if FAILING.contains(&counted.fetch_add(1, Relaxed)) { 503 } else { 200 };
            let body = page(&names, &request);
            let head =
                format!("HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", body.len());
            // The client hangs up on a 503 that it does not read.
            drop(socket.write_all((head + &body).as_bytes()).await);
        }
    });

    let whole = branch.catalogue_for_restore().await.unwrap();
    let pages = 2 * SEGMENTS as usize / 1_000;
    assert_eq!((whole.runs.len(), whole.log.len()), (1, SEGMENTS as usize));
    assert!(
        (pages + FAILING.len()..pages + FAILING.len() + 10).contains(&requests.load(Relaxed)),
        "{requests:?}"
    );

    let (before, recent) = (requests.load(Relaxed), RestoreTarget::Time(moment(59_000_000_000)));
    let found = plan(&branch.catalogue_for(&recent).await.unwrap(), &recent).unwrap();
    assert!(requests.load(Relaxed) - before < pages * 2 / 3);
    let expected = plan(&whole, &recent).unwrap();
    assert!((found.base, found.stop) == (expected.base, expected.stop) && found.older_bases.len() > 2);

    let packs = whole.bases().map(|(base, _)| (base, Some(BTreeSet::new()))).collect();
    let policy = RetentionPolicy { keep: TimeDelta::seconds(50_000), grace: TimeDelta::zero() };
    let deleted = deletions(&whole, &packs, policy, moment(60_001_000_000)).unwrap();
    assert_eq!(deleted.len() as u64, 5 * (2 * BASE_EVERY + 1));
}
