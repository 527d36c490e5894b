//! The relay between two pipes: every byte arrives, in order, whatever the sizes of reads and writes.

use super::nodes::LONG;
use crate::tunnel::parser::ReplicationEvent;
use crate::tunnel::relay::{RelayEnd, RelayObserver, RelaySocket, ReplicationRelay};
use crate::tunnel::telemetry::{self, TunnelTraffic};
use parking_lot::Mutex;
use quorate_model::Lsn;
use quorate_transport::LocalStream;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout};

impl RelaySocket for DuplexStream {}

#[derive(Clone, Default)]
struct Seen(Arc<Mutex<(Vec<ReplicationEvent>, u32)>>);

impl RelayObserver for Seen {
    fn on_event(&mut self, event: ReplicationEvent) {
        self.0.lock().0.push(event);
    }
    fn delivered_to_primary(&mut self) {
        self.0.lock().1 += 1;
    }
}

fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    [&[kind][..], &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

fn wal(end: u64, length: usize, rng: &mut StdRng) -> Vec<u8> {
    let mut body = [b"w", &0u64.to_be_bytes()[..], &end.to_be_bytes(), &[0; 8]].concat();
    body.extend((0..length).map(|_| rng.random::<u8>()));
    message(b'd', &body)
}

fn status(flush: u64) -> Vec<u8> {
    message(b'd', &[b"r", &[0; 8][..], &flush.to_be_bytes(), &[0; 17]].concat())
}

type Writer = tokio::io::WriteHalf<DuplexStream>;

async fn write_in_pieces(mut pipe: Writer, bytes: Vec<u8>, seed: u64) -> Writer {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        let (piece, tail) = rest.split_at(rng.random_range(1..=rest.len().min(90_000)));
        pipe.write_all(piece).await.unwrap();
        rest = tail;
    }
    pipe
}

#[tokio::test]
async fn bytes_arrive_as_they_were_sent() {
    for seed in 0..20 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut down = message(b'W', &[0, 0, 0]);
        let mut up = Vec::new();
        let mut expected = vec![ReplicationEvent::CopyBothBegan];
        for i in 1..60 {
            let length = if i % 10 == 0 { rng.random_range(0..300_000) } else { rng.random_range(0..500) };
            down.extend(wal(i, length, &mut rng));
            expected.push(ReplicationEvent::Received { end: Lsn(i), shipped: Some(Lsn(length as u64)) });
            up.extend(status(i));
        }
        let pipe = rng.random_range(1..100_000);
        let ((standby, standby_end), (primary, primary_end)) = (duplex(pipe), duplex(pipe));
        let seen = Seen::default();
        // The instance's greeting was read before the relay started.
        let first = rng.random_range(1..20);
        let relay = ReplicationRelay::new(
            standby_end,
            primary_end,
            seen.clone(),
            &down[..first],
            TunnelTraffic::new(telemetry::TunnelEnd::Upstream),
        )
        .unwrap();
        let relay = tokio::spawn(relay);
        let (mut from_relay, to_relay) = tokio::io::split(standby);
        let (mut up_out, down_in) = tokio::io::split(primary);
        let writing = tokio::spawn(write_in_pieces(down_in, down[first..].to_vec(), seed));
        let mut received = vec![0; down.len()];
        from_relay.read_exact(&mut received).await.unwrap();
        assert!(received == down, "seed {seed}");
        let acknowledging = tokio::spawn(write_in_pieces(to_relay, up.clone(), seed));
        let mut received = vec![0; up.len()];
        up_out.read_exact(&mut received).await.unwrap();
        assert!(received == up, "seed {seed}");
        let _to_relay = acknowledging.await.unwrap();
        // The last bytes of a closed side are delivered.
        let mut down_in = writing.await.unwrap();
        down_in.write_all(b"E\0\0\0\x04").await.unwrap();
        drop((down_in, up_out));
        let mut last = Vec::new();
        from_relay.read_to_end(&mut last).await.unwrap();
        assert_eq!(last, b"E\0\0\0\x04");
        assert!(matches!(relay.await.unwrap(), RelayEnd::Primary));
        let (events, delivered) = std::mem::take(&mut *seen.0.lock());
        let heard: Vec<_> =
            events.iter().filter(|s| !matches!(s, ReplicationEvent::Flushed { .. })).copied().collect();
        expected.push(ReplicationEvent::CopyBothEnded);
        assert_eq!(heard, expected);
        assert_eq!(events.iter().filter(|s| matches!(s, ReplicationEvent::Flushed { .. })).count(), 59);
        assert!(delivered > 0);
    }
}

/// Pauses reads from the primary until a given time.
#[derive(Clone)]
struct Waits(Arc<Mutex<Instant>>);

impl Waits {
    fn indefinitely() -> Waits {
        Waits(Arc::new(Mutex::new(Instant::now() + LONG * 100)))
    }

    /// Moves the end of the pause to the near future and returns it. The report makes the relay reset its timer.
    async fn end_soon(&self, standby: &mut DuplexStream) -> Instant {
        let due = Instant::now() + Duration::from_millis(20);
        *self.0.lock() = due;
        standby.write_all(&status(1)).await.unwrap();
        due
    }
}

impl RelayObserver for Waits {
    fn on_event(&mut self, _event: ReplicationEvent) {}
    fn waits_until(&self) -> Option<Instant> {
        Some(*self.0.lock()).filter(|until| *until > Instant::now())
    }
}

#[tokio::test]
async fn batched_wal_arrives_in_one_piece_when_due() {
    let ((mut standby, standby_end), (mut primary, primary_end)) = (duplex(100_000), duplex(100_000));
    let waits = Waits::indefinitely();
    let relay = ReplicationRelay::new(
        standby_end,
        primary_end,
        waits.clone(),
        &[],
        TunnelTraffic::new(telemetry::TunnelEnd::Upstream),
    )
    .unwrap();
    let relay = tokio::spawn(relay);
    let mut rng = StdRng::seed_from_u64(1);
    let pieces = [message(b'W', &[0, 0, 0]), wal(1, 100, &mut rng), wal(2, 100, &mut rng)];
    for piece in &pieces {
        primary.write_all(piece).await.unwrap();
        tokio::task::yield_now().await;
    }
    standby.write_all(&status(1)).await.unwrap();
    let mut report = vec![0; status(1).len()];
    timeout(LONG, primary.read_exact(&mut report)).await.expect("the other direction does not wait").unwrap();
    let mut received = vec![0; 1000];
    let early = timeout(Duration::from_millis(50), standby.read(&mut received)).await;
    assert!(early.is_err(), "before it is due: {early:?}");
    let turn = waits.end_soon(&mut standby).await;
    let length = standby.read(&mut received).await.unwrap();
    assert!(Instant::now() >= turn);
    assert!(received[..length] == pieces.concat(), "{length} bytes at once");
    drop((standby, primary));
    relay.await.unwrap();
}

/// Holds what the primary sent back until a position is reached.
struct Holds(Arc<AtomicU64>, Option<Lsn>);

impl RelayObserver for Holds {
    fn on_event(&mut self, event: ReplicationEvent) {
        if let ReplicationEvent::Received { shipped: Some(shipped), .. } = event {
            self.1 = Some(shipped);
        }
    }
    fn holds_until(&mut self) -> Option<Instant> {
        let waits = self.1.is_some_and(|end| end.0 > self.0.load(Ordering::SeqCst));
        waits.then(|| Instant::now() + Duration::from_millis(2))
    }
}

#[tokio::test]
async fn held_wal_arrives_complete_and_does_not_block_reports() {
    let ((mut standby, standby_end), (mut primary, primary_end)) = (duplex(500_000), duplex(500_000));
    let reached = Arc::new(AtomicU64::new(0));
    let holds = Holds(reached.clone(), None);
    let relay = ReplicationRelay::new(
        standby_end,
        primary_end,
        holds,
        &[],
        TunnelTraffic::new(telemetry::TunnelEnd::Upstream),
    )
    .unwrap();
    let relay = tokio::spawn(relay);
    let mut rng = StdRng::seed_from_u64(2);
    // More than one buffer takes.
    let pieces = [message(b'W', &[0, 0, 0]), wal(1, 100, &mut rng), wal(2, 200_000, &mut rng)].concat();
    primary.write_all(&pieces).await.unwrap();
    standby.write_all(&status(1)).await.unwrap();
    let mut report = vec![0; status(1).len()];
    primary.read_exact(&mut report).await.unwrap();
    let mut received = vec![0; pieces.len()];
    let early = timeout(Duration::from_millis(100), standby.read(&mut received)).await;
    assert!(early.is_err(), "before it may: {early:?}");
    reached.store(200_000, Ordering::SeqCst);
    standby.read_exact(&mut received).await.unwrap();
    assert!(received == pieces);
    drop((standby, primary));
    relay.await.unwrap();
}

/// Filters reports as the standby's end does.
struct Thins;

impl RelayObserver for Thins {
    fn on_event(&mut self, _event: ReplicationEvent) {}
    fn filters_reports(&self) -> bool {
        true
    }
}

fn applied(flush: u64, apply: u64) -> Vec<u8> {
    let positions = [flush, flush, apply].map(u64::to_be_bytes).concat();
    message(b'd', &[b"r", &positions[..], &[0; 9]].concat())
}

#[tokio::test]
async fn a_report_of_what_was_applied_waits_for_the_next_one_a_moment() {
    let ((mut standby, standby_end), (mut primary, primary_end)) = (duplex(100_000), duplex(100_000));
    let relay = ReplicationRelay::new(
        standby_end,
        primary_end,
        Thins,
        &[],
        TunnelTraffic::new(telemetry::TunnelEnd::Downstream),
    )
    .unwrap();
    let relay = tokio::spawn(relay);
    primary.write_all(&message(b'W', &[0, 0, 0])).await.unwrap();
    standby.read_exact(&mut [0; 8]).await.unwrap();
    let mut report = vec![0; applied(0, 0).len()];
    standby.write_all(&applied(100, 50)).await.unwrap();
    primary.read_exact(&mut report).await.unwrap();
    assert!(report == applied(100, 50), "a flush goes at once");
    // The report is sent when its delay expires.
    standby.write_all(&applied(100, 100)).await.unwrap();
    let limit = Duration::from_secs(10);
    timeout(limit, primary.read_exact(&mut report)).await.expect("it never comes").unwrap();
    assert!(report == applied(100, 100));
    let mut superseded = 0;
    for flush in 101..1000 {
        standby.write_all(&applied(flush, flush - 1)).await.unwrap();
        primary.read_exact(&mut report).await.unwrap();
        if report != applied(flush, flush - 1) {
            // The test was descheduled for longer than the delay.
            assert!(report == applied(flush - 1, flush - 1));
            primary.read_exact(&mut report).await.unwrap();
            assert!(report == applied(flush, flush - 1));
        } else if flush > 101 {
            superseded += 1;
        }
        standby.write_all(&applied(flush, flush)).await.unwrap();
        for _ in 0..4 {
            tokio::task::yield_now().await;
        }
    }
    assert!(superseded > 0);
    timeout(limit, primary.read_exact(&mut report)).await.expect("it never comes").unwrap();
    assert!(report == applied(999, 999), "the last one comes");
    drop((standby, primary));
    relay.await.unwrap();
}

/// Counts how often it is woken.
struct Counted<F>(F, Arc<AtomicU32>);

impl<F: Future + Unpin> Future for Counted<F> {
    type Output = F::Output;
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        self.1.fetch_add(1, Ordering::SeqCst);
        Pin::new(&mut self.0).poll(cx)
    }
}

/// Reads up to the report of this flush, skipping earlier reports whose delay expired.
async fn read_report(primary: &mut DuplexStream, flush: u64) -> Vec<u8> {
    let mut report = vec![0; applied(0, 0).len()];
    while report[14..22] != flush.to_be_bytes() {
        timeout(Duration::from_secs(10), primary.read_exact(&mut report))
            .await
            .expect("it never comes")
            .unwrap();
    }
    report
}

/// Counts wake-ups within a millisecond. `None` if the test was descheduled and a timer may have caused them.
async fn wakes(woken: &AtomicU32, act: impl AsyncFnOnce()) -> Option<u32> {
    // Let earlier wake-ups finish.
    sleep(Duration::from_millis(1)).await;
    let (began, before) = (Instant::now(), woken.load(Ordering::SeqCst));
    act().await;
    sleep(Duration::from_millis(1)).await;
    let more = woken.load(Ordering::SeqCst) - before;
    (more == 0 || began.elapsed() < Duration::from_millis(3)).then_some(more)
}

#[tokio::test]
async fn a_fully_flushed_standby_does_not_wake_the_relay() {
    let ((mut primary, primary_end), (mut standby, standby_end)) =
        (duplex(100_000), UnixStream::pair().unwrap());
    let standby_end = LocalStream::try_from(standby_end).unwrap();
    let relay = ReplicationRelay::new(
        standby_end,
        primary_end,
        Thins,
        &[],
        TunnelTraffic::new(telemetry::TunnelEnd::Downstream),
    );
    let woken = Arc::new(AtomicU32::new(0));
    let relay = tokio::spawn(Counted(relay.unwrap(), woken.clone()));
    let mut rng = StdRng::seed_from_u64(3);
    primary.write_all(&message(b'W', &[0, 0, 0])).await.unwrap();
    standby.read_exact(&mut [0; 8]).await.unwrap();
    let mut log = vec![0; wal(0, 100, &mut rng).len()];
    let (mut silent, mut heard) = (0, 0);
    let begun = Instant::now();
    while heard == 0 || silent == 0 {
        assert!(begun.elapsed() < LONG, "{heard} and {silent}");
        // Each round sends and flushes the same WAL.
        primary.write_all(&wal(100, 100, &mut rng)).await.unwrap();
        standby.read_exact(&mut log).await.unwrap();
        // After a partial flush, reads continue.
        standby.write_all(&applied(99, 0)).await.unwrap();
        read_report(&mut primary, 99).await;
        heard += u32::from(
            wakes(&woken, async || standby.write_all(&applied(99, 1)).await.unwrap()).await > Some(0),
        );
        standby.write_all(&applied(100, 1)).await.unwrap();
        read_report(&mut primary, 100).await;
        silent += u32::from(
            wakes(&woken, async || standby.write_all(&applied(100, 100)).await.unwrap()).await == Some(0),
        );
    }
    assert!(read_report(&mut primary, 100).await == applied(100, 100), "the last one comes");
    drop((standby, primary));
    relay.await.unwrap();
}

#[tokio::test]
async fn batched_wal_does_not_wake_the_relay() {
    let ((mut standby, standby_end), (mut primary, primary_end)) =
        (duplex(100_000), UnixStream::pair().unwrap());
    let waits = Waits::indefinitely();
    let primary_end = LocalStream::try_from(primary_end).unwrap();
    let relay = ReplicationRelay::new(
        standby_end,
        primary_end,
        waits.clone(),
        &[],
        TunnelTraffic::new(telemetry::TunnelEnd::Upstream),
    );
    let woken = Arc::new(AtomicU32::new(0));
    let relay = tokio::spawn(Counted(relay.unwrap(), woken.clone()));
    let mut rng = StdRng::seed_from_u64(4);
    let mut sent = message(b'W', &[0, 0, 0]);
    primary.write_all(&sent).await.unwrap();
    let mut silent = 0;
    for _ in 0..20 {
        let piece = wal(1, 100, &mut rng);
        silent +=
            u32::from(wakes(&woken, async || primary.write_all(&piece).await.unwrap()).await == Some(0));
        sent.extend(piece);
    }
    assert!(silent > 0);
    let turn = waits.end_soon(&mut standby).await;
    let mut received = vec![0; sent.len()];
    standby.read_exact(&mut received).await.unwrap();
    assert!(Instant::now() >= turn && received == sent);
    // Reads have resumed.
    let piece = wal(2, 100, &mut rng);
    primary.write_all(&piece).await.unwrap();
    timeout(Duration::from_secs(10), standby.read_exact(&mut received[..piece.len()]))
        .await
        .unwrap()
        .unwrap();
    assert!(received[..piece.len()] == piece);
    drop((standby, primary));
    relay.await.unwrap();
}

struct AtPrimary;

impl RelayObserver for AtPrimary {
    fn on_event(&mut self, _: ReplicationEvent) {}
    fn confirms_copy_done(&self) -> bool {
        true
    }
}

#[tokio::test]
async fn only_the_end_of_a_timeline_is_confirmed_without_the_standby() {
    for (last, reply) in [(b'c', message(b'c', &[])), (b'E', Vec::new()), (b'C', Vec::new())] {
        let ((mut standby, standby_end), (mut primary, primary_end)) = (duplex(100), duplex(100));
        let traffic = TunnelTraffic::new(telemetry::TunnelEnd::Upstream);
        tokio::spawn(ReplicationRelay::new(standby_end, primary_end, AtPrimary, &[], traffic).unwrap());
        let mut stream = [message(b'W', &[0, 0, 0]), message(last, &[])].concat();
        primary.write_all(&stream).await.unwrap();
        standby.read_exact(&mut stream).await.unwrap();
        drop(standby);
        let mut received = Vec::new();
        primary.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, reply);
    }
}
