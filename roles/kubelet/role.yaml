# Runs the pods that Kubernetes assigns to one node. The node's name is the instance id.
summary: "kubelet: one node of Kubernetes"
machine: true
fencing: disposable
per_node: true
after: [containerd, kube-apiserver]
spread: zone
resources: {memory_mib: 110}
ports: {api: 10250, health: 10248}
certificates:
  # For client and server. The coordinators issue it, so there is no bootstrap token and no
  # approval.
  client: {user: "system:node:{instance}", group: "system:nodes"}
environment: {HTTP2_READ_IDLE_TIMEOUT_SECONDS: "3", HTTP2_PING_TIMEOUT_SECONDS: "2"}
files: {kubeconfig: kubeconfig.j2, kubelet.yaml: kubelet.yaml.j2, start.sh: start.sh.j2}
command: ["/bin/sh", "{{ config_dir }}/start.sh"]
nice: 0
stop: {signal: TERM, timeout_ms: 5000}
start_timeout_ms: 90000
probe:
  every_ms: 1000
  timeout_ms: 2000
  http: {port: 10248, path: /healthz, expect: "^ok"}
