//! The parts of Kubernetes, and how clients connect to its API.

use std::path::Path;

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
    let cluster = json!({"certificate-authority-data": data(root)});
    let user = json!({"client-certificate-data": data(certificate), "client-key-data": data(key)});
    assemble_kubeconfig(address, cluster, &user)
}

/// Like [`kubeconfig`], but refers to files, so it stays valid when they are renewed. `chain` has
/// the client's certificate and then the roots.
pub fn kubeconfig_with_files(address: &str, chain: &Path, key: &Path) -> Value {
    let chain = chain.to_string_lossy();
    let user = json!({"client-certificate": chain, "client-key": key.to_string_lossy()});
    assemble_kubeconfig(address, json!({"certificate-authority": chain}), &user)
}

fn assemble_kubeconfig(address: &str, mut cluster: Value, user: &Value) -> Value {
    cluster["server"] = format!("https://{address}").into();
    cluster["tls-server-name"] = API_SERVER.into();
    json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "vp", "cluster": cluster}],
        "users": [{"name": "vp", "user": user}],
        "contexts": [{"name": "vp", "context": {"cluster": "vp", "user": "vp"}}],
        "current-context": "vp",
    })
}
