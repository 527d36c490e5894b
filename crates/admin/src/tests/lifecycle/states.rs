//! A map for each column of the table, with `shop.app` in that state.

use super::super::fake::FakeCluster;
use crate::AdminContext;
use quorate_model::imports::{FROZEN_UNTIL, IMPORT_SOURCE};
use quorate_model::regions::ownership::{RegionRole, ServerOwnership};
use quorate_model::regions::servers::GeoServer;
use quorate_model::sleep::{SleepOffer, WakeCause};
use quorate_model::*;

pub const COORDINATOR: NodeId = NodeId(1);

/// `column` joins the parts that differ from a live, awake database in one region with `+`.
pub fn named(column: &str) -> Lifecycle {
    let mut state =
        Lifecycle { existence: Existence::Live, home: Home::Alone, activity: ActivityState::Awake };
    for part in column.split('+') {
        match part {
            "live" => {}
            "creating" => state.existence = Existence::Creating,
            "importing" => state.existence = Existence::Importing,
            "frozen" => state.existence = Existence::Frozen,
            "dropping" => state.existence = Existence::Dropping,
            "dropped" => state.existence = Existence::Dropped,
            "owned" => state.home = Home::Owned,
            "switching" => state.home = Home::Switching,
            "closed" => state.home = Home::Closed,
            "following" => state.home = Home::Following,
            "local" => state.home = Home::Local,
            "falling" => state.activity = ActivityState::FallingAsleep,
            "asleep" => state.activity = ActivityState::Asleep,
            "waking" => state.activity = ActivityState::Waking,
            other => panic!("{other} is no state"),
        }
    }
    if matches!(state.existence, Existence::Dropping | Existence::Dropped) {
        state.activity = ActivityState::Stopped;
    }
    state
}

pub fn sleep() -> DatabaseChange {
    DatabaseChange::Sleep { offer: SleepOffer::default(), now_ms: 0 }
}

/// The matches are exhaustive, as a reminder that a new state needs a column.
pub fn map_in(state: Lifecycle) -> (PartitionMap, DatabaseId) {
    let cluster = FakeCluster::new();
    let apply = |command| drop(cluster.apply(command).unwrap());
    apply(Command::CreateServer { name: "shop".into(), admin: "alice".into(), verifier: "v".into() });
    apply(Command::CreateDatabaseWithFacts {
        server: "shop".into(),
        name: "app".into(),
        placement: [1, 2, 3].map(NodeId).into(),
        now_ms: 0,
        facts: objective::as_facts(&[("logical".to_owned(), "on".to_owned())].into()),
    });
    let app = cluster.map().database_named("shop", "app").unwrap().clone();
    if state.existence != Existence::Creating {
        cluster.settle("app");
    }

    let set_fact = |fact| apply(Command::SetDatabaseFacts { database: app.id, facts: [fact].into() });
    let drop =
        TenantCommand::Drop { server: "shop".into(), name: "app".into(), now_ms: 0, by: String::new() };
    match state.existence {
        Existence::Creating | Existence::Live => {}
        Existence::Importing => set_fact((IMPORT_SOURCE.to_owned(), "app".to_owned())),
        Existence::Frozen => set_fact(FROZEN_UNTIL.entry(60_000)),
        Existence::Dropping => apply(Command::Tenant(drop)),
        Existence::Dropped => {
            apply(Command::Tenant(drop));
            cluster.change(DatabaseChange::Remove);
        }
    }

    let steps = [
        DatabaseChange::Switch { coordinator: COORDINATOR, to: Some(app.current.primary) },
        sleep(),
        DatabaseChange::Wake { cause: WakeCause::Use, now_ms: 0 },
    ];
    let taken = match state.activity {
        ActivityState::Awake | ActivityState::Stopped => 0,
        ActivityState::FallingAsleep => 1,
        ActivityState::Asleep => 2,
        ActivityState::Waking => 3,
    };
    steps.into_iter().take(taken).for_each(|step| cluster.change(step));

    let mut map = PartitionMap::clone(&cluster.map());
    let role = match state.home {
        Home::Alone => return (map, app.id),
        Home::Owned => RegionRole::Owner,
        Home::Switching => RegionRole::Draining,
        Home::Closed => RegionRole::Closed(None),
        Home::Following | Home::Local => RegionRole::Follower,
    };
    let ownership = ServerOwnership { generation: 1, attempt: 0, role };
    let geo = GeoServer { region: "west".into(), ownership, ..GeoServer::default() };
    map.regions.servers.insert(app.server, Extensible(geo));
    if state.home == Home::Following {
        let current = Configuration::lone(ReplicaId::OTHER_REGION);
        let copy = Database { phase: Phase::Following, current, ..map.databases[&app.id].clone() };
        map.databases.insert(app.id, copy);
    }
    (map, app.id)
}
