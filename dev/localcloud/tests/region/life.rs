//! Regions are started, repaired and removed.

use std::{fs, path::Path};

use vp_aws::{Session, s3::ObjectStore};
use vp_localcloud::{
    process,
    region::{Progress, Region, RegionError, UpOptions},
};
use vp_testkit::Network;

use crate::fixture::{Fixture, down, options, sleepers};

/// Processes that name the directory in their command line or environment.
pub fn processes_of(directory: &Path) -> Vec<i32> {
    let name = directory.as_os_str().as_encoded_bytes();
    let holds = |bytes: &[u8]| bytes.windows(name.len()).any(|window| window == name);
    let found = process::find(|arguments, environment| {
        holds(environment) || arguments.iter().any(|one| holds(one.as_encoded_bytes()))
    });
    found.iter().map(|one| one.pid).collect()
}

/// The region, and the steps that changed something.
async fn up(options: &UpOptions) -> (Region, Vec<&'static str>) {
    let mut changed = Vec::new();
    let mut note = |progress| {
        if let Progress::Done { step, changed: true, .. } = progress {
            changed.push(step);
        }
    };
    let region = Region::up(options, &mut note).await.unwrap();
    (region, changed)
}

#[tokio::test]
#[ignore = "needs a region: run make e2e"]
async fn slow_a_removed_region_does_not_disturb_another() {
    let one = Fixture::up(1).await;
    let two = Fixture::up(1).await;
    one.booted(1).await;
    let instance = two.booted(1).await.remove(0).id;
    let processes = sleepers(&two.root(&instance));
    let removed = one.state().to_path_buf();
    drop(one);
    assert!(!removed.exists() && processes_of(&removed).is_empty());
    assert!(two.region.status().await.healthy());
    assert!(processes.iter().all(process::alive));
    assert_eq!(two.booted(1).await[0].id, instance);
}

#[tokio::test]
#[ignore = "needs a region: run make test"]
async fn a_second_up_changes_nothing_and_repairs_a_lost_service() {
    let fixture = Fixture::up(2).await;
    let pids = async || fixture.booted(2).await.iter().map(|one| one.pid).collect::<Vec<_>>();
    let before = pids().await;
    let record = fixture.region.record();
    let (again, changed) = up(&fixture.options).await;
    assert!(changed.is_empty(), "{changed:?}");
    assert_eq!(again.record(), record);

    let store = ObjectStore::new(&Session::load(record.endpoints()).await);
    let bucket = &record.names().buckets().uploads;
    store.put(bucket, "before", "kept".into(), "text/plain").await.unwrap();
    process::kill(&record.services["s3"]).await.unwrap();
    assert!(!fixture.region.status().await.healthy());
    let (repaired, changed) = up(&fixture.options).await;
    assert_eq!(changed, ["s3"]);
    assert!(repaired.status().await.healthy());
    assert_eq!(store.get(bucket, "before").await.unwrap().0, "kept");
    assert_eq!(pids().await, before);
}

#[tokio::test]
#[ignore = "needs a region: run make e2e"]
async fn slow_two_ups_at_once_make_one_region() {
    let directory = tempfile::tempdir().unwrap();
    let network = Network::take().unwrap();
    let options = options(directory.path(), &network, 0);
    let mut quiet = |_| ();
    let mut silent = |_| ();
    let (one, two) =
        tokio::join!(Region::up(&options, &mut quiet), Region::up(&options, &mut silent));
    let healthy = match &one {
        Ok(region) => region.status().await.healthy(),
        Err(_) => false,
    };
    down(&options.state).await.unwrap();
    let keys = [one, two].map(|region| region.unwrap().record().access_key_id.clone());
    assert!(healthy && keys[0] == keys[1], "{keys:?}");
}

#[tokio::test]
#[ignore = "needs a region: run make e2e"]
async fn slow_down_leaves_nothing_also_without_the_record_and_a_second_time() {
    let fixture = Fixture::up(2).await;
    fixture.booted(2).await;
    let state = fixture.state();
    fs::remove_file(state.join("region.json")).unwrap();
    down(state).await.unwrap();
    assert!(!state.exists());
    assert_eq!(processes_of(state), Vec::<i32>::new());
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
    assert!(!mounts.contains(&*state.to_string_lossy()));
    for hierarchy in ["cpu", "memory", "pids", "."] {
        let group = format!("/sys/fs/cgroup/{hierarchy}/vp-{}", fixture.options.name);
        assert!(!Path::new(&group).exists(), "{group}");
    }
    down(state).await.unwrap();
    assert!(matches!(Region::open(state), Err(RegionError::Absent(_))));
}

#[tokio::test]
#[ignore = "needs a region: run make test"]
async fn a_directory_that_is_not_a_regions_is_not_changed() {
    let directory = tempfile::tempdir().unwrap();
    let image = tempfile::tempdir().unwrap();
    let file = directory.path().join("letter");
    fs::write(&file, "dear").unwrap();
    let mut options = options(image.path(), &Network::take().unwrap(), 0);
    options.state = directory.path().to_path_buf();
    assert!(matches!(Region::up(&options, &mut |_| ()).await, Err(RegionError::Foreign(_))));
    assert!(matches!(down(directory.path()).await, Err(RegionError::Foreign(_))));
    // Neither with an invalid record.
    fs::write(directory.path().join("region.json"), "{}").unwrap();
    assert!(matches!(down(directory.path()).await, Err(RegionError::Foreign(_))));
    assert_eq!(fs::read_to_string(&file).unwrap(), "dear");
}

#[tokio::test]
#[ignore = "needs a region: run make e2e"]
async fn slow_down_with_the_name_of_another_region_changes_nothing() {
    let fixture = Fixture::up(0).await;
    let refused = vp_localcloud::region::down(fixture.state(), Some("demo"), &mut |_| ()).await;
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains(&format!("{}, not demo", fixture.options.name)), "{refused}");
    assert!(fixture.region.status().await.healthy());
}

#[tokio::test]
#[ignore = "needs a region: run make e2e"]
async fn slow_up_after_an_interrupted_up_replaces_a_service_that_was_not_recorded() {
    let fixture = Fixture::up(0).await;
    let mut record = fixture.region.record().clone();
    let lost = record.services.remove("s3").unwrap();
    record.save(fixture.state()).unwrap();
    let (region, _) = up(&fixture.options).await;
    assert!(!process::alive(&lost));
    assert!(region.status().await.healthy());
}
