# Connects one node to the pods' network (VXLAN), and keeps its pods from the roles on all nodes.
summary: "flannel: the pods' network on one node"
machine: true
fencing: disposable
per_node: true
# The kubelet registers the node. The controller manager assigns a subnet to it.
after: [kube-controller-manager, kubelet]
spread: zone
resources: {memory_mib: 30}
ports: {health: 8471}
certificates:
  client: {user: flannel}
environment: {NODE_NAME: "{{ node.instance_id }}"}
files:
  kubeconfig: ../kubelet/kubeconfig.j2
  network.json: network.json.j2
  firewall.nft: firewall.nft.j2
  start.sh: start.sh.j2
command: ["/bin/sh", "{{ config_dir }}/start.sh"]
nice: 0
# flannel waits until the node is registered and has a subnet.
start_timeout_ms: 120000
probe:
  every_ms: 2000
  timeout_ms: 2000
  http: {port: 8471, path: /healthz, expect: "running"}
