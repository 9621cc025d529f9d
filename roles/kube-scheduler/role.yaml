# Chooses a node for each pod. Only one copy is active.
summary: "Kubernetes' scheduler"
machine: true
fencing: disposable
after: [kube-apiserver]
spread: zone
resources: {memory_mib: 110}
ports: {health: 10259}
certificates:
  client: {user: "system:kube-scheduler"}
environment: {HTTP2_READ_IDLE_TIMEOUT_SECONDS: "3", HTTP2_PING_TIMEOUT_SECONDS: "2"}
files: {kubeconfig: ../kubelet/kubeconfig.j2}
command:
  - kube-scheduler
  - "--kubeconfig={{ config_dir }}/kubeconfig"
  - "--bind-address={{ node.address }}"
  - "--cert-dir={{ run_dir }}"
  # Another copy takes over as soon as the coordinators delete the lease of a terminated instance.
  - "--leader-elect-retry-period=1s"
nice: 0
start_timeout_ms: 90000
probe:
  every_ms: 2000
  timeout_ms: 2000
  tcp: {port: 10259, hang_up: true, expect: "^$"}
