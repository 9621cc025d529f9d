//! Drains against a real API server and its controller of disruption budgets. There is no kubelet:
//! the test reports the pods as ready, and an evicted pod stays in the state `Terminating`.

use std::{fs, process::Command, time::Duration};

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::{
    Api, Client, ResourceExt,
    api::{ListParams, Patch, PatchParams},
};
use serde_json::{Value, json};
use tempfile::TempDir;
use vp_cluster::{ClusterState, Group, Lifecycle, NodeId, RepairPause};
use vp_common::clock::unix_ms;
use vp_coordinator::controllers::{evictions, kubernetes, workloads};
use vp_testkit::{build, components, network, program::Program, wait_until};

const LIMIT: Duration = Duration::from_secs(90);
/// Service, namespace and manifest. The budget is the last object of each manifest.
const SERVICES: [(&str, &str, &str); 3] = [
    ("coredns", "kube-system", include_str!("../../deploy/kubernetes/dns.yaml.j2")),
    ("redis", "default", include_str!("../../deploy/kubernetes/redis.yaml.j2")),
    ("web", "default", include_str!("../../deploy/kubernetes/web.yaml.j2")),
];

struct ControlPlane {
    client: Client,
    binaries: Vec<Program>,
    directory: TempDir,
}

impl ControlPlane {
    async fn start() -> Self {
        let at = network::address(network::next_subnet(), 1);
        let directory = TempDir::new().unwrap();
        let settings = json!({
            "clusters": [{"name": "vp", "cluster": {
                "server": format!("https://{at}:6443"), "insecure-skip-tls-verify": true,
            }}],
            "users": [{"name": "vp", "user": {"token": "test"}}],
            "contexts": [{"name": "vp", "context": {"cluster": "vp", "user": "vp"}}],
            "current-context": "vp",
        });
        fs::write(directory.path().join("kubeconfig"), settings.to_string()).unwrap();
        fs::write(directory.path().join("tokens"), "test,test,test,system:masters").unwrap();
        let client = kubernetes::client(serde_json::from_value(settings).unwrap()).await.unwrap();
        let mut new = Self { client, binaries: Vec::new(), directory };
        new.spawn(&format!(
            "etcd --unsafe-no-fsync --listen-client-urls=http://{at}:2379 \
             --advertise-client-urls=http://{at}:2379 --listen-peer-urls=http://{at}:2380"
        ));
        new.spawn(&format!(
            "kube-apiserver --etcd-servers=http://{at}:2379 --bind-address={at} --cert-dir=. \
             --advertise-address={at} --endpoint-reconciler-type=none --token-auth-file=tokens \
             --disable-admission-plugins=ServiceAccount --service-account-issuer=https://test \
             --service-account-key-file=apiserver.key \
             --service-account-signing-key-file=apiserver.key"
        ));
        wait_until("the API server is ready", LIMIT, async || {
            let request = kube::core::Request::new("").get("readyz", &Default::default());
            new.client.request_text(request.unwrap()).await.ok()
        })
        .await;
        new.spawn(
            "kube-controller-manager --kubeconfig=kubeconfig --controllers=disruption \
             --leader-elect=false --secure-port=0",
        );
        new
    }

    fn command(&self, line: &str) -> Command {
        let mut words = line.split_whitespace();
        let mut command = Command::new(match words.next().unwrap() {
            "etcd" => build().join("image/usr/bin/etcd"),
            name => components().join("kubernetes/bin").join(name),
        });
        command.args(words).current_dir(self.directory.path());
        command
    }

    fn spawn(&mut self, line: &str) {
        let log = self.directory.path().join("log");
        self.binaries.push(Program::start(self.command(line), &log).unwrap());
    }

    fn create(&self, objects: &[String]) {
        fs::write(self.directory.path().join("objects"), objects.join("\n---\n")).unwrap();
        let line =
            "kubectl --kubeconfig=kubeconfig --cache-dir=. create --validate=false -f objects";
        let output = self.command(line).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    async fn set_ready(&self, node: &str) {
        let ready = json!({"status": {
            "phase": "Running", "conditions": [{"type": "Ready", "status": "True"}],
        }});
        for (service, namespace, _) in SERVICES {
            let pods = Api::<Pod>::namespaced(self.client.clone(), namespace);
            let name = format!("{service}-{node}");
            pods.patch_status(&name, &PatchParams::default(), &Patch::Merge(&ready)).await.unwrap();
        }
    }

    async fn nodes(&self) -> Vec<Node> {
        Api::all(self.client.clone()).list(&ListParams::default()).await.unwrap().items
    }

    /// One round of the controller. Returns the cordoned nodes and the pods that end.
    async fn reconcile(&self, state: &ClusterState) -> (String, String) {
        let nodes = self.nodes().await;
        let round = evictions::reconcile(&self.client, state, &nodes);
        let answer = tokio::time::timeout(Duration::from_secs(10), round).await;
        answer.expect("a refused eviction is not repeated").unwrap();
        let mut nodes = self.nodes().await;
        nodes.retain(|node| node.spec.as_ref().unwrap().unschedulable == Some(true));
        let pods = Api::<Pod>::all(self.client.clone()).list(&ListParams::default()).await;
        let mut pods = pods.unwrap().items;
        pods.retain(|pod| pod.metadata.deletion_timestamp.is_some());
        (names(&nodes), names(&pods))
    }

    /// Whether each pod that the planner sees on the node is ready.
    async fn list_readiness(&self, node: &str, state: &ClusterState, unix_ms: u64) -> Vec<bool> {
        let read = workloads::read(&self.client, state, unix_ms).await.unwrap();
        let pods = read.into_values().flat_map(|workload| workload.pods);
        pods.filter(|pod| pod.node == Some(node.into())).map(|pod| pod.ready).collect()
    }
}

fn names(objects: &[impl ResourceExt]) -> String {
    let mut names: Vec<String> = objects.iter().map(ResourceExt::name_any).collect();
    names.sort();
    names.join(" ")
}

fn pod(metadata: &Value, node: &str) -> String {
    let spec = json!({"nodeName": node, "containers": [{"name": "main", "image": "none"}]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}).to_string()
}

/// Each service has a pod on `a` and on `b`. A person has cordoned `c`.
fn objects() -> Vec<String> {
    let mut objects = Vec::new();
    for (service, namespace, manifest) in SERVICES {
        objects.push(manifest[manifest.rfind("apiVersion").unwrap()..].to_owned());
        let labels = json!({"vp/service": service});
        let metadata = |name: &str| json!({"name": name, "namespace": namespace, "labels": labels});
        objects.extend(["a", "b"].map(|node| pod(&metadata(&format!("{service}-{node}")), node)));
        let containers = json!([{"name": "main", "image": "none"}]);
        let deployment = json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata(service),
            "spec": {
                "selector": {"matchLabels": labels},
                "template": {"metadata": {"labels": labels}, "spec": {"containers": containers}},
            },
        });
        objects.push(deployment.to_string());
    }
    let owner = json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "name": "logs", "uid": "1"});
    objects.push(pod(&json!({"name": "logs", "ownerReferences": [owner]}), "a"));
    objects.extend(["a", "b", "c"].map(|name| {
        let metadata = json!({"name": name});
        let spec = json!({"unschedulable": name == "c"});
        json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "spec": spec}).to_string()
    }));
    objects
}

/// The nodes `a`, `b` and `c`, and the worker `w`, which Kubernetes does not know.
fn state_with_draining(draining: &str) -> ClusterState {
    let mut state = ClusterState::default();
    for (revision, name) in (1..).zip(["a", "b", "c", "w"]) {
        let command = vp_cluster::Command::RegisterNode {
            node: name.into(),
            address: format!("10.20.1.{revision}"),
            zone: "a".into(),
            group: if name == "w" { Group::Workers } else { Group::Core },
            instance_type: "t".to_owned(),
            image: "ami-1".to_owned(),
            memory_mib: 100,
            cpu_millis: 1000,
            agent_version: "1".to_owned(),
        };
        vp_cluster::apply(&mut state, revision, 0, &command).unwrap();
        if draining.contains(name) {
            state.nodes.get_mut(&NodeId::from(name)).unwrap().lifecycle = Lifecycle::Draining;
        }
    }
    state
}

#[tokio::test]
#[ignore = "needs Kubernetes and the image: run make e2e"]
async fn with_machines_a_drain_evicts_a_pod_only_while_another_one_serves_and_can_be_undone() {
    let plane = ControlPlane::start().await;
    plane.create(&objects());
    plane.set_ready("a").await;
    let state = state_with_draining("a c w");
    let pause = RepairPause { by: "ann".to_owned(), since_unix_ms: 0, until_unix_ms: 1 };
    let paused = ClusterState { repair_pause: Some(pause), ..state.clone() };
    assert_eq!(plane.reconcile(&paused).await, ("c".into(), String::new()), "repairs are paused");
    assert_eq!(plane.reconcile(&state).await, ("a c".into(), String::new()), "b does not serve");

    plane.set_ready("b").await;
    let evicted = "coredns-a redis-a web-a";
    wait_until("the pods of a are evicted", LIMIT, async || {
        (plane.reconcile(&state).await.1 == evicted).then_some(())
    })
    .await;
    assert_eq!(plane.list_readiness("a", &state, unix_ms()).await, [false; 3], "they still answer");
    let after_grace_ms = unix_ms() + 31_000;
    assert_eq!(plane.list_readiness("a", &state, after_grace_ms).await, [false; 0]);

    let both = state_with_draining("a b");
    assert_eq!(plane.reconcile(&both).await, ("a b c".into(), evicted.into()), "b has the last");

    let undone = state_with_draining("");
    assert_eq!(plane.reconcile(&undone).await, ("c".into(), evicted.into()));
    assert_eq!(plane.list_readiness("a", &undone, unix_ms()).await, [false; 0]);
}
