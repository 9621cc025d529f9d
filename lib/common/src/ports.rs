//! Ports that several binaries use. A test compares those of roles with their `role.yaml`.

/// For clients with a certificate: agents, operators, other coordinators.
pub const COORDINATOR_PORT: u16 = 7400;
/// Of coordinators, for instances that have no certificate yet.
pub const ENROLMENT_PORT: u16 = 7401;
/// Of an instance that enrols: the coordinator connects to it to check its address.
pub const ADDRESS_PROOF_PORT: u16 = 7402;
/// Of agents and coordinators, for Prometheus.
pub const METRICS_PORT: u16 = 7403;

pub const KAFKA_PORT: u16 = 9092;
pub const KUBE_APISERVER_PORT: u16 = 6443;
pub const REDIS_PORT: u16 = 6379;
/// Where each node of Kubernetes serves the Redis primary.
pub const REDIS_NODE_PORT: u16 = 8379;
pub const RTMP_PORT: u16 = 1935;
/// Only the load balancer has this port, and only with a certificate.
pub const RTMPS_PORT: u16 = 443;
pub const SPARK_MASTER_PORT: u16 = 7077;
/// For UDP.
pub const SRT_PORT: u16 = 8890;
pub const WEB_PORT: u16 = 8088;
pub const ZOOKEEPER_PORT: u16 = 2181;
