//! Measures simulated rings of 10, 100 and 1,000 nodes and prints a table. `--document FILE` also writes it.

use quorate_model::NodeId;
use quorate_ring::sim::{RingRecord, VirtualRing};
use rustix::time::{ClockId, clock_gettime};
use std::alloc::{GlobalAlloc, Layout, System};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

const LEADER: NodeId = NodeId(1);
const SEED: u64 = 1;
/// Nodes, and whether all of them relay.
const RINGS: [(u16, bool); 4] = [(10, true), (100, true), (1_000, true), (100, false)];
const HEADING: &str = "| Nodes | 10 | 100 | 1,000 | 100, as in 0.5 |\n|---|---|---|---|---|\n";

static HEAP: AtomicUsize = AtomicUsize::new(0);

struct Counting;

// SAFETY: every call is passed to the system's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        HEAP.fetch_add(layout.size(), Ordering::Relaxed);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        HEAP.fetch_sub(layout.size(), Ordering::Relaxed);
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn main() -> std::io::Result<()> {
    let document = match &std::env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => None,
        [flag, path] if flag == "--document" => Some(path.clone()),
        _ => return Err(std::io::Error::other("usage: sim-ring [--document FILE]")),
    };
    let columns = RINGS.map(|(size, all_relay)| measure(size, all_relay));
    let mut table = HEADING.to_owned();
    for (row, (name, _)) in columns[0].iter().enumerate() {
        let cells: Vec<&str> = columns.iter().map(|column| column[row].1.as_str()).collect();
        table += &format!("| {name} | {} |\n", cells.join(" | "));
    }
    print!("{table}");
    document.map_or(Ok(()), |path| std::fs::write(path, table))
}

/// One ring goes through all faults in turn. Returns the rows' names and values.
fn measure(size: u16, all_relay: bool) -> Vec<(String, String)> {
    let mut rows = Vec::new();
    let mut row = |name: &str, value: String| {
        eprintln!("{size} nodes: {name}: {value}");
        rows.push((name.to_owned(), value));
    };
    let (nodes, heap) = (u64::from(size), HEAP.load(Ordering::Relaxed));
    let mut ring = VirtualRing::start(size, LEADER, all_relay, SEED);
    let mut overflowed = 0;
    let mut take = |ring: &mut VirtualRing| {
        let record = ring.take_record();
        overflowed += record.overflowed;
        record
    };
    let before = processor_us();
    ring.run(2_000);
    let used = processor_us() - before;
    row("At rest: datagrams a second, mean / busiest node; kB a second", traffic(&take(&mut ring)));
    row("At rest: processor a node, µs a second", (used / 2 / nodes).to_string());
    row(
        "At rest: memory a node, kB",
        ((HEAP.load(Ordering::Relaxed) - heap) as u64 / nodes / 1_000).to_string(),
    );

    let run = |count: u64| (nodes / 2..).take(count as usize).map(NodeId).collect::<BTreeSet<_>>();
    let rack = (nodes / 5).min(40);
    let scattered = (2..=nodes).step_by((nodes / rack) as usize).map(NodeId).collect();
    for (name, lost, is_cut) in [
        ("One node killed", run(1), false),
        ("A rack killed, consecutive ids", run(rack), false),
        ("A rack killed, scattered ids", scattered, false),
        ("A rack cut off, consecutive ids", run(rack), true),
        ("A third killed, consecutive ids", run(nodes / 3), false),
    ] {
        if is_cut {
            ring.cut_off = lost.clone();
        } else {
            ring.kill(&lost);
        }
        let agreed = ring.agree_on(&lost);
        let found = take(&mut ring);
        ring.run(1_500);
        let meanwhile = take(&mut ring);
        if is_cut {
            ring.cut_off.clear();
        } else {
            ring.restart(&lost);
        }
        let whole = ring.agree_on(&BTreeSet::new());
        // Until the returns are no longer repeated.
        ring.run(5_000);
        let records = [&found, &meanwhile, &take(&mut ring)];
        let accused: BTreeSet<_> =
            records.iter().flat_map(|r| r.told.keys()).filter(|n| !lost.contains(n)).collect();
        let told: Option<Vec<u64>> = lost.iter().map(|node| found.told.get(node).copied()).collect();
        let last = told.and_then(|told| told.into_iter().max());
        row(
            &format!("**{name}**: the leader / every node knows of all, ms"),
            format!("{} / {}", ms(last), ms(agreed)),
        );
        row("… traffic while they are away", traffic(&meanwhile));
        row("… whole after their return, ms; others accused", format!("{}; {}", ms(whole), accused.len()));
    }

    for pause_ms in [200, 1_000] {
        let paused: BTreeSet<_> = (2..=nodes).step_by(10).map(NodeId).collect();
        paused.iter().for_each(|node| ring.pause(*node, pause_ms));
        ring.run(pause_ms + 1_000);
        let told = take(&mut ring).told;
        let others = told.keys().filter(|node| !paused.contains(node)).count();
        row(
            &format!("**A tenth paused for {pause_ms} ms**: of them / others accused"),
            format!("{} / {others}", told.len() - others),
        );
    }
    ring.run(4_000);
    take(&mut ring);
    for percent in [5, 10, 20] {
        ring.loss = f64::from(percent) / 100.0;
        ring.run(10_000);
        let record = take(&mut ring);
        row(
            &format!("**{percent} % of datagrams lost** for 10 s: nodes accused"),
            record.told.len().to_string(),
        );
        row("… traffic", traffic(&record));
    }
    row("Datagrams dropped at full sockets, in all of this", overflowed.to_string());
    rows
}

fn traffic(record: &RingRecord) -> String {
    let kb = record.bytes / record.ms / record.sent.len() as u64;
    format!("{} / {}; {kb}", record.mean_rate(), record.top_rate())
}

fn ms(ms: Option<u64>) -> String {
    ms.map_or("never".to_owned(), |ms| ms.to_string())
}

fn processor_us() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    (time.tv_sec * 1_000_000 + time.tv_nsec / 1_000).unsigned_abs()
}
