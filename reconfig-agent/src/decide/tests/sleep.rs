use super::*;
use quorate_model::sleep::WakeCause;

fn asleep(nodes: u64) -> World {
    let mut world = World::new(nodes);
    assert!(world.commit());
    world.is_idle = true;
    world.run_until("asleep", |world| world.db().is_asleep());
    world.is_idle = false;
    world
}

fn wake(world: &mut World) {
    world.map.apply(world.map.wake(world.db(), WakeCause::Use, world.now).unwrap()).unwrap();
    world.run_until("awake", |world| world.is_open() && world.db().phase == Phase::Stable);
}

#[test]
fn a_wake_keeps_the_primary_and_its_timeline() {
    let mut world = asleep(3);
    let before = world.db().clone();
    world.run_for(60_000);
    assert_eq!(*world.db(), before);
    wake(&mut world);
    assert_eq!((world.db().current.primary, &world.db().lineage), (before.current.primary, &before.lineage));
    assert!(world.commit());
}

#[test]
fn a_request_that_races_the_sleep_opens_the_database_again() {
    let mut world = World::new(3);
    world.is_idle = true;
    world.run_until("falling asleep", |world| world.db().is_falling_asleep());
    world.is_idle = false;
    world.run_until("stable", |world| {
        assert!(!world.db().is_asleep());
        world.is_whole()
    });
}

#[test]
fn a_lost_node_wakes_it_only_if_its_copy_can_be_replaced() {
    let mut world = asleep(3);
    world.lose_node(1);
    world.run_for(60_000);
    assert!(world.db().is_asleep());
    wake(&mut world);
    assert!(world.commit());

    let mut world = asleep(4);
    world.lose_node(1);
    world.run_for(world.timers.replace_after - 100);
    assert!(world.db().is_asleep());
    world.run_until("repaired", |world| {
        world.is_whole() && world.db().replicas_on(NodeId(1)).next().is_none()
    });
}
