//! Attacks by the number of connections and requests.

use std::{
    net::SocketAddr,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use futures::future::select_all;
use tokio::time::{sleep, timeout};
use tonic::Code;
use vp_common::ports::{COORDINATOR_PORT, ENROLMENT_PORT};
use vp_pki::DialError;
use vp_system_tests::{cluster::Agent, speed::check_limit};

use super::{DEADLINE, attack};

#[test]
#[ignore = "needs the binaries in bin/: run make test"]
fn instances_enroll_while_others_hold_connections_and_send_forged_requests() {
    attack(async |cluster| {
        vp_coordinator::api::limits::raise_descriptors();
        let forger = Agent::launch(cluster, "i-forger");
        let request = &forger.enroll_request(&forger.key());
        let requests = &AtomicU64::new(0);
        let connections = &AtomicU64::new(0);
        let forged_requests = (251..=254).map(|host| {
            Box::pin(async move {
                let from = cluster.unused_address(host);
                while let Err(status) = cluster.enroll(from, request.clone()).await {
                    let is_refused = status.code() == Code::PermissionDenied;
                    requests.fetch_add(is_refused.into(), Relaxed);
                }
            })
        });
        let without_certificate = (245..=250).map(|host| {
            Box::pin(async move {
                let from = cluster.unused_address(host);
                while let Err(error) = cluster.connect(cluster.leader, from, None).await {
                    let is_refused = matches!(error, DialError::Refused { .. });
                    connections.fetch_add(is_refused.into(), Relaxed);
                }
            })
        });
        let honest = async {
            let refused = async {
                while requests.load(Relaxed).min(connections.load(Relaxed)) < 50 {
                    sleep(Duration::from_millis(10)).await;
                }
            };
            let begun = Instant::now();
            timeout(DEADLINE, refused).await.expect("the attackers are refused");
            check_limit("100 attacks are refused", begun.elapsed(), Duration::from_secs(10))
                .unwrap();

            // More handshakes than a coordinator allows on each port. Nothing is sent.
            let mut held = Vec::new();
            for host in 1..=244 {
                for port in [COORDINATOR_PORT, ENROLMENT_PORT].repeat(4) {
                    let to = SocketAddr::new(cluster.leader.ip(), port);
                    let from = Some(cluster.unused_address(host));
                    held.push(vp_pki::dial::connect(to, from).await.unwrap());
                }
            }
            for number in 0..5 {
                Agent::launch(cluster, &format!("i-late-{number}")).enroll(cluster).await;
            }
        };
        tokio::select! {
            _ = select_all(forged_requests) => panic!("a forged request was accepted"),
            _ = select_all(without_certificate) => panic!("no certificate was needed"),
            () = honest => {}
        }
    });
}
