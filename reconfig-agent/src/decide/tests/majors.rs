//! Nodes with other PostgreSQL majors or collation libraries than the database's.

use super::*;

/// The database is on nodes 1 to 3, with 15 and "old" libraries. Nodes have the same but for `others`.
fn world_with(nodes: u64, others: &[(u64, u32, &str)]) -> World {
    let mut world = World::new(nodes);
    for (node, major, libraries) in (1..=nodes).map(|node| (node, 15, "old")).chain(others.iter().copied()) {
        world
            .map
            .node_facts
            .insert(NodeId(node), postgres::node_facts(&[(major, libraries.to_owned())], &[major]));
    }
    let facts = world.map.facts_of_database_on(NodeId(1), 15).unwrap();
    world.map.database_facts.insert(world.id, facts);
    world
}

fn allocated(mut world: World) -> Option<(u64, EventDraft)> {
    let reports = world.reports();
    match rebuilds::schedule(&world.view(&reports), vec![world.db()], &BTreeMap::new()).pop()?.2 {
        Decision::Propose { change: DatabaseChange::AllocateReplica { node }, note } => Some((node.0, note)),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_rebuild_needs_the_major_and_prefers_equal_collations() {
    assert_eq!(allocated(world_with(4, &[(4, 16, "old")])), None);
    assert_eq!(allocated(world_with(5, &[(4, 15, "new")])), Some((5, EventDraft::Nothing)));
    let last_resort = allocated(world_with(5, &[(4, 16, "old"), (5, 15, "new")]));
    assert!(matches!(last_resort, Some((5, EventDraft::Event { kind: EventKind::CollationsDiffer, .. }))));
}

#[test]
fn a_switchover_without_a_target_prefers_equal_collations() {
    let mut world = world_with(3, &[(2, 15, "new")]);
    world.run_until("created", |w| w.db().operation.is_none());
    world.map.apply(Command::BeginSwitchover { database: world.id, to: None, now_ms: 0 }).unwrap();
    world.run_until("switched", |w| w.db().operation.is_none() && w.is_open());
    assert_eq!(world.db().primary_node(), Some(NodeId(3)));
}

#[test]
fn a_copy_without_its_major_is_kept_unless_another_replaces_it() {
    for nodes in [3, 4] {
        let mut world = world_with(nodes, &[(3, 16, "old")]);
        let copy = world.db().replicas_on(NodeId(3)).next().unwrap();
        world.replicas.get_mut(&copy).unwrap().alive = false;
        let until = world.now + 2 * world.timers.replace_after;
        world.run_until("long after", |w| w.now > until);
        assert_eq!((world.db().replicas.contains_key(&copy), world.is_whole()), (nodes == 3, nodes == 4));
    }
}
