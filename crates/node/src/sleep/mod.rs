//! Prepares this node's idle primaries for sleep, and offers them to the coordinator.
//!
//! While a database sleeps, the map checks its passwords and the archive is its only other source. So both get all that it
//! has first. If the archive is failing, the map records that it lacks the last commits.

mod idle;

use idle::{IdleBook, IdleSpell};
use quorate_admin::unlogged::{NO_TABLES, SLEPT_TABLES};
use quorate_backup::Backups;
use quorate_clock::unix_ms;
use quorate_model::sleep::SleepOffer;
use quorate_model::{Command, DatabaseId, GateReport, Lsn};
use quorate_partition_map::MapHandle;
use quorate_proxy::{Gate, Gates, SessionControl};
use quorate_reconfig_agent::agent::{Agent, SleepReadiness};
use quorate_transport::Peers;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const TICK: Duration = Duration::from_millis(250);
/// A smaller database writes all its buffers in a moment.
const CHECKPOINT_BYTES: u64 = 64 << 20;
const AT_ONCE: usize = 8;
/// After an obstacle. It doubles.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(16);

pub struct Sleeper {
    pub map: MapHandle,
    pub peers: Arc<Peers>,
    pub agent: Agent,
    pub gates: Arc<Gates>,
    pub sessions: SessionControl,
    pub backups: Backups,
    pub geo: quorate_geo::Geo,
}

/// The attempts to prepare one database.
struct SleepAttempts {
    spell: IdleSpell,
    pause: Duration,
    /// `None` while one runs.
    next: Option<Instant>,
}

impl Sleeper {
    /// Runs until it is dropped.
    pub async fn run(self) {
        let (this, began, mut book) = (Arc::new(self), Instant::now(), IdleBook::default());
        let (mut attempts, mut running) = (BTreeMap::<DatabaseId, SleepAttempts>::new(), JoinSet::new());
        loop {
            tokio::select! {
                () = sleep(TICK) => {}
                Some(Ok((id, spell, readiness))) = running.join_next() => {
                    if let Some(of) = attempts.get_mut(&id).filter(|of| of.spell == spell) {
                        this.agent.set_sleep_readiness(id, readiness);
                        (of.next, of.pause) = (Some(Instant::now() + of.pause), LONGEST_PAUSE.min(2 * of.pause));
                    }
                }
            }
            let (map, now_ms) = (this.map.last_known(), began.elapsed().as_millis() as u64);
            let idle = |gate: Arc<Gate>| {
                let GateReport::Open(epoch) = gate.report() else { return None };
                Some((gate.database(), epoch.term(), gate.uses()?))
            };
            book.observe(this.gates.all().into_iter().filter_map(idle), now_ms);
            let due = book.due(&map, now_ms, unix_ms());
            attempts.retain(|id, of| {
                let is_current = due.contains(id) && book.0.get(id) == Some(&of.spell);
                if !is_current {
                    this.agent.set_sleep_readiness(*id, SleepReadiness::NotDue);
                }
                is_current
            });
            for (id, spell) in due.into_iter().filter_map(|id| Some((id, *book.0.get(&id)?))) {
                let of = attempts.entry(id).or_insert(SleepAttempts {
                    spell,
                    pause: FIRST_PAUSE,
                    next: Some(Instant::now()),
                });
                let is_stable = map.databases.get(&id).is_some_and(|database| database.is_stable());
                if is_stable
                    && running.len() < AT_ONCE
                    && of.next.take_if(|at| *at <= Instant::now()).is_some()
                {
                    let (this, IdleSpell { term, uses, .. }) = (this.clone(), spell);
                    running.spawn(async move {
                        let ready = |offer| SleepReadiness::Ready { term, uses, offer };
                        (id, spell, this.prepare(id).await.map_or_else(SleepReadiness::KeptAwake, ready))
                    });
                }
            }
        }
    }

    /// The error is what keeps the database awake.
    async fn prepare(&self, id: DatabaseId) -> Result<SleepOffer, String> {
        let (map, moved) = (self.map.last_known(), || "a change of its primary".to_owned());
        let database = map.databases.get(&id).ok_or_else(moved)?;
        let (gate, instance) =
            self.gates.find(id).zip(self.agent.instance(database.current.primary)).ok_or_else(moved)?;
        let work = map.work_before_sleep(database, unix_ms()).map(str::to_owned);
        if let Some(work) = work.or_else(|| self.backups.job_of(id)) {
            return Err(work);
        }
        if let Some(work) = instance.running_work().await.map_err(|error| error.to_string())? {
            return Err(work);
        }
        if gate.sessions() > 0 {
            let (movable, pinned) = self.sessions.movable(id).await;
            let unknown = (movable < gate.sessions())
                .then(|| "a session of the other region, or of a silent node".to_owned());
            pinned.map(|state| format!("a session with {state}")).or(unknown).map_or(Ok(()), Err)?;
        }
        // A statement that will switch the database over names these tables without waking it.
        let tables = match instance.unlogged_tables(&database.name).await {
            Ok(tables) if tables.is_empty() => NO_TABLES.to_owned(),
            Ok(tables) => tables,
            Err(_) => String::new(),
        };
        if map.database_fact(id, SLEPT_TABLES).unwrap_or_default() != tables {
            let facts = [(SLEPT_TABLES.to_owned(), tables)].into();
            let record = Command::SetDatabaseFacts { database: id, facts };
            self.map.propose(record).await.map_err(|error| error.to_string())?;
        }
        // Budgets and billing use this size for the whole sleep.
        instance.refresh_size().await;
        // The stop has a deadline, past which unlogged tables would be emptied.
        if instance.size_bytes() > CHECKPOINT_BYTES {
            instance.checkpoint().await.map_err(|error| error.to_string())?;
        }
        let signature = map.server_signature(database);
        quorate_tenancy::follow_server(&self.peers, id).await.map_err(|why| format!("its roles: {why}"))?;
        if let Some(why) = gate.sync_trouble.lock().as_ref() {
            return Err(format!("its roles: {why}"));
        }
        let end = match database.current.is_single() {
            true => Lsn(0),
            false => self.agent.quorum_end(id, database.epoch.term()).ok_or_else(moved)?,
        };
        let archive = map.backups.written(id);
        let can_archive = archive.is_some_and(|record| !record.is_failing) && !database.current.is_single();
        if can_archive {
            self.backups.flush(id).await.map_err(|why| format!("its archive: {why}"))?;
        }
        if self.geo.is_catching_up(id, end) {
            return Err("its copies in the other region, which are catching up".to_owned());
        }
        if archive.is_some()
            && let Some(command) = self.map.last_known().record_archive_before_sleep(id, end, can_archive)
        {
            self.map.propose(command).await.map_err(|error| format!("the cluster map: {error}"))?;
        }
        Ok(SleepOffer { signature, end, size_bytes: instance.size_bytes() })
    }
}
