#![allow(clippy::unwrap_used)]

use super::*;
use crate::record::HourRecord;
use crate::sample::{Blocker, BlockingBackend, SessionWait};
use crate::timeline::{HistoryGap, MergedTimeline};
use proptest::prelude::*;
use std::fs;
use std::path::Path;

const SHOP: DatabaseId = DatabaseId(7);
const NODE: NodeId = NodeId(1);
const FIRST_HOUR: u64 = 500_000;
const START_S: u64 = FIRST_HOUR * HOUR_S;
const DEFAULT_LIMIT: u64 = 1 << 30;

fn waiter(statement: &str) -> SessionSample {
    let blocker = Some(Blocker::PreparedTransaction);
    SessionSample {
        statement: statement.to_owned(),
        blocker,
        ..SessionSample::only(SessionWait::Lock, "tuple")
    }
}

/// Two sessions wait in each of these seconds after the start.
fn record(store: &HistoryStore, seconds: std::ops::Range<u64>) {
    let cluster =
        Arc::new(ClusterLayout { last_id: SHOP.0, nodes: vec![NODE], primaries: [(SHOP, NODE)].into() });
    for second in seconds.map(|second| START_S + second) {
        store.record_watch(second, true, &cluster);
        store.record_samples(SHOP, second, vec![waiter("update a"), waiter("update b")]);
        if second % 10 == 9 {
            store.write(second, DEFAULT_LIMIT, &|_| false);
        }
    }
}

fn with_reader<T>(store: &HistoryStore, read: impl FnOnce(&HistoryReader<'_>) -> T) -> T {
    read(&HistoryReader { directory: &store.directory.read(), unwritten: &store.unwritten })
}

fn range(from_s: u64, to_s: u64) -> SecondRange {
    SecondRange::new(START_S + from_s, START_S + to_s)
}

/// As seen with a second node, which has watched all the time.
fn gaps(store: &HistoryStore, range: SecondRange) -> Vec<(SecondRange, HistoryGap)> {
    let witness = NodeTimeline { primaries: vec![(range, Some(NODE))], ..Default::default() };
    let own = with_reader(store, |reader| reader.timeline(SHOP, range, true));
    MergedTimeline::new(&[(NODE, own), (NodeId(2), witness)].into(), range).gaps
}

fn bytes_below(path: &Path) -> u64 {
    let own = std::os::unix::fs::MetadataExt::blocks(&fs::metadata(path).unwrap()) * 512;
    own + fs::read_dir(path)
        .into_iter()
        .flatten()
        .map(|entry| bytes_below(&entry.unwrap().path()))
        .sum::<u64>()
}

#[test]
fn every_second_is_read_once_from_memory_blocks_and_compacted_hours() {
    let directory = tempfile::tempdir().unwrap();
    let store = HistoryStore::new(directory.path().to_owned());
    record(&store, 3_500..3_725);
    for (asked, seconds) in [(range(0, 9_000), 225), (range(3_555, 3_723), 168)] {
        with_reader(&store, |reader| {
            let totals = reader.totals(SHOP, asked);
            assert_eq!(totals.waits().of(SessionWait::Lock), 2 * seconds);
            assert_eq!(Vec::from_iter(totals.blockers.iter().map(|(_, total)| total.most)), [2]);
            assert_eq!(reader.loads(asked).databases[&SHOP], totals.waits());
            assert_eq!(reader.seconds(SHOP, asked).rows().count() as u64, 2 * seconds);
            let periods = reader.timeline(SHOP, asked, true).waits;
            assert_eq!(periods.iter().map(|(_, waits)| waits.total()).sum::<u64>(), 2 * seconds);
        });
    }
    assert_eq!(gaps(&store, range(3_500, 3_725)), []);
    let watched = range(3_500, 3_725);
    let created_later = with_reader(&store, |reader| reader.timeline(DatabaseId(SHOP.0 + 1), watched, true));
    let merged = MergedTimeline::new(&[(NODE, created_later)].into(), watched);
    assert_eq!(merged.gaps, [(watched, HistoryGap::BeforeFirst)]);
}

#[test]
fn a_crash_and_damage_leave_gaps_and_the_rest_stays() {
    let directory = tempfile::tempdir().unwrap();
    record(&HistoryStore::new(directory.path().to_owned()), 0..25);
    let store = HistoryStore::new(directory.path().to_owned());
    let path = store.directory.read().of_database(FIRST_HOUR, SHOP);
    let whole = fs::read(&path).unwrap();
    fs::write(&path, [&whole[..], &whole[..120]].concat()).unwrap();
    record(&store, 40..60);
    assert_eq!(gaps(&store, range(0, 60)), [(range(20, 40), HistoryGap::Lost(NODE))]);
    assert_eq!(with_reader(&store, |reader| reader.totals(SHOP, range(0, 60)).waits().total()), 80);

    let mut damaged = fs::read(&path).unwrap();
    damaged[110] ^= 1;
    fs::write(&path, damaged).unwrap();
    assert_eq!(gaps(&store, range(0, 60)), [(range(0, 60), HistoryGap::Lost(NODE))]);
}

#[test]
fn the_age_the_size_limit_and_a_drop_delete_history() {
    let directory = tempfile::tempdir().unwrap();
    let store = HistoryStore::new(directory.path().to_owned());
    let path = store.directory.read().of_database(FIRST_HOUR, SHOP);
    record(&store, 0..20);
    store.write(START_S + 20, 1, &|_| false);
    record(&store, 20..30);
    assert_eq!(gaps(&store, range(0, 30)), [(range(0, 30), HistoryGap::Lost(NODE))]);
    store.write(START_S + 20, DEFAULT_LIMIT, &|id| id == SHOP);
    assert!(!path.exists());
    store.write(START_S + HISTORY_KEEP_S + HOUR_S - 1, DEFAULT_LIMIT, &|_| false);
    assert_eq!(store.directory.read().hours().len(), 1);
    store.write(START_S + HISTORY_KEEP_S + HOUR_S, DEFAULT_LIMIT, &|_| false);
    assert_eq!(store.directory.read().hours().len(), 0);
}

#[test]
fn a_flood_of_different_statements_keeps_the_load_and_the_main_one() {
    let second = |at: u16| DatabaseHour::of_second(at, vec![waiter("main"), waiter(&format!("rare {at}"))]);
    let hour = DatabaseHour::merged((0..3_600).map(second).collect());
    assert_eq!(hour.waits().total(), 7_200);
    assert!(hour.samples.len() <= 1_001 && hour.samples.contains(&waiter("main")));
}

#[test]
fn a_week_of_100_busy_databases_fits_the_default_limit_and_is_cut_to_a_lower_one() {
    let directory = tempfile::tempdir().unwrap();
    let store = HistoryStore::new(directory.path().to_owned());
    let generated = HistoryStore::new(PathBuf::new());
    crate::busy_hour::record_busy_hour(&generated, SHOP, START_S);
    let hour = DatabaseHour::merged(generated.unwritten.lock().databases.pop_first().unwrap().1);
    let source = directory.path().join("source");
    let block = file::encode(&hour).unwrap();
    let week = range(0, HISTORY_KEEP_S);
    for at in FIRST_HOUR..FIRST_HOUR + HISTORY_KEEP_S / HOUR_S {
        let watched = vec![WatchedRun {
            from: 0,
            to: HOUR_S as u16,
            is_sampled: true,
            last_id: 100,
            nodes: vec![NODE],
        }];
        store.unwritten.lock().node.insert(at, vec![NodeHour { watched, primaries: Vec::new() }]);
        store.write(at * HOUR_S, DEFAULT_LIMIT, &|_| false);
    }
    // Each link counts with its size, like a file of its own, and the test writes no gigabyte.
    fs::write(&source, &block).unwrap();
    let hours = store.directory.read().hours();
    for (at, id) in hours.iter().flat_map(|at| (1..=100).map(move |id| (*at, DatabaseId(id)))) {
        fs::hard_link(&source, store.directory.read().of_database(at, id)).unwrap();
    }
    fs::remove_file(source).unwrap();
    store.write(week.to_s, DEFAULT_LIMIT, &|_| false);
    println!("an hour takes {} bytes, and the week {} MB", block.len(), bytes_below(directory.path()) >> 20);
    let loads = with_reader(&store, |reader| reader.loads(week).databases);
    assert_eq!(loads.len(), 100);
    assert!(loads.values().all(|waits| waits.total() == 168 * hour.waits().total()));
    assert!(bytes_below(directory.path()) <= DEFAULT_LIMIT);

    let lower = bytes_below(directory.path()) / 20 * 21;
    store.write(week.to_s, lower, &|_| false);
    assert!(bytes_below(directory.path()) <= lower / 10 * 9);
    let kept = with_reader(&store, |reader| reader.timeline(SHOP, week, true).sampled);
    assert!(
        matches!(kept[..], [newest] if newest.from_s > week.from_s && newest.to_s == week.to_s),
        "{kept:?}"
    );
}

#[test]
fn recorded_files() {
    let backend = BlockingBackend {
        pid: Some(1),
        role: "r".to_owned(),
        application: "a".to_owned(),
        wait: Some(SessionWait::IdleInTransaction),
        statement: "s".to_owned(),
    };
    let blocked = SessionSample { blocker: Some(Blocker::Backend(backend)), ..waiter("w") };
    let hour =
        DatabaseHour::merged(vec![DatabaseHour::of_second(5, vec![blocked.clone(), blocked, waiter("x")])]);
    let bytes = postcard::to_vec(&hour).unwrap();
    assert_eq!(postcard::from_bytes::<DatabaseHour>(&bytes).unwrap(), hour);
    quorate_recorded::records!("history-files")
        .postcard::<DatabaseHour>("database")
        .postcard::<NodeHour>("node")
        .check();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn a_changed_or_cut_file_gives_only_whole_blocks(at: usize, flip: u8, is_cut: bool) {
        let directory = tempfile::tempdir().unwrap();
        let hour = DatabaseHour::of_second(1, vec![waiter("a")]);
        let mut bytes = file::encode(&hour).unwrap().repeat(3);
        let at = at % bytes.len();
        bytes[at] ^= flip;
        bytes.truncate(if is_cut { at } else { bytes.len() });
        fs::write(directory.path().join("file"), bytes).unwrap();
        let contents = file::read::<DatabaseHour>(&directory.path().join("file"));
        prop_assert!(contents.blocks.iter().all(|block| *block == hour));
        prop_assert!(is_cut || contents.is_lost == (flip != 0));
    }
}
