# What `vpctl cloud up` deploys. Copy this file to config.yaml. Every key is optional, and the
# values here are the defaults. After a change, `vpctl cloud up` rolls it out.

# The stack, the buckets and the instances are named after the cluster.
name: vp
region: us-east-1

# These are the smallest coordinators and core nodes that vp accepts. The cluster survives the loss
# of any one instance, and costs about $185 a month at rest.
groups:
  # The three coordinators watch the other instances and replace them.
  coordinators: {type: t3.micro}
  # These nodes run Kafka, ZooKeeper, Kubernetes and the web app. Their number is fixed, so min and
  # max must be equal.
  core: {type: t3.medium, min: 3, max: 3}
  # Workers transcode the videos. Their number follows the waiting work. With min 0, the first video
  # after a pause waits until one has booted. Without a type, they are c7a.large where the region
  # offers that, and otherwise c6i.large.
  workers: {min: 0, max: 2, spot: false}

# For production, use this size instead. Its core needs no CPU credits, one worker is always ready,
# and spot may choose among types with the same number of vCPUs. It costs about $330 a month, plus
# at most $0.40 for each hour of a worker, and needs a spot quota of 72 vCPUs.
# groups:
#   coordinators: {type: t3.small}
#   core: {type: m6i.large, min: 3, max: 3}
#   workers:
#     type: [c6i.2xlarge, c7i.2xlarge, c5.2xlarge, m6i.2xlarge]
#     min: 1
#     max: 8
#     spot: true

zookeeper_min_nodes: 3
zookeeper_pref_nodes: 3
zookeeper_max_nodes: 5

# A key for `ssh root@INSTANCE`: its .pub file, or the private key, in this directory. Only the
# public half is sent to AWS. Without it, ssh is off. A changed key reaches only new instances.
# ssh_path: key.pem

# Up to five networks that may reach the web app and the APIs. The default is this computer's public
# address. If your browser runs elsewhere, list both.
# operators: [192.0.2.7/32, 198.51.100.0/24]

# A certificate in ACM. With it the web app uses HTTPS, and its users can sign in from anywhere.
# Then give the certificate's domain a CNAME record with the host name that `vpctl cloud up` prints.
# certificate: arn:aws:acm:us-east-1:123456789012:certificate/…

# Who gets an e-mail when an alarm begins and ends. Follow the link that AWS sends there first.
# alarm_email: ops@example.org

# Up to five prefixes that `vpctl batch` may read, and five others to which it may deliver. Their
# buckets must be in the cluster's account and region.
# batch_sources: [s3://archive/2019/]
# batch_destinations: [s3://site/video/]
# If they are encrypted with your own KMS keys, name up to five of those too.
# batch_kms_keys: [arn:aws:kms:us-east-1:123456789012:key/…]

# An existing role for instances and Lambdas, for accounts that may not create roles.
# iam_role: LabRole

# The first two bytes of the private addresses.
network: "10.20"
# A node that sends no heartbeat for this time is replaced.
lease_ms: 15000
# The bytes of a video up to this size travel through Kafka. Workers read a larger one from S3.
kafka_max_mb: 256
# Without Kubernetes, the web app and Redis are roles like the others.
kubernetes: true
# Accept live streams over RTMP and SRT. Their load balancer costs about $27 a month.
live: false
# With a certificate, RTMPS replaces RTMP. It needs a name of its own that the certificate covers.
# live_domain: live.example.org
