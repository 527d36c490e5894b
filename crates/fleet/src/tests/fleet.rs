//! A fleet that exists only as a map and a few numbers, with checks of the rules that share no code with the planner.

use crate::*;
use quorate_model::objective::as_facts;
use quorate_model::promises::{CORES_FACT, DISK_FACT};
use quorate_model::*;
use std::collections::{BTreeMap, BTreeSet};

pub const GB: u64 = 1_000_000_000;

#[derive(Clone, Debug, Default)]
pub struct TestFleet {
    pub map: PartitionMap,
    pub down: BTreeSet<NodeId>,
    /// The size of each disk, and what other things take of it.
    pub disks: BTreeMap<NodeId, (u64, u64)>,
    /// Bytes and millicores.
    pub usage: BTreeMap<DatabaseId, (u64, u64)>,
    pub keeper_ms: u64,
}

impl TestFleet {
    /// Nodes 1, 2, … in these fault domains, each its own update domain.
    pub fn of(domains: &[u8]) -> TestFleet {
        let mut fleet = TestFleet::default();
        for name in ["a", "b"] {
            fleet.apply(Command::CreateServer { name: name.into(), admin: "x".into(), verifier: "x".into() });
        }
        for (index, domain) in domains.iter().enumerate() {
            fleet.add_node(*domain, 100 + index as u8, 100 * GB);
        }
        fleet
    }

    pub fn apply(&mut self, command: Command) -> CommandResult {
        self.map.apply(command.clone()).unwrap_or_else(|error| panic!("{command:?}: {error}"))
    }

    pub fn add_node(&mut self, fault: u8, update: u8, disk: u64) -> NodeId {
        let node = NodeId(self.map.nodes.len() as u64 + 1);
        let (fault_domain, update_domain) = (format!("f{fault}"), format!("u{update}"));
        let record =
            NodeRecord { fault_domain, update_domain, version: "0.6.0".into(), ..NodeRecord::sample(node) };
        self.apply(Command::RegisterNode(record));
        let facts = [CORES_FACT.entry(4_000), DISK_FACT.entry(disk)];
        self.apply(Command::SetNodeFacts { node, facts: facts.into() });
        self.disks.insert(node, (disk, 0));
        node
    }

    pub fn set(&mut self, name: &str, value: &str) {
        self.apply(Command::SetClusterSettings([(name.to_owned(), value.to_owned())].into()));
    }

    pub fn create_on(
        &mut self,
        server: &str,
        placement: Vec<NodeId>,
        bytes: u64,
        millicores: u64,
    ) -> DatabaseId {
        let name = format!("d{}", self.map.databases.len());
        let created =
            self.apply(Command::CreateDatabase { server: server.into(), name, placement, now_ms: 0 });
        let CommandResult::Operation { database, .. } = created else { panic!("{created:?}") };
        self.usage.insert(database, (bytes, millicores));
        self.finish_operations();
        database
    }

    pub fn create(&mut self, count: usize) {
        for _ in 0..count {
            let placement = self.layout().place_new(3).unwrap();
            self.create_on("a", placement, GB / 10, 0);
        }
    }

    /// Without the map's check, as after a failover.
    pub fn promise(&mut self, database: DatabaseId, millicores: u64) {
        let facts = as_facts(&[(Term::Cpu.name().to_owned(), millicores.to_string())].into());
        self.apply(Command::SetDatabaseFacts { database, facts });
        assert_eq!(self.map.objective(&self.map.databases[&database]).get(Term::Cpu), Some(millicores));
    }

    pub fn used(&self, node: NodeId) -> u64 {
        let held = self.map.databases.values().filter(|d| d.replicas_on(node).next().is_some());
        self.disks[&node].1 + held.map(|database| self.usage[&database.id].0).sum::<u64>()
    }

    pub fn up(&self) -> BTreeSet<NodeId> {
        self.map.nodes.keys().copied().filter(|node| !self.down.contains(node)).collect()
    }

    pub fn seen(&self) -> Observations {
        let node = |id: NodeId| {
            let total_bytes = self.disks[&id].0.max(self.used(id));
            (
                id,
                NodeObservation {
                    total_bytes,
                    free_bytes: total_bytes - self.used(id),
                    ..NodeObservation::default()
                },
            )
        };
        let database = |(id, &(bytes, millicores)): (&DatabaseId, _)| {
            (*id, DatabaseObservation { bytes, millicores, unready: Vec::new() })
        };
        Observations {
            nodes: self.up().into_iter().map(node).collect(),
            databases: self.usage.iter().map(database).collect(),
        }
    }

    pub fn layout(&self) -> Layout<'_> {
        Layout::of(&self.map, &self.seen())
    }

    pub fn plan(&self, scope: PlanScope) -> Vec<PlanStep> {
        plan(&mut self.layout(), scope)
    }

    pub fn count(&self, node: u64) -> (usize, usize) {
        let (node, all) = (NodeId(node), || self.map.databases.values());
        let copies = all().filter(|d| d.replicas_on(node).next().is_some()).count();
        (all().filter(|d| d.primary_node() == Some(node)).count(), copies)
    }

    pub fn is_even(&self) -> bool {
        self.layout().balance().iter().all(|node| node.shares.is_none() || node.state == "even")
    }

    /// Does what the coordinator would.
    pub fn finish_operations(&mut self) {
        let running: Vec<Operation> =
            self.map.operations.values().filter(|o| !o.state.is_over()).cloned().collect();
        for operation in running {
            let database = self.map.databases.get_mut(&operation.database).unwrap();
            let is_cancelled = operation.state != OperationState::Running;
            let current = database.current.clone();
            let (mut primary, mut members) = (current.primary, BTreeSet::from_iter(current.members()));
            match operation.kind {
                OperationKind::MoveReplica { built, .. } if is_cancelled => {
                    _ = database.replicas.remove(&built)
                }
                OperationKind::MoveReplica { from, built, .. } => {
                    database.replicas.remove(&from);
                    members.remove(&from);
                    members.insert(built);
                }
                OperationKind::Switchover { to: Some(to) } if !is_cancelled => {
                    primary = database.replicas_on(to).next().unwrap();
                }
                _ => {}
            }
            members.remove(&primary);
            (database.current, database.phase) = (Configuration::new(primary, members, 1), Phase::Stable);
            database.check().unwrap();
            self.apply(Command::EndOperation {
                operation: operation.id,
                attempt: 0,
                state: OperationState::Done,
                now_ms: 0,
            });
        }
    }

    /// Takes one step, unless it breaks a quorum or a hard rule.
    pub fn take(&mut self, step: PlanStep) -> Result<(), String> {
        let PlanStep { database, from, to, .. } = step;
        let before = self.map.promised().get(&to).copied().unwrap_or_default();
        let record = &self.map.databases[&database];
        if record.replicas.values().any(|replica| self.down.contains(&replica.node))
            && step.reason != StepReason::Drain
        {
            return Err(format!("{step:?} touches a database that lacks a copy"));
        }
        if self.down.contains(&to) || self.map.drain_goal(to).is_some() {
            return Err(format!("{step:?} goes to a node that is down or drained"));
        }
        let command = match step.action {
            StepAction::Swap if record.primary_node() != Some(from) => {
                return Err(format!("{step:?} has another primary"));
            }
            StepAction::Swap => Command::BeginSwitchover { database, to: Some(to), now_ms: 0 },
            StepAction::Move => Command::BeginMove { database, from, to, now_ms: 0 },
        };
        // The map refuses a second copy on a node or in a fault domain.
        self.map.apply(command).map_err(|error| format!("{step:?}: {error}"))?;
        self.finish_operations();
        if step.action == StepAction::Move && self.used(to) * 100 > self.disks[&to].0 * 80 {
            return Err(format!("{step:?} fills a disk"));
        }
        self.map.shortfall(to, before, self.map.promised()[&to]).map_or(Ok(()), Err)
    }

    /// Runs the leader's rounds for that many seconds, and returns the steps that began.
    pub fn run(&mut self, reconciler: &mut FleetReconciler, seconds: u64) -> Vec<PlanStep> {
        let mut begun = Vec::new();
        for _ in 0..seconds {
            self.keeper_ms += 1_000;
            if !reconciler.is_due(&self.map, self.up(), self.keeper_ms) {
                continue;
            }
            let first = begun.len();
            for (_, command) in reconciler.round(&self.map, self.seen(), self.keeper_ms, self.keeper_ms) {
                if let Command::Fleet(
                    FleetCommand::TakeStep { step, .. } | FleetCommand::Evacuate { step, .. },
                ) = command
                {
                    begun.push(step);
                }
                self.apply(command);
            }
            let moves = begun[first..].iter().filter(|step| step.action == StepAction::Move);
            let targets: Vec<NodeId> = moves.map(|step| step.to).collect();
            assert!(targets.len() <= 2 && begun.len() - first - targets.len() <= 4, "{:?}", &begun[first..]);
            assert_eq!(BTreeSet::from_iter(&targets).len(), targets.len());
            self.finish_operations();
        }
        begun
    }

    pub fn drain(&mut self, node: u64, goal: DrainGoal, seconds: u64) -> Result<CommandResult, CommandError> {
        let until_ms = self.keeper_ms + 1_000 * seconds;
        self.map.apply(Command::Fleet(FleetCommand::BeginDrain {
            node: NodeId(node),
            goal,
            until_ms,
            checked_beside: Vec::new(),
        }))
    }

    pub fn undrain(&mut self, node: u64) {
        self.apply(Command::Fleet(FleetCommand::EndDrain { node: NodeId(node), lapsed_ms: None, now_ms: 0 }));
    }
}

pub fn nodes(ids: [u64; 3]) -> Vec<NodeId> {
    ids.map(NodeId).into()
}
