//! An in-memory model of replicas, agents and clients, without clocks, sockets or PostgreSQL.

use super::*;

/// A modelled replica.
#[derive(Clone)]
pub(super) struct Fake {
    pub alive: bool,
    pub role: InstanceRole,
    pub position: Position,
    pub promise: Epoch,
    pub follows: Option<Epoch>,
    pub gate: GateReport,
    pub run: RunState,
    /// When it was promoted.
    pub since: Epoch,
    /// The fork point of each older timeline, oldest first.
    pub left: Vec<(Timeline, Lsn)>,
    /// The epoch rows of its log.
    pub rows: Vec<(Epoch, Timeline)>,
}

impl Fake {
    pub fn write_row(&mut self, term: Epoch) {
        self.position.epoch = term;
        self.position.lsn.0 += 1;
        if self.rows.iter().all(|(row, _)| *row != term) {
            self.rows.push((term, self.position.timeline));
        }
    }
}

pub(super) struct World {
    pub map: PartitionMap,
    pub id: DatabaseId,
    pub me: NodeId,
    pub now: u64,
    pub replicas: BTreeMap<ReplicaId, Fake>,
    pub down: BTreeMap<NodeId, NodeDown>,
    pub verdicts: NodeVerdicts,
    pub progress: TermProgress,
    pub timers: Timers,
    pub unwell_since: BTreeMap<ReplicaId, u64>,
    /// The highest position acknowledged to a client.
    pub acknowledged: Lsn,
    pub refused: Vec<CommandError>,
    pub claims: BTreeMap<OperationId, OperationClaim>,
    /// Every step that was recorded.
    pub steps: Vec<OperationStep>,
    /// Whether rewinds succeed.
    pub rewinds: bool,
    /// Whether the primary offers to sleep.
    pub is_idle: bool,
    /// Replicas that have not reported.
    pub unheard: BTreeSet<ReplicaId>,
    /// Replicas that replay their log after a crash.
    pub recovering: BTreeSet<ReplicaId>,
    /// Nodes whose standbys have an hour of WAL to replay.
    pub lagging: BTreeSet<NodeId>,
    /// Nodes whose standbys get no WAL.
    pub starved: BTreeSet<NodeId>,
    /// A replica that sends no WAL while it is the primary.
    pub stalled: Option<ReplicaId>,
    /// The pause of commits that the stalled primary reports.
    pub stalled_for_ms: u64,
    /// A replica whose node asks for its rebuild.
    pub beyond_repair: Option<ReplicaId>,
    pub prepares_source: bool,
    /// Nodes whose disks are full.
    pub full: BTreeSet<NodeId>,
    /// Nodes without room even for a promise or a configuration file.
    pub unwritable: BTreeSet<NodeId>,
    /// The disk states that nodes report.
    pub disks: BTreeMap<NodeId, quorate_model::DiskReport>,
    /// Nodes on which PostgreSQL does not start.
    pub broken: BTreeSet<NodeId>,
    /// The last reports of copies that failed or were impaired.
    pub given_up: BTreeMap<ReplicaId, LastReport>,
}

impl World {
    pub fn new(nodes: u64) -> World {
        let mut map = PartitionMap::default();
        for n in 1..=nodes {
            map.apply(Command::RegisterNode(NodeRecord::sample(NodeId(n)))).unwrap();
        }
        map.apply(Command::CreateServer { name: "demo".into(), admin: "demo".into(), verifier: "x".into() })
            .unwrap();
        let placement = vec![NodeId(1), NodeId(2), NodeId(3)];
        let created = map
            .apply(Command::CreateDatabase {
                server: "demo".into(),
                name: "app".into(),
                placement,
                now_ms: 0,
            })
            .unwrap();
        let CommandResult::Operation { database: id, .. } = created else { panic!() };
        let timers = Timers { replace_after: 15_000, ..Timers::default() };
        let mut world = World {
            map,
            id,
            me: NodeId(4),
            now: 1_000,
            replicas: BTreeMap::new(),
            down: BTreeMap::new(),
            verdicts: NodeVerdicts::new(),
            progress: TermProgress::new(Epoch::new(0, 1, 0)),
            timers,
            unwell_since: BTreeMap::new(),
            acknowledged: Lsn(0),
            refused: Vec::new(),
            claims: BTreeMap::new(),
            steps: Vec::new(),
            rewinds: true,
            is_idle: false,
            unheard: BTreeSet::new(),
            lagging: BTreeSet::new(),
            starved: BTreeSet::new(),
            stalled: None,
            stalled_for_ms: 0,
            beyond_repair: None,
            prepares_source: true,
            full: BTreeSet::new(),
            recovering: BTreeSet::new(),
            unwritable: BTreeSet::new(),
            disks: BTreeMap::new(),
            broken: BTreeSet::new(),
            given_up: BTreeMap::new(),
        };
        world.run_until("created", |w| w.is_open() && w.db().phase == Phase::Stable);
        world
    }

    pub fn db(&self) -> &Database {
        &self.map.databases[&self.id]
    }

    pub fn is_open(&self) -> bool {
        let d = self.db();
        self.replicas
            .get(&d.current.primary)
            .is_some_and(|f| f.alive && matches!(f.gate, GateReport::Open(e) if e.same_term(d.epoch)))
    }

    /// Does what agents do without orders: build missing replicas, restart stopped ones, follow the primary.
    pub fn agents(&mut self) {
        let d = self.db().clone();
        for (id, record) in &d.replicas {
            if self.down.contains_key(&record.node) || d.is_quarantined(*id) {
                continue;
            }
            let primary = self.replicas.get(&d.current.primary).cloned();
            let fake = self.replicas.entry(*id).or_insert_with(|| Fake {
                alive: true,
                role: InstanceRole::Standby,
                position: Position::default(),
                promise: Epoch::default(),
                follows: None,
                gate: GateReport::Closed,
                run: RunState::Building,
                since: Epoch::default(),
                left: Vec::new(),
                rows: Vec::new(),
            });
            if !fake.alive || self.recovering.contains(id) {
                continue;
            }
            if d.phase == Phase::Creating && *id == d.current.primary {
                fake.role = InstanceRole::Primary;
                fake.since = d.epoch.term();
                fake.run = RunState::Running;
                fake.position = Position { epoch: d.epoch.term(), lsn: Lsn(100), timeline: Timeline(1) };
                fake.rows = vec![(d.epoch.term(), Timeline(1))];
                continue;
            }
            let settled = matches!(d.phase, Phase::Creating | Phase::Stable | Phase::Joint);
            let Some(primary) = primary.filter(|p| p.alive && p.role == InstanceRole::Primary) else {
                continue;
            };
            if *id == d.current.primary || fake.role == InstanceRole::Primary && !settled {
                continue;
            }
            if fake.run == RunState::Building && self.broken.contains(&record.node) {
                fake.run = RunState::Failed("invalid value for parameter".into());
            }
            let fresh = fake.run == RunState::Building;
            if fresh && matches!(d.phase, Phase::Promoting { .. }) {
                fake.run = RunState::Running;
                fake.follows = Some(d.epoch.term());
            }
            if matches!(d.phase, Phase::Promoting { .. })
                && fake.run == RunState::Divergent
                && d.is_barred(*id)
            {
                let fork = primary.left.iter().find(|(timeline, _)| *timeline == fake.position.timeline);
                match fork {
                    Some((_, lsn)) if self.rewinds => {
                        fake.position.lsn = *lsn;
                        fake.run = RunState::Running;
                    }
                    _ => fake.run = RunState::Failed("the rewind failed".into()),
                }
            }
            if settled && fake.promise <= d.epoch.term() {
                fake.role = InstanceRole::Standby;
                if fake.run == RunState::Divergent && d.is_barred(*id) {
                    match position::fork(&d.lineage, &fake.position) {
                        Some(fork) if self.rewinds => fake.position.lsn = fork,
                        _ => fake.run = RunState::Failed("the rewind failed".into()),
                    }
                }
                if matches!(fake.run, RunState::Failed(_)) {
                    continue;
                }
                let prefix = position::relate(&d.lineage, &fake.position) == position::Relation::Prefix;
                if fresh || prefix {
                    fake.run = RunState::Running;
                    fake.follows = Some(d.epoch.term());
                } else {
                    fake.run = RunState::Divergent;
                }
            }
            let is_fed = self.stalled != Some(d.current.primary);
            if is_fed && fake.follows.is_some_and(|e| e.same_term(d.epoch)) && fake.promise <= d.epoch.term()
            {
                fake.position = primary.position;
                (fake.rows, fake.left) = (primary.rows.clone(), primary.left.clone());
            }
        }
        let known: BTreeSet<ReplicaId> = d.replicas.keys().copied().collect();
        self.replicas.retain(|id, _| known.contains(id));
    }

    pub fn reports(&mut self) -> BTreeMap<ReplicaId, LastReport> {
        let d = self.db().clone();
        let mut all = self.given_up.clone();
        for (id, fake) in &self.replicas {
            let Some(node) = d.node_of(*id) else { continue };
            if self.down.contains_key(&node) || self.unheard.contains(id) {
                continue;
            }
            let run = match &fake.run {
                _ if !fake.alive => RunState::Stopped("killed".into()),
                _ if self.recovering.contains(id) => RunState::Starting,
                RunState::Running if self.full.contains(&node) => {
                    RunState::Impaired("its disk is full".into())
                }
                RunState::Running if self.starved.contains(&node) => {
                    RunState::Impaired(crate::decide::replay::ReplayFault::NoStream.describe().into())
                }
                run => run.clone(),
            };
            if run == RunState::Running && self.verdicts.fault(node).is_none() {
                self.unwell_since.remove(id);
            } else {
                self.unwell_since.entry(*id).or_insert(self.now);
            }
            let report = ReplicaReport {
                replica: *id,
                database: d.id,
                node,
                run,
                role: fake.role,
                promise: fake.promise,
                position: Some(fake.position),
                streaming: fake.follows,
                timeline: fake.position.timeline,
                flush_lsn: fake.position.lsn,
                lag_bytes: 0,
                gate: fake.gate,
                pid: fake.alive.then_some(1),
                data_directory: String::new(),
                socket: String::new(),
                sessions: 0,
                size_bytes: 0,
                details: match self.lagging.contains(&node) {
                    true => ReplicaDetails {
                        replay_lag_ms: 3_600_000,
                        replay_lag_bytes: 3_600 << 20,
                        replay_rate: 1 << 20,
                        ..Default::default()
                    },
                    false => ReplicaDetails {
                        is_stalled: self.stalled == Some(*id) && fake.role == InstanceRole::Primary,
                        commit_pause_ms: if self.stalled == Some(*id) { self.stalled_for_ms } else { 0 },
                        needs_rebuild: self.beyond_repair == Some(*id),
                        sleep_offer: self.is_idle.then(Default::default),
                        ..Default::default()
                    },
                },
            };
            let unhealthy_since_ms = self.unwell_since.get(id).copied();
            let latest = LastReport { report, at_ms: self.now, unhealthy_since_ms, last_open_term: None };
            if matches!(latest.report.run, RunState::Failed(_) | RunState::Impaired(_)) {
                self.given_up.insert(*id, latest.clone());
            } else {
                self.given_up.remove(id);
            }
            all.insert(*id, latest);
        }
        all
    }

    pub fn view<'a>(&'a self, reports: &'a BTreeMap<ReplicaId, LastReport>) -> ClusterView<'a> {
        ClusterView {
            troubles: Default::default(),
            me: self.me,
            now_ms: self.now,
            unix_ms: self.now,
            leading_since_ms: 0,
            map: &self.map,
            down: &self.down,
            verdicts: &self.verdicts,
            disks: &self.disks,
            reports,
            timers: &self.timers,
            claims: &self.claims,
        }
    }

    /// A client's commit: counts when the gate is open and a voter of the configuration follows.
    pub fn commit(&mut self) -> bool {
        let d = self.db().clone();
        if !self.is_open() {
            return false;
        }
        let Some(primary) = self.replicas.get_mut(&d.current.primary) else { return false };
        primary.position.lsn.0 += 10;
        let at = primary.position;
        let mut acks = 0;
        for voter in &d.current.voters {
            let node_up = !self.down.contains_key(&d.node_of(*voter).unwrap());
            if let Some(f) = self.replicas.get_mut(voter)
                && node_up
                && f.alive
                && f.promise <= d.epoch.term()
                && f.follows.is_some_and(|e| e.same_term(d.epoch))
            {
                f.position = at;
                acks += 1;
            }
        }
        if acks >= d.current.k {
            self.acknowledged = at.lsn;
            return true;
        }
        false
    }

    pub fn step(&mut self) {
        self.now += 20;
        self.agents();
        let reports = self.reports();
        let d = self.db().clone();
        let term = d.epoch.term();
        if self.progress.term != term {
            self.progress = TermProgress::new(term);
        }
        self.progress.enter(d.phase.name(), self.now);
        let mut progress = self.progress.clone();
        note_excuse(&self.view(&reports), &d, &mut progress);
        self.progress = progress;
        let view = self.view(&reports);
        let scheduled = |act| match rebuilds::wants_copy(&act) {
            true => rebuilds::schedule(&view, vec![&d], &BTreeMap::new()).pop().map(|(.., act)| act),
            false => Some(act),
        };
        let acts: Vec<Decision> = next(&view, &d, &self.progress).into_iter().filter_map(scheduled).collect();
        let mut changed = false;
        for act in acts {
            match act {
                Decision::Elect(trigger) if !changed => {
                    changed = true;
                    self.apply(&d, DatabaseChange::Elect { coordinator: self.me });
                    self.progress = TermProgress::new(self.db().epoch.term());
                    self.progress.trigger = Some(trigger);
                }
                Decision::Propose { change, .. } if !changed => {
                    changed = true;
                    self.apply(&d, change);
                }
                Decision::Order(order) => {
                    let (kind, replica, epoch) = (order.action.kind(), order.replica, order.epoch);
                    let outcome = self.obey(&d, order);
                    self.progress.on_reply(kind, replica, epoch, outcome, self.now, 150);
                }
                Decision::Claim { operation, attempt } => {
                    let (owner, now_ms) = (self.me, self.now);
                    let claim = Command::Claim { operation, attempt, owner, now_ms };
                    let Ok(CommandResult::Attempt(attempt)) = self.map.apply(claim) else {
                        panic!("not claimed")
                    };
                    self.claims.insert(operation, OperationClaim { attempt, since_ms: self.now });
                }
                Decision::Advance { operation, attempt, step, change, .. }
                    if change.is_none() || !changed =>
                {
                    changed |= change.is_some();
                    self.steps.push(step.clone());
                    let change = change.map(|c| (d.version, c));
                    let now_ms = self.now;
                    let advance = Command::Advance { operation, attempt, step, change, now_ms };
                    if let Err(refusal) = self.map.apply(advance) {
                        self.refused.push(refusal);
                    }
                }
                Decision::Abort { operation, attempt, because } => {
                    let (attempt, because, now_ms) = (Some(attempt), Some(because), self.now);
                    let cancel = Command::CancelOperation { operation, attempt, because, now_ms };
                    self.map.apply(cancel).unwrap();
                }
                Decision::EndOperation { operation, attempt, state, .. } => {
                    let end = Command::EndOperation { operation, attempt, state, now_ms: self.now };
                    self.map.apply(end).unwrap();
                }
                _ => {}
            }
        }
        // An open primary's WAL holds every acknowledged commit (safety:durable-commits).
        if self.map.databases.contains_key(&self.id) && self.is_open() {
            let primary = &self.replicas[&self.db().current.primary];
            assert!(primary.position.lsn >= self.acknowledged, "an acknowledged commit is lost");
        }
    }

    pub fn apply(&mut self, d: &Database, change: DatabaseChange) {
        let command = Command::Reconfigure { database: d.id, version: d.version, change };
        if let Err(refusal) = self.map.apply(command)
            && !matches!(refusal, CommandError::Stale { .. })
        {
            self.refused.push(refusal);
        }
    }

    pub fn obey(&mut self, d: &Database, order: Order) -> Result<OrderReply, OrderError> {
        let unreachable = OrderError::Unreachable("down".into());
        let node = d.node_of(order.replica).ok_or(unreachable.clone())?;
        assert!(!d.is_quarantined(order.replica), "a quarantined replica is left alone: {order:?}");
        if self.down.contains_key(&node) {
            return Err(unreachable);
        }
        if self.unwritable.contains(&node) {
            return Err(OrderError::Instance("No space left on device".into()));
        }
        let attached = |w: &World, r: ReplicaId| {
            w.replicas.get(&r).is_some_and(|f| {
                f.alive
                    && f.follows.is_some_and(|e| e.same_term(order.epoch))
                    && !w.down.contains_key(&d.node_of(r).unwrap())
            })
        };
        let any_voter =
            self.stalled != Some(order.replica) && d.current.voters.iter().any(|v| attached(self, *v));
        let fake = self.replicas.get_mut(&order.replica).ok_or(OrderError::NotHere(order.replica))?;
        if order.epoch.term() < fake.promise {
            return Err(OrderError::Promised { replica: order.replica, promise: fake.promise });
        }
        if !matches!(
            order.action,
            OrderAction::Checkpoint
                | OrderAction::PrepareSource
                | OrderAction::Barrier { .. }
                | OrderAction::Open
        ) {
            fake.promise = order.epoch.term();
        }
        Ok(match order.action {
            OrderAction::Fence => {
                fake.follows = None;
                if fake.role == InstanceRole::Primary {
                    fake.gate = GateReport::Held;
                }
                OrderReply::Fenced(Fenced {
                    position: (fake.alive && matches!(fake.run, RunState::Running | RunState::Divergent))
                        .then_some(fake.position),
                    role: fake.role,
                    lease_left_ms: 100,
                    note: String::new(),
                })
            }
            OrderAction::Promote { uuid, .. } => {
                let promoted = fake.role != InstanceRole::Primary;
                fake.role = InstanceRole::Primary;
                if promoted {
                    fake.since = order.epoch.term();
                    fake.left.push((fake.position.timeline, fake.position.lsn));
                    fake.position.timeline.0 += 1;
                }
                let rows = fake.rows.clone();
                fake.write_row(order.epoch.term());
                OrderReply::Promoted(PromoteReply {
                    promoted,
                    since: fake.since,
                    timeline: fake.position.timeline,
                    history: fake.left.clone(),
                    rows,
                    lsn: fake.left.last().map_or(Lsn(0), |(_, lsn)| *lsn),
                    uuid,
                })
            }
            OrderAction::Attach { .. } if matches!(fake.run, RunState::Failed(_)) => {
                return Err(OrderError::Instance("it does not run".into()));
            }
            OrderAction::Attach { history, .. } => {
                fake.role = InstanceRole::Standby;
                if position::relate(&history, &fake.position) == position::Relation::Divergent {
                    fake.run = RunState::Divergent;
                    return Err(OrderError::Divergent {
                        replica: order.replica,
                        lsn: fake.position.lsn,
                        timeline: fake.position.timeline,
                    });
                }
                fake.follows = Some(order.epoch.term());
                OrderReply::Done
            }
            OrderAction::Barrier { .. } => {
                fake.write_row(order.epoch.term());
                if !any_voter && !d.is_read_only() {
                    return Err(OrderError::Instance("nobody acknowledges".into()));
                }
                OrderReply::Passed { lsn: fake.position.lsn }
            }
            OrderAction::Open => {
                fake.gate = GateReport::Open(order.epoch.term());
                OrderReply::Done
            }
            OrderAction::PrepareSource if !self.prepares_source => {
                return Err(OrderError::Instance("could not load library".into()));
            }
            OrderAction::Checkpoint
            | OrderAction::PrepareSource
            | OrderAction::CheckTransactions { .. }
            | OrderAction::CheckHarmless { .. } => OrderReply::Done,
            OrderAction::Sleep if !self.is_idle => {
                return Err(OrderError::Instance("it is in use again".into()));
            }
            OrderAction::Sleep => {
                fake.gate = GateReport::Closed;
                OrderReply::Asleep(Default::default())
            }
            OrderAction::Retire { .. }
            | OrderAction::RetireIfDrained { .. }
            | OrderAction::RetireIfHarmless { .. } => {
                let at = fake.position;
                fake.role = InstanceRole::Standby;
                fake.gate = GateReport::Closed;
                for voter in &d.current.voters {
                    if attached(self, *voter) {
                        self.replicas.get_mut(voter).unwrap().position = at;
                    }
                }
                OrderReply::Retired { kept: 0, cut: 0 }
            }
        })
    }

    pub fn run_until(&mut self, what: &str, done: impl Fn(&World) -> bool) {
        for _ in 0..5_000 {
            self.step();
            if done(self) {
                return;
            }
        }
        panic!("not {what}: {:#?}\nrefused: {:?}", self.db(), self.refused);
    }

    pub fn is_whole(&self) -> bool {
        let d = self.db();
        d.phase == Phase::Stable && self.is_open() && d.replicas.len() == 3 && d.current.voters.len() == 2
    }

    /// The data of the replica on this node is gone.
    pub fn lose_data(&mut self, node: u64) -> ReplicaId {
        let id = self.db().replicas_on(NodeId(node)).next().unwrap();
        let fake = self.replicas.get_mut(&id).unwrap();
        (fake.run, fake.follows) = (RunState::Failed("its data directory is gone".into()), None);
        id
    }

    pub fn run_for(&mut self, ms: u64) {
        let until = self.now + ms;
        self.run_until("later", |w| w.now >= until);
    }

    pub fn lose_node(&mut self, node: u64) {
        let down = NodeDown { since_ms: self.now, reported_by: NodeId(4), silent_ms: 300 };
        self.down.insert(NodeId(node), down);
        for id in self.db().replicas_on(NodeId(node)).collect::<Vec<_>>() {
            if let Some(f) = self.replicas.get_mut(&id) {
                f.role = InstanceRole::Standby;
                f.gate = GateReport::Closed;
                f.follows = None;
            }
        }
    }
}
