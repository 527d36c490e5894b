//! An agent with one replica on a fake instance that tests can pause.

use crate::agent::gate::GateControl;
use crate::agent::host::*;
use crate::agent::reconciler::ReconcileResult;
use crate::agent::replica::LocalReplica;
use crate::agent::{Agent, Inner};
use crate::decide::repair_order::ReplicaFault;
use crate::decide::{OperationAttempt, Order, OrderAction, OrderError, OrderReply};
use crate::instance::{Bootstrap, InstanceError, InstanceProgress, PostmasterState, Promotion, StopMode};
use crate::map::{Leader, MapAccess, ProposeError};
use crate::protocol::{AgentRequest, AgentResponse};
use crate::tunnel::{DownstreamStatus, Route};
use parking_lot::{Mutex, RwLock};
use quorate_clock::BootTime;
use quorate_model::*;
use quorate_transport::{CallError, Handler, PeerNetwork, Service, encode};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, broadcast, watch};
use tokio::task::JoinHandle;

pub const ME: ReplicaId = ReplicaId(1);
pub const OTHER: ReplicaId = ReplicaId(2);
pub const THIRD: ReplicaId = ReplicaId(3);
pub const DATABASE: DatabaseId = DatabaseId(7);

pub fn epoch(primary: u64) -> Epoch {
    Epoch::new(0, primary, 0)
}

pub fn node_of(replica: ReplicaId) -> NodeId {
    NodeId(replica.0)
}

/// [`OTHER`] left the WAL of term 1 at 500.
pub fn history() -> Vec<HistoryEntry> {
    let entry = |term, timeline, start| HistoryEntry {
        epoch: epoch(term),
        timeline: Timeline(timeline),
        start_lsn: Lsn(start),
        uuid: uuid::Uuid::nil(),
    };
    vec![entry(1, 1, 0), entry(2, 2, 500)]
}

pub fn promotion() -> OrderAction {
    OrderAction::Promote {
        sync_names: "ANY 1 (r2)".to_owned(),
        allowed: [OTHER].into(),
        uuid: uuid::Uuid::nil(),
    }
}

/// Lets the other tasks on this thread run until they block.
pub async fn let_tasks_run() {
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
}

/// The calls to gate, tunnels and instance, in order.
#[derive(Clone, Default)]
pub struct CallLog(Arc<Mutex<Vec<&'static str>>>);

impl CallLog {
    fn add(&self, deed: &'static str) {
        self.0.lock().push(deed);
    }

    pub fn take(&self) -> Vec<&'static str> {
        std::mem::take(&mut self.0.lock())
    }
}

/// A point at which a task waits until the test releases it.
#[derive(Clone, Default)]
pub struct PausePoint(Arc<(Notify, Notify)>);

impl PausePoint {
    async fn pass(&self) {
        self.0.0.notify_one();
        self.0.1.notified().await;
    }

    pub async fn reached(&self) {
        self.0.0.notified().await;
    }

    pub fn release(&self) {
        self.0.1.notify_one();
    }
}

pub struct FakeInstance {
    deeds: CallLog,
    process: watch::Sender<PostmasterState>,
    stops: AtomicUsize,
    position: Mutex<Option<(PausePoint, Position)>>,
    complaints: Mutex<Option<PausePoint>>,
    seeds: Mutex<Option<PausePoint>>,
    promotions: Mutex<Option<PausePoint>>,
    torn: AtomicBool,
    taken_off: AtomicUsize,
}

impl FakeInstance {
    pub fn set(&self, process: PostmasterState) {
        self.process.send_replace(process);
    }

    pub fn stops(&self) -> usize {
        self.stops.load(Ordering::SeqCst)
    }

    /// Its WAL ends inside a record, in another segment than the one in which that begins.
    pub fn tear(&self, torn: bool) {
        self.torn.store(torn, Ordering::SeqCst);
    }

    /// How often a torn record was taken off.
    pub fn taken_off(&self) -> usize {
        self.taken_off.load(Ordering::SeqCst)
    }

    /// Pauses the next position query, which then returns `answer`.
    pub fn hold_position(&self, answer: Position) -> PausePoint {
        let held = PausePoint::default();
        *self.position.lock() = Some((held.clone(), answer));
        held
    }

    /// The next promotion waits until it is released.
    pub fn hold_promotion(&self) -> PausePoint {
        self.promotions.lock().insert(PausePoint::default()).clone()
    }

    /// Removes the data and pauses the base backup.
    pub fn hold_seed(&self) -> PausePoint {
        self.set(PostmasterState::Down);
        let held = PausePoint::default();
        *self.seeds.lock() = Some(held.clone());
        held
    }

    /// Pauses the next check for missing WAL, which then finds it gone.
    pub fn hold_wal_check(&self) -> PausePoint {
        let held = PausePoint::default();
        *self.complaints.lock() = Some(held.clone());
        held
    }
}

#[async_trait::async_trait]
impl ReplicaInstance for FakeInstance {
    fn process(&self) -> watch::Receiver<PostmasterState> {
        self.process.subscribe()
    }

    fn is_complete(&self) -> bool {
        self.seeds.lock().is_none()
    }

    fn data_directory(&self) -> PathBuf {
        PathBuf::new()
    }

    fn sockets(&self) -> &Path {
        Path::new("")
    }

    async fn bootstrap(&self, _: &Bootstrap) -> Result<(), InstanceError> {
        Ok(())
    }

    async fn seed(&self, _: Option<u64>) -> Result<(), InstanceError> {
        let held = self.seeds.lock().clone();
        if let Some(held) = held {
            held.pass().await;
            *self.seeds.lock() = None;
        }
        Ok(())
    }

    async fn start(&self) -> Result<(), InstanceError> {
        self.set(PostmasterState::Running { pid: 1 });
        Ok(())
    }

    async fn stop(&self, _: StopMode, _: Duration) -> Result<(), InstanceError> {
        self.deeds.add("stop");
        self.stops.fetch_add(1, Ordering::SeqCst);
        self.set(PostmasterState::Down);
        Ok(())
    }

    async fn sleep(&self, _: Option<Epoch>) -> Result<(), InstanceError> {
        self.stop(StopMode::Fast, Duration::ZERO).await
    }

    fn slept_in(&self) -> Option<Epoch> {
        None
    }

    async fn wake_primary(&self) -> Result<(), InstanceError> {
        Err(InstanceError::NotRunning)
    }

    async fn destroy(&self) -> Result<(), InstanceError> {
        Ok(())
    }

    async fn position(&self) -> Result<Position, InstanceError> {
        let held = self.position.lock().take();
        let Some((held, answer)) = held else {
            return Ok(Position { epoch: epoch(1), lsn: Lsn(400), timeline: Timeline(1) });
        };
        held.pass().await;
        Ok(answer)
    }

    async fn progress(&self) -> Result<InstanceProgress, InstanceError> {
        Err(InstanceError::NotRunning)
    }

    async fn promote(&self) -> Result<Promotion, InstanceError> {
        let held = self.promotions.lock().take();
        if let Some(held) = held {
            held.pass().await;
        }
        if !matches!(*self.process.borrow(), PostmasterState::Running { .. }) {
            return Err(InstanceError::NotRunning);
        }
        Ok(Promotion { timeline: Timeline(3), history: Vec::new(), rows: Vec::new(), lsn: Lsn(900) })
    }

    async fn set_sync_names(&self, _: &str) -> Result<(), InstanceError> {
        Ok(())
    }

    async fn ensure_slots(&self, _: &BTreeSet<String>) -> Result<bool, InstanceError> {
        Ok(true)
    }

    async fn write_epoch(&self, _: Epoch, _: uuid::Uuid, _: Duration) -> Result<Lsn, InstanceError> {
        Ok(Lsn(901))
    }

    async fn write_epoch_alone(&self, _: Epoch, _: uuid::Uuid, _: Duration) -> Result<Lsn, InstanceError> {
        Ok(Lsn(901))
    }

    async fn checkpoint(&self) -> Result<(), InstanceError> {
        Ok(())
    }

    async fn is_log_gone(&self) -> bool {
        let held = self.complaints.lock().take();
        match held {
            Some(held) => {
                held.pass().await;
                true
            }
            None => false,
        }
    }

    async fn rewind(&self) -> Result<(), InstanceError> {
        Ok(())
    }

    /// Its primary does not have the WAL that it needs to answer.
    async fn finish_rewind(&self) -> Result<(), InstanceError> {
        std::future::pending().await
    }

    async fn is_torn(&self, _: Lsn) -> Result<bool, InstanceError> {
        Ok(self.torn.load(Ordering::SeqCst))
    }

    async fn remove_torn_record(&self, _: Lsn) -> Result<(), InstanceError> {
        self.tear(false);
        self.taken_off.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }
}

/// Both ends of the tunnel: nothing passes.
#[derive(Default)]
pub struct Tunnel {
    pub flushes: Mutex<BTreeMap<ReplicaId, Lsn>>,
    deeds: CallLog,
    attached: AtomicUsize,
    route: Mutex<Option<Route>>,
    pub streaming: watch::Sender<Option<Epoch>>,
}

impl Tunnel {
    pub fn attached(&self) -> usize {
        self.attached.load(Ordering::SeqCst)
    }
}

#[async_trait::async_trait]
impl StandbyTunnel for Tunnel {
    fn attach(&self, route: Route) {
        self.attached.fetch_add(1, Ordering::SeqCst);
        *self.route.lock() = Some(route);
    }

    fn attach_rewind(&self, route: Route) {
        self.attach(route);
    }

    async fn cut(&self) {
        *self.route.lock() = None;
    }

    async fn cut_older(&self, epoch: Epoch) {
        self.route.lock().take_if(|route| route.epoch < epoch.term());
    }

    fn status(&self) -> DownstreamStatus {
        DownstreamStatus {
            route: self.route.lock().clone(),
            streaming: None,
            acknowledged: Lsn(0),
            upstream_end: Lsn(0),
            last_received: None,
            held: 0,
        }
    }

    fn watch(&self) -> watch::Receiver<Option<Epoch>> {
        self.streaming.subscribe()
    }

    async fn stop(&self) {}
}

#[async_trait::async_trait]
impl PrimaryTunnels for Tunnel {
    fn admit(&self, _: DatabaseId, _: ReplicaId, _: Epoch, _: PathBuf, _: BTreeSet<ReplicaId>) {}

    async fn cut_all(&self, _: DatabaseId) {
        self.deeds.add("cut");
    }

    fn forget(&self, _: DatabaseId) {
        self.flushes.lock().clear();
    }

    fn flushes(&self, _: DatabaseId) -> BTreeMap<ReplicaId, Lsn> {
        self.flushes.lock().clone()
    }
}

/// A promise store that can be paused.
#[derive(Clone, Default)]
pub struct Disk(Arc<Mutex<Option<PausePoint>>>);

impl Disk {
    /// The next promise waits until it is let go.
    pub fn hold(&self) -> PausePoint {
        let held = PausePoint::default();
        *self.0.lock() = Some(held.clone());
        held
    }
}

#[async_trait::async_trait]
impl PromiseStore for Disk {
    async fn write(&self, _: Epoch) -> std::io::Result<()> {
        let held = self.0.lock().take();
        if let Some(held) = held {
            held.pass().await;
        }
        Ok(())
    }
}

struct Nothing;

#[async_trait::async_trait]
impl MapAccess for Nothing {
    fn watch(&self) -> watch::Receiver<Arc<PartitionMap>> {
        watch::channel(Arc::default()).1
    }
    async fn propose(&self, _: Command) -> Result<CommandResult, ProposeError> {
        Err(ProposeError::Unavailable("there is no map".to_owned()))
    }
    async fn is_led_by(&self, _: NodeId) -> bool {
        true
    }
}

impl ReplicaHost for Nothing {
    fn assemble(&self, _: DatabaseId, _: ReplicaId) -> Result<ReplicaParts, HostError> {
        Err("there is one replica only".into())
    }

    fn replicas_on_disk(&self) -> Vec<ReplicaId> {
        Vec::new()
    }

    fn upstreams(&self) -> Arc<dyn PrimaryTunnels> {
        Arc::new(Tunnel::default())
    }
}

#[derive(Default)]
pub struct Gate {
    deeds: CallLog,
    lease: Mutex<Option<BootTime>>,
}

impl Gate {
    pub fn lease(&self) -> Option<BootTime> {
        *self.lease.lock()
    }
}

#[async_trait::async_trait]
impl GateControl for Gate {
    fn open(&self, _: DatabaseId, _: Epoch, _: &Path) {}
    fn hold(&self, _: DatabaseId) {
        self.deeds.add("hold");
    }
    fn close(&self, _: DatabaseId, _: &str) {}
    async fn park(&self, _: DatabaseId, _: Duration, _: bool) -> (u32, u32) {
        (0, 0)
    }
    fn set_lease(&self, _: DatabaseId, until: BootTime) {
        *self.lease.lock() = Some(until);
    }
    fn drop_lease(&self, _: DatabaseId) {
        self.deeds.add("drop lease");
        *self.lease.lock() = None;
    }
    fn set_rules(&self, _: DatabaseId, _: Reads, _: Commits) {}
    fn remove(&self, _: DatabaseId) {}
    fn report(&self, _: DatabaseId) -> (GateReport, u32) {
        (GateReport::Closed, 0)
    }
    fn uses(&self, _: DatabaseId) -> Option<u64> {
        Some(0)
    }

    fn renew_leases(&self) {}
}

#[async_trait::async_trait]
impl PeerNetwork for Nothing {
    fn me(&self) -> NodeId {
        node_of(ME)
    }
    fn nodes(&self) -> Vec<NodeId> {
        Vec::new()
    }
    async fn call(
        &self,
        _: NodeId,
        _: Service,
        body: bytes::Bytes,
        _: Duration,
    ) -> Result<bytes::Bytes, CallError> {
        Ok(encode(&match quorate_transport::decode(&body) {
            Ok(AgentRequest::Confirm { .. }) => AgentResponse::Confirmed(true),
            _ => AgentResponse::Done,
        }))
    }
    fn register(&self, _: Service, _: Arc<dyn Handler>) {}
    fn on_lost(&self) -> broadcast::Receiver<NodeId> {
        broadcast::channel(1).1
    }
}

/// The map is of term 2, whose primary is [`OTHER`].
pub struct World {
    pub agent: Agent,
    pub replica: Arc<LocalReplica>,
    pub instance: Arc<FakeInstance>,
    pub tunnel: Arc<Tunnel>,
    pub gate: Arc<Gate>,
    pub disk: Disk,
    pub deeds: CallLog,
    map: watch::Sender<Arc<PartitionMap>>,
}

fn record() -> Database {
    let placed = |id| (id, quorate_model::Replica { node: node_of(id), state: ReplicaState::Up });
    Database {
        id: DATABASE,
        server: ServerId(1),
        name: "app".to_owned(),
        version: 1,
        epoch: epoch(2),
        phase: Phase::Stable,
        current: Configuration::new(OTHER, [ME], 1),
        primary_since: epoch(2),
        previous: Vec::new(),
        replicas: [placed(ME), placed(OTHER), placed(THIRD)].into(),
        lineage: history(),
        operation: None,
        copies: 2,
        options: Default::default(),
    }
}

impl World {
    pub fn new() -> World {
        World::of(record())
    }

    /// As [`World::new`], but this replica does not count yet: another is the standby.
    pub fn learner() -> World {
        let mut record = record();
        record.current = Configuration::new(OTHER, [THIRD], 1);
        World::of(record)
    }

    /// This one is the primary, and the two others vote.
    pub fn leading() -> World {
        let mut record = record();
        record.current = Configuration::new(ME, [OTHER, THIRD], 1);
        let world = World::of(record);
        let mut state = world.replica.state();
        state.begin_promise(epoch(2)).unwrap();
        state.promise_persisted(epoch(2)).unwrap();
        state.bootstrapped(epoch(2));
        drop(state);
        world
    }

    /// This one left the history, and the record has its floor.
    pub fn divergent() -> World {
        let mut record = record();
        record.current = Configuration::new(OTHER, [THIRD], 1);
        let state = ReplicaState::Incomplete { floor: Position::default() };
        record.replicas.insert(ME, quorate_model::Replica { node: node_of(ME), state });
        let world = World::of(record);
        world.replica.set_run(RunState::Divergent);
        world
    }

    fn of(record: Database) -> World {
        let map =
            PartitionMap { databases: [(DATABASE, record)].into(), last_id: 3, ..PartitionMap::default() };
        let map = watch::Sender::new(Arc::new(map));
        let deeds = CallLog::default();
        let instance = Arc::new(FakeInstance {
            deeds: deeds.clone(),
            process: watch::Sender::new(PostmasterState::Running { pid: 1 }),
            stops: AtomicUsize::new(0),
            position: Mutex::default(),
            complaints: Mutex::default(),
            seeds: Mutex::default(),
            promotions: Mutex::default(),
            torn: AtomicBool::default(),
            taken_off: AtomicUsize::default(),
        });
        let tunnel = Arc::new(Tunnel { deeds: deeds.clone(), ..Tunnel::default() });
        let gate = Arc::new(Gate { deeds: deeds.clone(), ..Gate::default() });
        let disk = Disk::default();
        let parts = ReplicaParts {
            instance: instance.clone(),
            downstream: tunnel.clone(),
            promise: Box::new(disk.clone()),
            promised: epoch(1),
        };
        let replica = Arc::new(LocalReplica::new(DATABASE, ME, parts, 0));
        let agent = Agent(Arc::new(Inner {
            pinned_session: Default::default(),
            long_read: Default::default(),
            available_memory: Default::default(),
            work_queue: quorate_tasks::WorkQueue::new(quorate_tasks::WorkLimits {
                processors: 2,
                copies: 1,
                is_overloaded: false,
            }),
            scrub_pace: Default::default(),
            sleepers: Default::default(),
            written_wal: Default::default(),
            restorer: Default::default(),
            seeder: Default::default(),
            region_confirmed_until: Default::default(),
            build_failures: Default::default(),
            node: node_of(ME),
            host: Arc::new(Nothing),
            map: Arc::new(Nothing),
            watch: map.subscribe(),
            peers: Arc::new(Nothing),
            gates: gate.clone(),
            upstreams: tunnel.clone(),
            replicas: RwLock::new(BTreeMap::from([(ME, replica.clone())])),
            changed: Arc::default(),
            replicas_changed: watch::Sender::default(),
            replica_gone: Notify::new(),
            coordinator: OnceLock::new(),
            leader: watch::Sender::new(Leader { node: Some(node_of(OTHER)), ..Leader::default() })
                .subscribe(),
            stop: Default::default(),
            reconcilers: Default::default(),
        }));
        World { agent, replica, instance, tunnel, gate, disk, deeds, map }
    }

    pub fn record(&self) -> Database {
        self.map.borrow().databases[&DATABASE].clone()
    }

    /// The map of this node changes.
    pub fn update_record(&self, change: impl FnOnce(&mut Database)) {
        self.map.send_modify(|map| {
            let mut changed = PartitionMap::clone(map);
            change(changed.databases.get_mut(&DATABASE).unwrap());
            *map = Arc::new(changed);
        });
    }

    /// It has led term 1 and does not know of the next.
    pub fn is_primary(&self) {
        self.replica.state().bootstrapped(epoch(1));
    }

    pub fn is_standby(&self) {
        self.replica.state().started();
    }

    /// An order of that term arrives.
    pub fn order(&self, term: u64, action: OrderAction) -> JoinHandle<Result<OrderReply, OrderError>> {
        self.given(Order { database: DATABASE, replica: ME, epoch: epoch(term), on_behalf_of: None, action })
    }

    /// As [`World::order`], of a record of that epoch.
    pub fn order_of(&self, epoch: Epoch, action: OrderAction) -> JoinHandle<Result<OrderReply, OrderError>> {
        self.given(Order { database: DATABASE, replica: ME, epoch, on_behalf_of: None, action })
    }

    fn given(&self, order: Order) -> JoinHandle<Result<OrderReply, OrderError>> {
        let agent = self.agent.clone();
        tokio::spawn(async move { agent.execute_order(order).await })
    }

    /// A fence of that term arrives, for an attempt of an operation.
    pub async fn fence_for(&self, term: u64, operation: u64, attempt: u32) -> Result<OrderReply, OrderError> {
        let on_behalf_of = Some(OperationAttempt { operation: OperationId(operation), attempt });
        let order = Order {
            database: DATABASE,
            replica: ME,
            epoch: epoch(term),
            on_behalf_of,
            action: OrderAction::Fence,
        };
        self.given(order).await.unwrap()
    }

    /// Adds an operation to this node's map.
    pub fn record_operation(&self, operation: u64, attempt: u32, state: OperationState) {
        let id = OperationId(operation);
        let known = Operation {
            id,
            key: None,
            kind: OperationKind::Switchover { to: None },
            database: DATABASE,
            target: "demo.app".to_owned(),
            step: OperationStep::Recorded,
            attempt,
            owner: None,
            state,
            started_ms: 0,
            updated_ms: 0,
        };
        self.map.send_modify(|map| {
            let mut changed = PartitionMap::clone(map);
            changed.operations.insert(id, known);
            *map = Arc::new(changed);
        });
    }

    /// An order arrives, promises, and waits.
    pub async fn order_waits(&self, term: u64, action: OrderAction) {
        drop(self.order(term, action));
        self.promised(term).await;
    }

    pub async fn promised(&self, term: u64) {
        while self.replica.state().promise() < epoch(term) {
            tokio::task::yield_now().await;
        }
        let_tasks_run().await;
    }

    /// Until it leads that term.
    pub async fn settled(&self, term: u64) {
        let leads = async {
            while self.replica.state().leading != Some(epoch(term)) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), leads).await.expect("it is primary in the end");
    }

    /// Runs one reconciler pass, after earlier ones have seen the instance hang for so many seconds.
    pub fn look(&self, hung_for_s: Option<u32>) -> JoinHandle<Result<(), HostError>> {
        for _ in 0..hung_for_s.unwrap_or(0) {
            self.replica.state().repairs.observe(Some(ReplicaFault::NoAnswer), Duration::from_secs(1));
        }
        let (agent, replica) = (self.agent.clone(), self.replica.clone());
        tokio::spawn(async move { agent.reconcile(&replica).await.map(|_: ReconcileResult| ()) })
    }
}
