//! Every core node gets another instance type while the cluster is in use.

use std::thread;

use anyhow::{Context, ensure};
use vp_system_tests::fixture::{Fixture, run_alone};

use crate::{
    WrittenBefore, seconds, start_region, transcode_clip, units::ensure_limits, visitor::Visitor,
    wait_pods_ready,
};

/// Videos are transcoded and the web app is requested all the time. The fixture checks what
/// Kafka has acknowledged meanwhile.
#[test]
#[ignore = "needs root and the image: run make test-all"]
fn long_with_machines_every_core_node_is_resized_under_load() -> anyhow::Result<()> {
    run_alone(start_region, |Fixture { region, .. }| {
        wait_pods_ready(region, seconds(180))?;
        let map = WrittenBefore::create(region, "resized")?;
        let visitor = Visitor::begin(region)?;
        let transcoded = thread::scope(|scope| {
            let resize = scope.spawn(|| region.resize("core", "r6i.large", seconds(1200)));
            let mut transcoded = 0;
            while !resize.is_finished() {
                transcode_clip(region)?;
                transcoded += 1;
            }
            resize.join().ok().context("the thread panicked")?.map(|()| transcoded)
        });
        let visit = visitor.end()?;
        let transcoded = transcoded?;
        println!("   {transcoded} videos were transcoded");
        ensure!(visit.failed == 0, "requests failed during the resize: {visit:?}");
        wait_pods_ready(region, seconds(60))?;
        // Half of 16 GiB.
        ensure_limits(region, "kafka-1", 8192)?;
        map.ensure_there(region)
    })
}
