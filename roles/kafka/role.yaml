# A Kafka broker (ZooKeeper mode). Its log is on the slot's volume.
summary: "a Kafka broker: of the three replicas of a partition, two must have each write"
fencing: quorum
volume: true
membership: kafka
after: [zookeeper]
needs: [kafka]
spread: zone
resources: {memory_mib: 450}
ports: {broker: 9092}
passwords:
  - kafka_admin
  - kafka_broker
  - kafka_driver
  - kafka_probe
  - kafka_producer
  - kafka_worker
  - zookeeper_kafka
environment:
  JDK_JAVA_OPTIONS: "{{ java_flags }}"
  MALLOC_ARENA_MAX: "2"
files:
  jaas.conf: jaas.conf.j2
  server.properties: server.properties.j2
  log4j.properties: log4j.properties.j2
command:
  - "{{ java }}"
  - "-cp"
  - "{{ components }}/java/kafka.jar"
  - "-XX:SharedArchiveFile={{ components }}/java/kafka.jsa"
  - "-Xms{{ [[320, node.memory_mib // 6] | max, 4096] | min }}m"
  - "-Xmx{{ [[320, node.memory_mib // 6] | max, 4096] | min }}m"
  - "-XX:+ExitOnOutOfMemoryError"
  - "-Djava.net.preferIPv4Stack=true"
  - "-Dlog4j.configuration=file:{{ config_dir }}/log4j.properties"
  - "-Djava.security.auth.login.config={{ config_dir }}/jaas.conf"
  # Only Kerberos needs this reverse lookup, which could delay each connection to ZooKeeper.
  - "-Dzookeeper.sasl.client.canonicalize.hostname=false"
  - "kafka.Kafka"
  - "{{ config_dir }}/server.properties"
# On TERM the broker first hands over the leadership of its partitions.
stop: {signal: TERM, timeout_ms: 20000}
# A broker that gets no CPU time for 6 s loses its session in ZooKeeper.
nice: 0
start_timeout_ms: 90000
probe:
  every_ms: 1000
  timeout_ms: 2000
  # Each line is a message with its length: SaslHandshake (version 0), the PLAIN login with a
  # password of 64 bytes, and Metadata (version 1, no topics). The broker is healthy when the last
  # answer, which comes from Kafka's controller, lists the broker itself: length of the address
  # (2 bytes), address, port (4 bytes).
  tcp:
    port: 9092
    send: "\0\0\0\x11\0\x11\0\0\0\0\0\x01\0\0\0\x05PLAIN\
      \0\0\0\x47\0probe\0{{ params.kafka_probe_password }}\
      \0\0\0\x0e\0\x03\0\x01\0\0\0\x02\0\0\0\0\0\0"
    expect: "(?s)\\x00.{{ node.address | replace('.', '[.]') }}\\x00\\x00\\x23\\x84"
liveness:
  # A broker does not answer while it recovers its log, and must not be restarted then.
  startup_deadline_ms: 3600000
  deadline_ms: 30000
  # The agent closes its side of the connection, and a network thread of the broker must close the
  # other. This works in a ZooKeeper outage, when all threads that handle requests may wait.
  probe: {every_ms: 5000, timeout_ms: 10000, tcp: {port: 9092, hang_up: true, expect: "^$"}}
# A wrong cluster id is not listed, because then it may be ZooKeeper that has lost its data.
damaged_data:
  - 'ERROR Error while reading (checkpoint|partition metadata) file'
  - 'ERROR Shutdown broker because all log dirs in .* have failed'
