# For the web app: a feed of new objects on S3, and a cache. All data can be rebuilt from S3, so
# there is no volume.
#
# Slot 1 is the primary, the other slots are read replicas. No replica is promoted: a primary that
# moves starts empty.
summary: "the web app's event feed and cache"
fencing: disposable
spread: zone
resources: {memory_mib: 40}
ports: {client: 6379}
passwords: [redis]
files:
  redis.conf: redis.conf.j2
  start.sh: start.sh.j2
command: ["/bin/sh", "{{ config_dir }}/start.sh"]
stop: {signal: TERM, timeout_ms: 3000}
start_timeout_ms: 30000
probe:
  every_ms: 2000
  timeout_ms: 2000
  # A replica is healthy when it is connected to the primary and has all its data.
  tcp:
    port: 6379
    send: "AUTH {{ params.redis_password }}\r\nINFO replication\r\n"
    expect: "{{ 'role:master' if slot.index == 1 else 'master_link_status:up' }}"
liveness:
  startup_deadline_ms: 60000
  deadline_ms: 30000
  probe:
    every_ms: 5000
    timeout_ms: 10000
    # The refusal shows that Redis responds.
    tcp: {port: 6379, send: "PING\r\n", expect: "NOAUTH"}
