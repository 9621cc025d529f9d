//! Adding and removing coordinators with real daemons and `vpctl`. The rules are tested in
//! `vp-cluster`, failures during a change in `group_size`.

use std::{collections::BTreeMap, time::Duration};

use vp_chaos::coordinators::{Coordinators, zone};
use vp_system_tests::{
    cluster::Cluster,
    operator::{Operator, refused},
    wait_until,
};

const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until exactly these coordinators answer and vote, and one of them leads. Returns their
/// member ids by number.
fn wait_voters(admin: &Operator, numbers: &[u64]) -> BTreeMap<u64, u64> {
    wait_until(&format!("{numbers:?} vote"), PATIENCE, || {
        let status = admin.json(&["status"])?;
        let listed = status["coordinators"].as_array().cloned().unwrap_or_default();
        let answering: Vec<_> = listed.iter().filter(|one| one["reachable"] == true).collect();
        let voters = answering.iter().filter(|one| one["state"] == "voter");
        let voters: BTreeMap<u64, u64> =
            voters.filter_map(|one| Some((one["id"].as_u64()?, one["member"].as_u64()?))).collect();
        anyhow::ensure!(
            answering.len() == voters.len()
                && voters.keys().eq(numbers)
                && status["leader"].as_u64().is_some_and(|leader| numbers.contains(&leader)),
            "{status}"
        );
        Ok(Some(voters))
    })
    .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the binaries in bin/: run make test"]
async fn process_three_coordinators_become_five_lose_two_and_become_three_again() {
    let mut cluster = Cluster::start().await;
    let Cluster { coordinators, admin, region, .. } = &mut cluster;
    let founders = wait_voters(admin, &[1, 2, 3]);

    let fourth = "4=127.0.0.4,us-east-1a,core-coordinator-4";
    let answer = admin.call(&["coordinators", "add", fourth]).unwrap();
    assert!(refused(&answer, "use 1, 3, 5 or 7"), "{answer:?}");

    let mut added = Vec::new();
    for number in [4, 5] {
        let member = coordinators.start_another(region).await.unwrap();
        let address = coordinators.address(member).ip();
        added.push(format!("{number}={address},{},{}", zone(number), Coordinators::group(member)));
    }
    admin.must_succeed(&["coordinators", "add", &added[0], &added[1]]).unwrap();
    let five = wait_voters(admin, &[1, 2, 3, 4, 5]);
    assert!(founders.iter().all(|(number, member)| five[number] == *member), "{five:?}");

    // Of five, two may fail.
    let leader = coordinators.leader(PATIENCE).await.unwrap();
    let killed = [leader, (leader + 1) % 5];
    for member in killed {
        coordinators.kill(member);
    }
    let alive = (0..5).filter(|member| !killed.contains(member)).map(|member| member as u64 + 1);
    wait_voters(admin, &alive.collect::<Vec<_>>());
    for member in killed {
        coordinators.start_member(member).unwrap();
    }
    assert_eq!(wait_voters(admin, &[1, 2, 3, 4, 5]), five, "they keep their member ids");

    admin.must_succeed(&["coordinators", "remove", "4", "5"]).unwrap();
    assert_eq!(wait_voters(admin, &[1, 2, 3]), founders);
}
