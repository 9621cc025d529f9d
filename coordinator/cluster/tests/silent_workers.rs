//! Workers that the brake protects from eviction do not count as capacity.

use vp_cluster::{Command, Group};

use crate::fixture::world::{BOOT_S, World, spec_with_groups};

fn silence(count: usize, size: u32, max: u32) -> World {
    let mut world = World::new(spec_with_groups(size));
    world.s.ok(Command::SetGroupBounds { group: Group::Workers, min: size, max });
    world.silent.extend(world.nodes(Group::Workers).into_iter().take(count));
    world
}

fn check_substitutes((silent, size, max, working, evicted): (usize, u32, u32, usize, usize)) {
    let mut world = silence(silent, size, max);
    world.pass(5 * BOOT_S);
    let workers = world.nodes(Group::Workers);
    assert_eq!(workers.iter().filter(|id| !world.silent.contains(id)).count(), working);
    assert_eq!(world.terminated.len(), evicted);

    world.silent.clear();
    world.pass(BOOT_S);
    assert_eq!(world.instances(Group::Workers), size as usize);
}

table! { check_substitutes:
    three_silent_workers_of_five_get_substitutes => (3, 5, 8, 5, 3),
    substitutes_at_the_maximum_make_them_a_minority => (3, 5, 5, 5, 3),
    the_brake_holds_while_they_are_the_majority => (4, 4, 4, 3, 0),
}

#[test]
fn nothing_is_evicted_if_the_substitutes_cannot_reach_the_leader_either() {
    let mut world = silence(3, 5, 8);
    world.boots = false;
    world.pass(700);
    assert!(world.terminated.iter().all(|id| !world.silent.contains(id)));
}

#[test]
fn a_leader_that_hears_nobody_launches_nothing() {
    let mut world = silence(3, 3, 8);
    world.silent.extend(world.nodes(Group::Core));
    world.pass(5 * BOOT_S);
    assert_eq!(world.launched.len(), 3 + 3);
}
