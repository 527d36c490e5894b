//! Measures the machine and its replicas, and tells gates and kernel what each database may use. The rules are those of
//! [`quorate_throttle`].
//!
//! A [`watcher`] for each replica writes its use on the [`board`] and enforces the limits that concern it alone. The
//! [`cycle`] evaluates the whole machine from the board. Its verdicts on secondaries go to their primaries'
//! nodes by the [`exchange`]. For a server's budget, [`sibling_reports`] tell its nodes what its other databases use.

mod board;
mod cycle;
pub mod exchange;
mod files;
mod incidents;
pub mod machine;
mod metering;
mod oversized;
mod records;
mod relief;
mod replay_lag;
mod shares;
mod sibling_reports;
mod siblings;
mod usage_file;
mod victims;
mod watcher;
mod wraparound;

pub use metering::UsageMeter;
pub use records::Condition;
pub use shares::clean_up;

use board::Board;
use cycle::Cycle;
use machine::Sensors;
use quorate_clock::unix_ms;
use quorate_config::ThrottleConfig;
use quorate_model::disk::replica_disk;
use quorate_model::{NodeId, PartitionMap, ReplicaId, ReplicaReport, RunState, Term};
use quorate_partition_map::MapHandle;
use quorate_proxy::Gates;
use quorate_reconfig_agent::agent::Agent;
use quorate_reconfig_agent::instance::Instance;
use quorate_throttle::replay::ReplayLoad;
use quorate_transport::Peers;
use records::{Judged, Tenant};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// Statements beyond their tenants' shares that may run on each processor.
const PLACES_PER_CORE: u64 = 32;
const CATCHING_UP_BYTES: u64 = 16 << 20;

pub struct GovernorParts {
    pub node: NodeId,
    pub config: ThrottleConfig,
    pub replicas_dir: PathBuf,
    pub map: MapHandle,
    pub peers: Arc<Peers>,
    pub agent: Agent,
    pub gates: Arc<Gates>,
    /// For `/healthz`.
    pub condition: watch::Sender<Condition>,
}

pub fn start(parts: GovernorParts, stop: &CancellationToken) -> Arc<UsageMeter> {
    let board =
        Arc::new(Board::new(parts.node, &parts.config, machine::millicores(&parts.config), &parts.gates));
    let shares = shares::open(&board);
    let meter = Arc::new(UsageMeter::new(Arc::clone(&board), parts.map.clone(), parts.agent.clone()));
    exchange::serve(&parts.peers, &board, &meter);
    let mut governor = Governor { board: Arc::clone(&board), watchers: BTreeMap::new(), parts };
    // The first sessions must find their limits.
    governor.follow(&governor.parts.map.last_known());
    let GovernorParts { map, peers, condition, agent, .. } = &governor.parts;
    let relief = relief::run(Arc::clone(&board), map.clone(), Arc::clone(peers), condition.clone());
    let incidents = incidents::record(Arc::clone(&board), governor.parts.map.clone());
    let reports = sibling_reports::run(Arc::clone(&board), map.clone(), Arc::clone(peers), agent.clone());
    let (usage_file, metered) = (usage_file::run(Arc::clone(&board), agent.clone()), Arc::clone(&meter));
    tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
        tokio::join!(governor.run(), incidents, shares, relief, reports, usage_file, metered.run())
    }));
    meter
}

struct Governor {
    parts: GovernorParts,
    board: Arc<Board>,
    watchers: BTreeMap<ReplicaId, (Instance, AbortOnDropHandle<()>)>,
}

impl Governor {
    async fn run(mut self) {
        let sensors = Sensors::new(self.parts.replicas_dir.clone(), Arc::clone(&self.board));
        let mut cycle = Cycle::new(&self.parts.config);
        let mut replay = replay_lag::ReplayVerdicts::default();
        let mut wraparound = wraparound::WraparoundVerdicts::default();
        let mut sender = exchange::VerdictSender::new(Arc::clone(&self.parts.peers));
        let (mut map, began) = (self.parts.map.watch(), Instant::now());
        let mut next = began;
        loop {
            tokio::select! {
                changed = map.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let now = Arc::clone(&map.borrow_and_update());
                    self.follow(&now);
                    continue;
                }
                () = tokio::time::sleep_until(next) => {}
            }
            let now = Arc::clone(&map.borrow());
            self.follow(&now);
            let readings = sensors.read().await;
            let judged = self.judged();
            let mut ruling = cycle.step(began.elapsed().as_millis() as u64, unix_ms(), &readings, &judged);
            ruling.verdicts.extend(replay.step(unix_ms(), &judged));
            ruling.verdicts.extend(wraparound.step(unix_ms(), &judged));
            next = Instant::now() + ruling.attention.space_every.unwrap_or(Duration::from_secs(1));
            self.board.post(ruling);
            sender.send(&now, &self.board);
        }
    }

    /// Gives each local replica that does not sleep its objective and a watcher.
    fn follow(&mut self, map: &PartitionMap) {
        let GovernorParts { node, agent, gates, .. } = &self.parts;
        let tenants =
            map.databases.on_node(*node).filter(|database| !database.is_asleep()).filter_map(|database| {
                let replica = database.replicas_on(*node).max()?;
                let (name, objective) = (map.full_name(database), map.objective(database));
                let is_primary = database.current.primary == replica;
                Some(Tenant {
                    database: database.id,
                    server: database.server,
                    replica,
                    name,
                    objective,
                    budget: map.budget(database.server),
                    is_primary,
                    is_learner: database.learners().any(|learner| learner == replica),
                    replay_limit: replay_lag::limit(map, database, replica),
                })
            });
        let tenants: Vec<Tenant> = tenants.collect();
        // One tenant alone can always reach its maximum.
        let largest = tenants.iter().filter_map(|tenant| tenant.objective.get(Term::ActiveStatements)).max();
        let places = (self.board.millicores * PLACES_PER_CORE / 1_000).max(largest.unwrap_or(0));
        gates.workers.set_places(places.try_into().unwrap_or(u32::MAX));
        // A replica that has slept has a new instance.
        self.watchers.retain(|replica, (watched, _)| {
            tenants.iter().any(|tenant| tenant.replica == *replica)
                && agent.instance(*replica).is_some_and(|instance| instance.is_same(watched))
        });
        self.board.set_tenants(map.name_of(*node), tenants);
        for instance in agent.instances() {
            if self
                .board
                .tenant(instance.database())
                .is_some_and(|tenant| tenant.replica == instance.replica())
            {
                self.watchers.entry(instance.replica()).or_insert_with(|| {
                    let watching = watcher::run(Arc::clone(&self.board), agent.clone(), instance.clone());
                    (instance, AbortOnDropHandle::new(tokio::spawn(watching)))
                });
            }
        }
    }

    fn judged(&self) -> Vec<Judged> {
        // The secondaries of a full disk are given up and rebuilt, and their databases must go on without them.
        let is_lost = replica_disk(&self.parts.agent.disks()).is_some_and(|disk| disk.state.is_unwritable());
        let reports = self.parts.agent.reports();
        self.board.post_reports(&reports);
        let mut judged = self.board.judged();
        judged.retain(|judged| judged.tenant.is_primary || !is_lost);
        for judged in &mut judged {
            let report = reports.iter().find(|report| report.replica == judged.tenant.replica);
            // What a secondary catches up on is not its tenant's present load.
            let is_current =
                |report: &&ReplicaReport| report.lag_bytes < CATCHING_UP_BYTES && report.flush_lsn.0 > 0;
            judged.log_position = report.filter(is_current).map(|report| report.flush_lsn.0);
            judged.ids_left = report.and_then(|report| Some(report.details.wraparound.as_ref()?.ids_left));
            let replays = report.filter(|report| {
                matches!(report.run, RunState::Running | RunState::Building | RunState::Starting)
                    && report.streaming.is_some()
            });
            judged.replay =
                replays.zip(judged.tenant.replay_limit).map(|(report, (limit_ms, is_new_copy))| ReplayLoad {
                    lag_ms: report.details.replay_lag_ms,
                    rate: report.details.replay_rate,
                    limit_ms,
                    is_new_copy,
                });
        }
        judged
    }
}
