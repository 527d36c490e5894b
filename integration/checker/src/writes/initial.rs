//! The initial state: one healthy database.

use super::postgres::{Entry, Instance, Mode, Names};
use super::state::{self, Coordinator, Map, Replica, Spent, State};
use super::{FIRST, Writes, agent, coordinator};
use crate::decisions::Quirk;
use quorate_model::{
    AllowList, ClientAuth, Configuration, Database, DatabaseId, Epoch, GateReport, Lineage, Lsn, NodeId,
    NodeRecord, PartitionMap, Phase, ReplicaId, ReplicaState, Server, ServerId, Timeline,
};
use quorate_reconfig_agent::decide::Progress;
use quorate_reconfig_agent::tunnel::Route;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl Writes {
    fn record(&self) -> Database {
        let voters = (2..2 + u64::from(self.bounds.voters)).map(ReplicaId);
        let replica =
            |id| (ReplicaId(id), quorate_model::Replica { node: NodeId(id), state: ReplicaState::Up });
        Database {
            id: DatabaseId(1),
            server: ServerId(1),
            name: "d".to_owned(),
            version: 1,
            epoch: Epoch::new(0, 1, 0),
            phase: Phase::Stable,
            current: Configuration::new(FIRST, voters, 1),
            primary_since: Epoch::new(0, 1, 0),
            previous: Vec::new(),
            replicas: (1..=self.bounds.replicas()).map(replica).collect(),
            lineage: vec![Lineage {
                epoch: Epoch::new(0, 1, 0),
                timeline: Timeline(1),
                start_lsn: Lsn(0),
                uuid: uuid::Uuid::nil(),
            }],
            operation: None,
            options: Default::default(),
            copies: self.bounds.copies,
        }
    }

    fn map(&self) -> Map {
        let text = |id: u64| format!("n{id}");
        let node = |id: u64| NodeRecord {
            id: NodeId(id),
            name: text(id),
            fault_domain: text(id),
            update_domain: String::new(),
            region: String::new(),
            peer: String::new(),
            client: String::new(),
            admin: String::new(),
            http: String::new(),
            version: String::new(),
        };
        let server = Server {
            id: ServerId(1),
            name: "s".to_owned(),
            admin: String::new(),
            verifier: String::new(),
            allow: AllowList::default(),
            client_auth: ClientAuth::Password,
            client_ca: String::new(),
        };
        Map(Arc::new(PartitionMap {
            nodes: (1..=4).map(|id| (NodeId(id), node(id))).collect(),
            servers: [(server.id, server)].into(),
            databases: [(DatabaseId(1), self.record())].into(),
            last_id: self.bounds.replicas(),
            ..PartitionMap::default()
        }))
    }

    /// Stable, with the gate open.
    pub(super) fn first(&self) -> State {
        let record = self.record();
        let reign = record.epoch.reign();
        let others: BTreeSet<ReplicaId> = record.replicas.keys().copied().filter(|r| *r != FIRST).collect();
        let mut replicas = BTreeMap::new();
        for (id, placed) in &record.replicas {
            let names =
                if *id == FIRST { Names::parse(&record.current.sync_names()) } else { state::nobody() };
            let mode = if *id == FIRST { Mode::Primary } else { Mode::Standby };
            let instance = Instance::new(mode, vec![Entry::Row(reign)], names);
            let mut replica = Replica::new(placed.node, reign, instance);
            replica.quirk = self.decisions.quirk;
            if *id == FIRST {
                replica.standing.founded(reign);
                replica.admit(reign, others.clone());
                replica.gate = GateReport::Open(reign);
                replica.led = Some(reign);
            } else {
                replica.standing.started();
                replica.standing.validated = Some(reign);
                let route = Route { node: NodeId(FIRST.0), primary: FIRST, epoch: reign };
                replica.file = (self.decisions.quirk == Quirk::Reopens).then(|| route.clone());
                replica.downstream = Some(route);
            }
            replicas.insert(*id, Arc::new(replica));
        }
        let mut first = State {
            map: self.map(),
            replicas,
            off: BTreeSet::new(),
            suspected: BTreeSet::new(),
            frozen: None,
            leader: Arc::new(Coordinator {
                claims: BTreeMap::new(),
                me: coordinator::FIRST_COORDINATOR,
                progress: Progress::new(reign),
            }),
            zombie: None,
            network: BTreeMap::new(),
            words: BTreeSet::new(),
            spent: Spent::default(),
            acknowledged: BTreeMap::new(),
            reigns: [(reign, FIRST)].into(),
            broken: None,
        };
        for standby in others {
            agent::ship(&mut first, FIRST, standby);
        }
        first
    }
}
