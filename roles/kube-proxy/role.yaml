# Forwards connections to Kubernetes' services to their pods, on one node.
summary: "kube-proxy: Kubernetes' services on one node"
machine: true
fencing: disposable
per_node: true
after: [kube-apiserver]
spread: zone
resources: {memory_mib: 50}
ports: {health: 10256}
certificates:
  client: {user: "system:kube-proxy"}
environment: {HTTP2_READ_IDLE_TIMEOUT_SECONDS: "3", HTTP2_PING_TIMEOUT_SECONDS: "2"}
files: {kubeconfig: ../kubelet/kubeconfig.j2, kube-proxy.yaml: kube-proxy.yaml.j2}
command:
  - kube-proxy
  - "--config={{ config_dir }}/kube-proxy.yaml"
  - "--hostname-override={{ node.instance_id }}"
nice: 0
start_timeout_ms: 90000
probe:
  every_ms: 2000
  timeout_ms: 2000
  http: {port: 10256, path: /livez, expect: "lastUpdated"}
