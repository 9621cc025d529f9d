//! The drain of a node that runs Kubernetes' control plane and pods.

use vp_cluster::{Action, Fencing, Membership, ObservedPod, ObservedWorkload, Phase, RoleSpec};

use crate::fixture::{Fixture, role, slot, spec};

/// The node of `etcd-1` and `kube-apiserver-1` is draining, and its replacement `i-4` has joined.
fn draining() -> Fixture {
    let disposable = |pref| role(pref, Fencing::Disposable, Membership::None, false);
    let mut spec = spec();
    spec.roles = [
        ("etcd".into(), role(3, Fencing::Quorum, Membership::None, true)),
        ("kube-apiserver".into(), disposable(2)),
        ("kubelet".into(), RoleSpec { per_node: true, min: 0, max: 0, ..disposable(0) }),
    ]
    .into();
    let mut s = Fixture::of(spec, "abc");
    s.settle();
    s.join("i-4", "a");
    s.settle();
    s.drain("i-1");
    s
}

fn moved() -> Fixture {
    let mut s = draining();
    let release = |id| Action::Release { slot: slot(id) };
    assert_eq!(s.apply_plan(), [release("etcd-1"), release("kube-apiserver-1")]);
    s.stop("etcd-1");
    s.stop("kube-apiserver-1");
    s
}

#[test]
fn etcd_and_an_api_server_move_and_etcd_keeps_its_volume() {
    let volume = draining().slot("etcd-1").volume.clone();
    let mut s = moved();
    s.settle();
    assert_eq!((s.holder("etcd-1"), &s.slot("etcd-1").volume), ("i-4".into(), &volume));
    assert_ne!(s.holder("kube-apiserver-1"), "i-1".into());
}

#[test]
fn etcd_stays_while_another_member_is_unhealthy() {
    let mut s = draining();
    s.set_phase("etcd-2", Phase::Starting);
    assert!(!s.releases("etcd-1"));
}

#[test]
fn the_kubelet_stops_only_when_it_is_known_that_no_pod_is_left() {
    let mut s = moved();
    assert!(!s.releases("kubelet-1"), "a new leader has not read the pods yet");
    s.obs.workloads_read_ms = Some(s.obs.now_ms);
    assert!(s.releases("kubelet-1"));
    let pods = vec![ObservedPod { node: Some("i-1".into()), ..ObservedPod::default() }];
    s.obs.workloads.insert("web".into(), ObservedWorkload { wanted: 2, pods });
    assert!(!s.releases("kubelet-1"));
}
