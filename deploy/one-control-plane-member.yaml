# A spec for a cluster whose Kubernetes has one control plane member: `vpctl dev up --spec FILE`.
# While that member moves, pods keep running, but Kubernetes replaces none.
roles:
  zookeeper: {min: 3, pref: 3, max: 5}
  kafka: {min: 3, pref: 3}
  spark-master: {pref: 2}
  spark-worker: {}
  driver: {pref: 1}
  etcd: {min: 1, pref: 1, max: 1}
  kube-apiserver: {pref: 1}
  kube-controller-manager: {pref: 1}
  kube-scheduler: {pref: 1}
  kube-addons: {pref: 1}
  containerd: {}
  flannel: {}
  kubelet: {}
  kube-proxy: {}
