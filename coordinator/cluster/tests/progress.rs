//! Work that waits without progress is an alarm, whichever part is restarted meanwhile.

use vp_cluster::progress::find_stall;

use crate::fixture::world::{BOOT_S, World, spec_with_groups};

/// The driver reports this for so many seconds, with a stall that grows from `stalled_s` on.
fn report(world: &mut World, seconds: u64, advances: u64, stalled_s: u64, cause: &str) {
    for second in 1..=seconds {
        let progress = format!("{advances},{},{cause}", stalled_s + second);
        world.facts.get_or_insert_default().insert("progress".to_owned(), progress);
        world.pass(1);
    }
}

fn describe_stall(world: &World) -> Option<String> {
    find_stall(&world.s.state, &world.s.obs).map(|stall| stall.to_string())
}

#[test]
fn a_minute_without_progress_is_a_stall_that_names_its_cause_until_work_advances() {
    let mut world = World::new(spec_with_groups(1));
    report(&mut world, 100, 3, 0, "");
    report(&mut world, 59, 3, 0, "kafka");
    assert_eq!(describe_stall(&world), None);

    report(&mut world, 1, 3, 59, "kafka");
    let expected = "no work has advanced for 60 s; it waits for its input from Kafka";
    assert_eq!(describe_stall(&world).as_deref(), Some(expected));
    assert_eq!(world.list_alarms(), ["work_stalled"]);

    report(&mut world, 1, 4, 0, "task");
    assert_eq!(describe_stall(&world), None);
}

#[test]
fn neither_a_new_driver_nor_a_new_leader_resets_the_timer() {
    let mut world = World::new(spec_with_groups(1));
    report(&mut world, 30, 3, 0, "task");
    world.change_leader();
    report(&mut world, 10, 3, 30, "task");
    report(&mut world, 20, 0, 0, "task");
    assert!(describe_stall(&world).is_some());

    world.facts = None;
    world.pass(1);
    assert!(describe_stall(&world).is_some_and(|stall| stall.ends_with("the driver")));
}

#[test]
fn only_a_worker_that_really_boots_excuses_the_wait() {
    for (room, is_stalled) in [(1, false), (0, true)] {
        let mut world = World::new(spec_with_groups(0));
        world.room = room;
        world.need(1);
        report(&mut world, BOOT_S + 50, 0, 0, "worker");
        assert_eq!(describe_stall(&world).is_some(), is_stalled);
    }
}
