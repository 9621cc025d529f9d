# The web app and its API (web/). All state is on S3, so any copy can answer any request.
summary: "the web app: uploads, live progress, results"
fencing: disposable
needs: [s3]
spread: zone
resources: {memory_mib: 180}
ports: {http: 8088}
passwords: [redis]
environment:
  VP_WEB_LISTEN: "{{ node.address }}:{{ ports.http }}"
  # A local region's load balancer serves the web app and S3 at one address. Where S3 has a name, on
  # AWS and in a strict region, browsers connect to it directly.
  VP_WEB_S3:
    "{% if aws.s3_endpoint_url and '//s3.' not in aws.s3_endpoint_url %}same-origin{% endif %}"
  VP_UPLOADS_BUCKET: "{{ buckets.uploads }}"
  VP_RESULTS_BUCKET: "{{ buckets.results }}"
  VP_CLUSTER_BUCKET: "{{ buckets.cluster }}"
  VP_REDIS_PRIMARY: "redis-1:6379"
  VP_REDIS_REPLICAS: "redis-2:6379"
  VP_REDIS_PASSWORD: "{{ params.redis_password }}"
  VP_HOSTS_FILE: "{{ hosts_file }}"
  AWS_ENDPOINT_URL_S3: "{{ aws.s3_endpoint_url }}"
  AWS_REGION: "{{ region }}"
  AWS_EC2_METADATA_SERVICE_ENDPOINT: "{{ aws.imds_endpoint }}"
command: ["{{ components }}/node/bin/node", "{{ components }}/web/service.mjs"]
liveness:
  startup_deadline_ms: 120000
  deadline_ms: 30000
  # Does not depend on S3.
  probe: {every_ms: 5000, timeout_ms: 10000, http: {port: 8088, path: /healthz, expect: "^ok"}}
# On TERM it reports that it is not ready, and answers requests for 2 s more.
stop: {signal: TERM, timeout_ms: 5000}
start_timeout_ms: 60000
probe:
  every_ms: 1000
  timeout_ms: 2000
  http: {port: 8088, path: /readyz, expect: "^ok"}
