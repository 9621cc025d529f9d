# Connects one node to the pods' network (VXLAN), and configures containerd to connect new pods to
# it.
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
files: {kubeconfig: kubeconfig.j2, network.json: network.json.j2}
command:
  - "{{ components }}/kubernetes/bin/flanneld"
  - "--kubeconfig={{ config_dir }}/kubeconfig"
  - "--net-config={{ config_dir }}/network.json"
  - "--address={{ node.address }}"
  - "--health={{ node.address }}:{{ ports.health }}"
nice: 0
# flannel waits until the node is registered and has a subnet.
start_timeout_ms: 120000
probe:
  every_ms: 2000
  timeout_ms: 2000
  http: {port: 8471, path: /, expect: "^ok"}
