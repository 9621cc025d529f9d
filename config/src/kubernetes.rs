//! The parts of Kubernetes, and how clients connect to its API.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

/// The role of the API servers, and a host name for all of them: it is in their certificates and in
/// every node's hosts file.
pub const API_SERVER: &str = "kube-apiserver";

/// The role that applies vp's manifests. Kubernetes serves without it.
pub const ADDONS: &str = "kube-addons";

/// `vpctl` and the web app show the [`PARTS`] as one service with this name.
pub const NAME: &str = "kubernetes";

/// The roles of Kubernetes, and its own pods.
pub const PARTS: [&str; 10] = [
    "containerd",
    "coredns",
    "etcd",
    "flannel",
    ADDONS,
    API_SERVER,
    "kube-controller-manager",
    "kube-proxy",
    "kube-scheduler",
    "kubelet",
];

/// A kubeconfig for the API server at `address` (`HOST:PORT`). Certificate, key and the cluster's
/// root certificate are PEM.
pub fn kubeconfig(address: &str, [certificate, key, root]: &[String; 3]) -> Value {
    let data = |pem: &String| STANDARD.encode(pem);
    json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "vp", "cluster": {
            "server": format!("https://{address}"),
            "tls-server-name": API_SERVER,
            "certificate-authority-data": data(root),
        }}],
        "users": [{"name": "vp", "user": {
            "client-certificate-data": data(certificate),
            "client-key-data": data(key),
        }}],
        "contexts": [{"name": "vp", "context": {"cluster": "vp", "user": "vp"}}],
        "current-context": "vp",
    })
}
