//! The follower's part: is the primary of each following replica here, with WAL from the owner or from its archive.
//!
//! A replica gets only whole records that the owner's quorum has. So it is a prefix of every later history of the owner,
//! and never needs a rewind (safety:follower-prefix).

use crate::context::{FollowingReplica, GeoNode, monotonic_ms};
use crate::link::{CallFailure, QUICK};
use crate::remote_archive::{OpenArchive, RESERVE_PERCENT, RemoteDatabase};
use crate::replica_task;
use crate::sender::IDLE_ANSWER;
use crate::state::HistoryNews;
use crate::wire::{GetWal, HeldWal, WalAnswer, WalRequest};
use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use quorate_archive::branch::BranchFacts;
use quorate_archive::codec;
use quorate_archive::error::{ArchiveError, ArchiveResult};
use quorate_archive::log::local::LocalLog;
use quorate_archive::log::walker::RecordWalker;
use quorate_archive::names::{SegmentId, segment_start};
use quorate_archive::restore::ArchivedLogReader;
use quorate_archive::timelines::Timelines;
use quorate_archive::upstream::{Standby, WalFeed, WalSink};
use quorate_backup::DatabaseDescription;
use quorate_model::usage::UsageCounter;
use quorate_model::{Lsn, NodeId, Timeline};
use quorate_reconfig_agent::instance::{Instance, LogIdentity, PostmasterState};
use quorate_reconfig_agent::tunnel::{TunnelHandshake, TunnelReply};
use quorate_tasks::{report_success, waiting};
use quorate_transport::{PeerStream, StreamHandler, decode, encode, write_frame};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Between two requests of a busy database. Larger answers cost the owner less.
const PACE: Duration = Duration::from_millis(30);
/// For the standby's flush, which the next request reports.
const FLUSH_WAIT: Duration = Duration::from_millis(200);
/// The owner reads older WAL from its disk.
const BACKLOG_LIMIT: Duration = Duration::from_secs(45);
/// While the owner's primary changes, and after other failures.
const SHORT_PAUSE: Duration = Duration::from_millis(50);
const LONG_PAUSE: Duration = Duration::from_secs(1);
const OFFER_LASTS: Duration = Duration::from_secs(60);
/// On a full disk, a replica that has this much left to replay gets no more.
const MAX_BACKLOG_BYTES: u64 = 256 << 20;
/// A longer record is passed on before it is whole. If the owner's primary is lost just then, the replica is seeded anew.
const MAX_HELD_BYTES: usize = 32 << 20;

pub struct FollowHandler(pub Arc<GeoNode>);

#[async_trait::async_trait]
impl StreamHandler for FollowHandler {
    async fn accept(&self, from: NodeId, hello: Bytes, mut stream: PeerStream) {
        let node = self.0.clone();
        let hello: Option<TunnelHandshake> = decode(&hello).ok();
        let Some(hello) = hello.filter(|_| from == node.link.node) else { return };
        let replica = hello.replica;
        let serve = async move {
            let feed = RegionFeed::open(&node, hello).await?;
            write_frame(&mut stream, &encode(&TunnelReply::Accepted)).await.ok()?;
            Standby::new(stream).serve(&feed).await.ok()
        };
        let serve = waiting("the other region", serve.boxed());
        // The tunnel tries again.
        replica_task::run("geo.feed_replica", replica, &self.0.runtime, serve.boxed()).await;
    }
}

struct RegionFeed {
    remote: RemoteDatabase,
    instance: Instance,
    facts: BranchFacts,
    state: Arc<FollowingReplica>,
    replayed: parking_lot::Mutex<Lsn>,
}

/// Checks the WAL as it comes, and holds a record back until it is whole.
struct WalCursor {
    walker: RecordWalker,
    /// The standby has been given all before it.
    sent: Lsn,
    /// The bytes before the walker's position that it has not been given.
    held: BytesMut,
}

impl WalCursor {
    fn new(facts: BranchFacts, sent: Lsn) -> WalCursor {
        WalCursor {
            walker: RecordWalker::new(facts, segment_start(facts.segments, sent)),
            sent,
            held: BytesMut::new(),
        }
    }

    /// Takes what `bytes` add at `at`, and returns what may be sent of the WAL before `fork`.
    fn push(&mut self, (at, bytes): (Lsn, &[u8]), fork: Lsn) -> ArchiveResult<(Lsn, Bytes)> {
        let position = self.walker.position();
        let new = bytes.get(position.since(at) as usize..).unwrap_or_default();
        self.walker.feed(new, |_| ())?;
        self.held.extend_from_slice(new.get(self.sent.since(position) as usize..).unwrap_or_default());
        let whole =
            if self.held.len() > MAX_HELD_BYTES { self.walker.position() } else { self.walker.whole_until() };
        let (from, ready) = (self.sent, self.held.split_to(whole.min(fork).since(self.sent) as usize));
        self.sent = Lsn(from.0 + ready.len() as u64);
        Ok((from, ready.freeze()))
    }
}

/// Why a round has brought nothing.
enum FeedFailure {
    /// The next one may.
    Passing,
    Trouble(String),
    /// No later one will.
    Stranded(String),
}

impl From<ArchiveError> for FeedFailure {
    fn from(error: ArchiveError) -> FeedFailure {
        FeedFailure::Trouble(error.to_string())
    }
}

impl RegionFeed {
    async fn open(node: &Arc<GeoNode>, hello: TunnelHandshake) -> Option<RegionFeed> {
        let (map, instance) = (node.map(), node.parts.agent.instance(hello.replica)?);
        let remote = RemoteDatabase::of(node, &map, instance.database())?;
        let state = node.replica_state(&map.databases[&instance.database()], hello.replica);
        let LogIdentity { major, system, segments, .. } = instance.log_identity().await.ok()?;
        let (newest, directory) = (instance.newest_timeline().await.ok()?, instance.paths().wal());
        let own = quorate_tasks::spawn_blocking(move || LocalLog::open(directory, segments, newest))
            .await
            .ok()?
            .ok()?;
        {
            let mut wal = state.wal.lock();
            wal.learn(own.timelines);
            wal.revealed = wal.revealed.max(newest);
        }
        Some(RegionFeed {
            remote,
            instance,
            facts: BranchFacts { major, system, segments },
            state,
            replayed: Default::default(),
        })
    }

    /// False if it is from a former primary. After a longer one, the cursor begins anew: its last bytes may be behind the fork.
    fn learn(&self, told: Timelines, cursor: &mut WalCursor) -> Result<bool, FeedFailure> {
        match self.state.wal.lock().learn(told) {
            HistoryNews::Same => Ok(true),
            HistoryNews::Longer if cursor.walker.position() <= cursor.sent => Ok(true),
            HistoryNews::Longer => {
                *cursor = WalCursor::new(self.facts, cursor.sent);
                Ok(false)
            }
            HistoryNews::Stale => Ok(false),
            HistoryNews::Other => Err(FeedFailure::Stranded("its history is not the owner's".to_owned())),
        }
    }

    /// WAL that speaks of roles which this map lacks would make a promoted replica drop them.
    async fn has_roles(&self, version: u64) -> Result<(), FeedFailure> {
        let mut watch = self.remote.node.link.map.watch();
        let known = watch.wait_for(|map| {
            map.tenants.roles.get(&self.remote.server).map_or(0, |roles| roles.version) >= version
        });
        let late = || {
            FeedFailure::Trouble(
                "it waits for a change of the server's roles to reach this region".to_owned(),
            )
        };
        timeout(QUICK, known).await.is_ok().then_some(()).ok_or_else(late)
    }

    async fn pass_on(
        &self,
        cursor: &mut WalCursor,
        bytes: (Lsn, &[u8]),
        (timeline, to): (Timeline, &WalSink),
    ) -> ArchiveResult<()> {
        let is_full = || self.remote.node.parts.backups.free_bytes(RESERVE_PERCENT) == Some(0);
        while cursor.sent.since(*self.replayed.lock()) > MAX_BACKLOG_BYTES && is_full() {
            self.state.wal.lock().trouble =
                Some("the disk is full, so it first replays the WAL that it has".to_owned());
            sleep(LONG_PAUSE).await;
        }
        let fork = self.timelines().end_of(timeline).unwrap_or_default();
        let ready =
            cursor.push(bytes, fork).inspect_err(|_| *cursor = WalCursor::new(self.facts, cursor.sent));
        let (at, ready) = ready?;
        to.send(at, ready).await;
        Ok(())
    }

    async fn ask(&self, from: Lsn) -> Result<(WalAnswer, Bytes), CallFailure> {
        let is_running = matches!(*self.instance.process().borrow(), PostmasterState::Running { .. });
        let (request, is_behind) = {
            let wal = self.state.wal.lock();
            let holds = Some(wal.held).filter(|held| is_running && held.flushed > Lsn(0));
            let request = WalRequest {
                from,
                timeline: wal.timelines.current(),
                replica: self.instance.replica().0,
                holds,
            };
            (request, wal.owner_end > from)
        };
        let deadline = if is_behind { BACKLOG_LIMIT } else { IDLE_ANSWER + QUICK };
        self.remote.ask(GetWal(request), deadline).await
    }

    async fn round(&self, cursor: &mut WalCursor, standby: (Timeline, &WalSink)) -> Result<(), FeedFailure> {
        let (began, from) = (Instant::now(), cursor.walker.position());
        let (answer, packed) = match self.ask(from).await {
            Ok(answer) => answer,
            Err(CallFailure::Later(_)) => return Err(FeedFailure::Passing),
            Err(failure) => {
                if matches!(failure, CallFailure::Unanswered(_)) {
                    self.state.wal.lock().trouble = Some(failure.to_string());
                    // The trouble is the link's, whatever the store does.
                    let _ = self.read_archive(cursor, standby, None).await;
                }
                return Err(FeedFailure::Trouble(failure.to_string()));
            }
        };
        (self.remote.node.parts.count)(self.remote.server, UsageCounter::GeoWalBytes, packed.len() as u64);
        if let Some(history) = &answer.history {
            let told = Timelines::parse(answer.timeline, history.as_bytes()).unwrap_or(Timelines::FIRST);
            if !self.learn(told, cursor)? {
                return Err(FeedFailure::Passing);
            }
        }
        self.state.wal.lock().note_answer(answer.end, answer.now_ms, monotonic_ms());
        answer.sample.into_iter().for_each(|sample| self.state.wal.lock().note_sample(sample));
        if answer.is_gone {
            return self.read_archive(cursor, standby, Some(answer.roles)).await;
        }
        self.has_roles(answer.roles).await?;
        self.pass_on(cursor, (from, &codec::decode("WAL", &packed, None)?), standby).await?;
        self.state.wal.lock().trouble = None;
        if cursor.walker.position() >= answer.end {
            self.keep_offer().await;
            let _ = timeout(FLUSH_WAIT, self.until_flushed(cursor.sent)).await;
            sleep_until(began + PACE).await;
        }
        Ok(())
    }

    async fn until_flushed(&self, end: Lsn) {
        loop {
            let flushed = self.state.flushed.notified();
            if self.state.wal.lock().held.flushed >= end {
                return;
            }
            flushed.await;
        }
    }

    /// For the time when the link is down and the store is not.
    async fn keep_offer(&self) {
        let is_due = self.state.offer.lock().as_ref().is_none_or(|(at, _)| at.elapsed() > OFFER_LASTS);
        if is_due && let Ok(offer) = self.remote.offer().await {
            *self.state.offer.lock() = Some((Instant::now(), offer));
        }
    }

    /// `roles` is from the owner, who has said that only the archive can have the WAL. Without it the link is down.
    async fn read_archive(
        &self,
        cursor: &mut WalCursor,
        standby: (Timeline, &WalSink),
        roles: Option<u64>,
    ) -> Result<(), FeedFailure> {
        let offer = match roles {
            Some(_) => {
                self.remote.offer().await.map_err(|failure| FeedFailure::Trouble(failure.to_string()))?
            }
            None => self.state.offer.lock().clone().ok_or(FeedFailure::Passing)?.1,
        };
        let open = self.remote.open(&offer, roles.is_some(), Duration::ZERO).await?;
        let OpenArchive { archive, branch, keys } = open.ok_or(FeedFailure::Passing)?;
        let from = cursor.walker.position();
        let start = segment_start(self.facts.segments, from);
        let catalogue =
            branch.catalogue_from(SegmentId { start, timeline: self.timelines().at(start) }).await?;
        let is_older = self.timelines().continues(&catalogue.timelines);
        if !is_older && !self.learn(catalogue.timelines.clone(), cursor)? {
            return Err(FeedFailure::Passing);
        }
        let Some(run) =
            catalogue.runs.iter().find(|run| run.range.start <= start && from < run.range.end).cloned()
        else {
            return Err(match catalogue.runs.iter().any(|run| run.range.start > start) && roles.is_some() {
                true => FeedFailure::Stranded(format!("the owner no longer has the WAL from {from} on")),
                false => FeedFailure::Trouble(format!(
                    "the owner's archive does not have the WAL from {from} on yet"
                )),
            });
        };
        let version = match roles {
            Some(version) => version,
            None => DatabaseDescription::read(&archive, keys.as_ref()).await?.roles.version,
        };
        self.has_roles(version).await?;
        let whole_until_ms = u64::try_from(run.until.timestamp_millis()).unwrap_or(0);
        self.state.wal.lock().note_sample(HeldWal { flushed: run.range.end, whole_until_ms });
        let fork = self.timelines().end_of(standby.0).unwrap_or_default();
        let mut reader = ArchivedLogReader::new(&branch, Arc::new(catalogue), from..run.range.end.min(fork));
        while let Some((at, bytes)) = reader.next(|_| ()).await? {
            self.pass_on(cursor, (at, &bytes), standby).await?;
            self.state.wal.lock().trouble.take_if(|_| roles.is_some());
        }
        Ok(())
    }
}

impl WalFeed for RegionFeed {
    const KEEPALIVE_EVERY: Duration = Duration::from_secs(1);

    fn facts(&self) -> BranchFacts {
        self.facts
    }

    fn timelines(&self) -> Timelines {
        self.state.wal.lock().timelines.clone()
    }

    fn newest_timeline(&self) -> Timeline {
        self.state.wal.lock().revealed
    }

    fn end(&self) -> Lsn {
        let wal = self.state.wal.lock();
        wal.owner_end.max(wal.held.flushed)
    }

    /// It never fails: a standby without its primary would be restarted, and this one must stay ready for a failover.
    async fn read(&self, from: Lsn, timeline: Timeline, to: WalSink) -> ArchiveResult<()> {
        let (mut cursor, agent, mut stranded) =
            (WalCursor::new(self.facts, from), &self.remote.node.parts.agent, 0);
        loop {
            let timelines = self.timelines();
            let round = match (timelines.end_of(timeline), timelines.after(timeline)) {
                (Some(fork), Some((next, _))) if cursor.sent == fork => {
                    let mut wal = self.state.wal.lock();
                    wal.revealed = wal.revealed.max(next);
                    return Ok(());
                }
                (Some(fork), _) if cursor.sent < fork => self.round(&mut cursor, (timeline, &to)).await,
                _ => Err(FeedFailure::Stranded("its WAL goes on beyond the owner's history".to_owned())),
            };
            stranded = if matches!(round, Err(FeedFailure::Stranded(_))) { stranded + 1 } else { 0 };
            // A listing beside an archiver can miss an object.
            agent.set_stranded(self.instance.replica(), stranded >= 3);
            match round {
                Ok(()) => report_success(),
                Err(FeedFailure::Passing) => sleep(SHORT_PAUSE).await,
                Err(FeedFailure::Trouble(why) | FeedFailure::Stranded(why)) => {
                    self.state.wal.lock().trouble = Some(why);
                    sleep(LONG_PAUSE).await;
                }
            }
        }
    }

    fn note_report(&self, flushed: Lsn, replayed: Lsn) {
        *self.replayed.lock() = replayed;
        self.state.wal.lock().note_flush(flushed);
        self.state.flushed.notify_waiters();
    }
}
