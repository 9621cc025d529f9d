//! Every core node gets another instance type while the cluster is in use.

use std::thread;

use anyhow::{Context, ensure};
use vp_system_tests::Region;

use crate::{
    WrittenBefore, a_video_is_converted, pods_are_ready, seconds, units::ensure_limits,
    visitor::Visitor,
};

/// Videos are converted and the page is requested all the time. The last scenario checks what
/// Kafka has acknowledged meanwhile.
pub fn core_under_load(region: &Region) -> anyhow::Result<()> {
    let map = WrittenBefore::create(region, "resized")?;
    let visitor = Visitor::begin(region)?;
    let converted = thread::scope(|scope| {
        let resize = scope.spawn(|| region.resize("core", "r6i.large", seconds(1200)));
        let mut converted = 0;
        while !resize.is_finished() {
            a_video_is_converted(region)?;
            converted += 1;
        }
        resize.join().ok().context("the thread panicked")?.map(|()| converted)
    });
    let (visit, converted) = (visitor.end()?, converted?);
    println!("   {converted} videos were converted");
    ensure!(visit.failed == 0, "requests failed during the resize: {visit:?}");
    pods_are_ready(region, seconds(60))?;
    // Half of 16 GiB.
    ensure_limits(region, "kafka-1", 8192)?;
    map.ensure_there(region)
}
