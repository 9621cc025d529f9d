//! Attacks on three real coordinators. Each is refused, and an honest agent is served meanwhile.
//! Not covered: what the key of a coordinator allows (it decrypts the root key, see
//! `vp_pki::authority`).
#![allow(clippy::unwrap_used, reason = "a test's unwrap is its assertion, in its helpers too")]

mod calls;
mod certificates;
mod joining;
mod mass;
mod peers;

use std::time::{Duration, Instant};

use tonic::{Code, Status};
use vp_chaos::MEMBERS;
use vp_system_tests::{
    cluster::{Cluster, Session},
    speed::check_limit,
};

const DEADLINE: Duration = Duration::from_secs(60);

/// Runs an attack on a new cluster. All coordinators must survive it, and acknowledge each
/// heartbeat of an honest agent.
fn attack(run: impl AsyncFnOnce(&Cluster)) {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let cluster = Cluster::start().await;
        let session = Session::of_new_agent(&cluster, "i-honest").await;
        let honest = tokio::spawn(session.keep_alive());
        run(&cluster).await;
        cluster.coordinators.leader_by(MEMBERS, DEADLINE).await.unwrap();
        if honest.is_finished() {
            panic!("an honest agent was disconnected: {:#}", honest.await.unwrap());
        }
    });
}

fn assert_refused<T>(answer: Result<T, Status>, code: Code, reason: &str) {
    let Err(status) = answer else { panic!("accepted; expected a refusal: {reason}") };
    assert_eq!(status.code(), code, "{status:?}");
    assert!(status.message().contains(reason), "{reason:?} is not in {status:?}");
}

/// Waits until a coordinator has ended what the attacker would continue for ever.
async fn until_ended<T>(attack: impl Future<Output = T>) -> T {
    let begun = Instant::now();
    let ended = tokio::time::timeout(DEADLINE, attack).await.expect("the coordinator ends it");

    check_limit("an endless attack is ended", begun.elapsed(), Duration::from_secs(8)).unwrap();
    ended
}
