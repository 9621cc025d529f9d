# Applies vp's own manifests to Kubernetes every 2 min: access rules, DNS, Redis, the web app.
summary: "applies the cluster's own manifests to Kubernetes"
machine: true
fencing: disposable
after: [kube-apiserver]
resources: {memory_mib: 50}
certificates:
  client: {user: kube-addons, group: "system:masters"}
# For the pods of Redis and of the web app.
passwords: [redis]
files:
  kubeconfig: ../kubelet/kubeconfig.j2
  start.sh: start.sh.j2
  access.yaml: ../../deploy/kubernetes/access.yaml.j2
  dns.yaml: ../../deploy/kubernetes/dns.yaml.j2
  redis.yaml: ../../deploy/kubernetes/redis.yaml.j2
  web.yaml: ../../deploy/kubernetes/web.yaml.j2
command: ["/bin/sh", "{{ config_dir }}/start.sh"]
stop: {signal: TERM, timeout_ms: 2000}
start_timeout_ms: 90000
probe:
  every_ms: 2000
  file: {path: "{{ run_dir }}/applied", max_age_ms: 180000, expect: "configured|created|unchanged"}
