# Runs the containers of the pods on one node. The kubelet controls it.
summary: "containerd: the containers of one node"
machine: true
fencing: disposable
per_node: true
spread: zone
resources: {memory_mib: 50}
ports: {metrics: 1339}
files: {config.toml: config.toml.j2}
command: [/usr/bin/containerd, --config, "{{ config_dir }}/config.toml"]
nice: 0
start_timeout_ms: 60000
probe:
  every_ms: 2000
  timeout_ms: 2000
  # A request for the metrics would make it measure every container.
  tcp: {port: 1339, hang_up: true, expect: "^$"}
