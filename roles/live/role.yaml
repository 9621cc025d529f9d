# An old copy overwrites nothing, because each segment of a broadcast is written under a condition
# (docs/internals/live.md).
summary: "live ingest: takes RTMP and SRT, and writes their segments to S3"
fencing: disposable
# It records without Kafka, and a move would disconnect its publishers.
needs: [s3]
spread: none
resources: {memory_mib: 200}
# The port of SRT is for UDP. systemd/usr/lib/vp/firewall repeats it.
ports: {rtmp: 1935, srt: 8890, health: 8891}
passwords: [kafka_producer]
environment:
  VP_KAFKA_PASSWORD: "{{ params.kafka_producer_password }}"
  VP_HEALTH_LISTEN: "{{ node.address }}:{{ ports.health }}"
  VP_RTMP_LISTEN: "{{ node.address }}:{{ ports.rtmp }}"
  VP_SRT_LISTEN: "{{ node.address }}:{{ ports.srt }}"
  VP_RECEIVER: "{{ image }}/bin/vp-receiver"
  VP_RECORDINGS: "{{ data_dir }}/recordings"
  VP_UPLOADS_BUCKET: "{{ buckets.uploads }}"
  VP_RESULTS_BUCKET: "{{ buckets.results }}"
  VP_CLUSTER_BUCKET: "{{ buckets.cluster }}"
  AWS_ENDPOINT_URL_S3: "{{ aws.s3_endpoint_url }}"
  AWS_REGION: "{{ region }}"
  AWS_EC2_METADATA_SERVICE_ENDPOINT: "{{ aws.imds_endpoint }}"
command: ["{{ image }}/bin/vp-live"]
# It first stores what it has received, and S3 may be slow.
stop: {signal: TERM, timeout_ms: 30000}
# What it cannot receive in time is lost.
nice: 0
start_timeout_ms: 30000
probe: {every_ms: 2000, timeout_ms: 2000, http: {port: 8891, path: /healthz, expect: "^ok"}}
liveness:
  startup_deadline_ms: 60000
  deadline_ms: 30000
  probe: {every_ms: 5000, timeout_ms: 10000, http: {port: 8891, path: /healthz, expect: "^ok"}}
