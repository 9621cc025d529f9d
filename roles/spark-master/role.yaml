# A Spark standalone master. ZooKeeper elects the one that serves, and stores its state for the
# standby. A serving master whose ZooKeeper session ends exits with status 0, as Spark is designed.
# The agent restarts it as a standby.
summary: "a Spark standalone master with ZooKeeper recovery"
fencing: disposable
after: [zookeeper]
spread: zone
resources: {memory_mib: 300}
ports: {master: 7077, web: 8080}
passwords: [spark, zookeeper_spark]
files: {spark-defaults.conf: spark-defaults.conf.j2, jaas.conf: jaas.conf.j2}
environment:
  JDK_JAVA_OPTIONS: "{{ java_flags }}"
  MALLOC_ARENA_MAX: "2"
  SPARK_HOME: "{{ components }}/spark/home"
  SPARK_CONF_DIR: "{{ config_dir }}"
  SPARK_LOCAL_IP: "{{ node.address }}"
  SPARK_PUBLIC_DNS: "{{ node.address }}"
  SPARK_NO_DAEMONIZE: "1"
# Not bin/spark-class: it starts a second JVM only to build this command.
command:
  - "{{ java }}"
  - "-cp"
  - "{{ components }}/java/spark.jar"
  - "-XX:SharedArchiveFile={{ components }}/java/spark.jsa"
  - "-Xmx{{ [[192, node.memory_mib // 10] | max, 1024] | min }}m"
  - "-XX:+ExitOnOutOfMemoryError"
  - "-Djava.net.preferIPv4Stack=true"
  # roles/java/spark/Recovery.java says why the mode is not ZOOKEEPER.
  - "-Dspark.deploy.recoveryMode=CUSTOM"
  - "-Dspark.deploy.recoveryMode.factory=vp.Recovery"
  # A new master serves when all workers and applications have answered, or after this time. The
  # driver may die together with the old master. On a busy machine the others have needed 6 s.
  # With ZooKeeper's session of 8 to 10 s before it, a master serves within 20 s.
  - "-Dspark.deploy.recoveryTimeout=8s"
  # Slot names, not addresses: the client looks them up at each reconnect, so it finds servers that
  # moved.
  - "-Dspark.deploy.zookeeper.url={{ members.zookeeper | map(attribute='name')
    | join(':2181,') }}:2181"
  - "-Dspark.deploy.zookeeper.dir=/spark"
  - "-Djava.security.auth.login.config={{ config_dir }}/jaas.conf"
  # Only Kerberos needs this reverse lookup, which could delay each connection to ZooKeeper.
  - "-Dzookeeper.sasl.client.canonicalize.hostname=false"
  # FIPS mode forbids the login with DIGEST-MD5.
  - "-Dzookeeper.fips-mode=false"
  # A worker is dead after 12 s without a heartbeat, and is listed for three more such periods. An
  # application may lose any number of executors.
  - "-Dspark.worker.timeout=12"
  - "-Dspark.dead.worker.persistence=3"
  - "-Dspark.deploy.maxExecutorRetries=-1"
  # The web UI has no login, so it must not be able to end an application or a worker.
  - "-Dspark.ui.killEnabled=false"
  - "-Dspark.master.ui.decommission.allow.mode=DENY"
  # It would run any program for anybody who can connect.
  - "-Dspark.master.rest.enabled=false"
  # Each worker has one core that the driver cannot use. An application that requests no
  # more never keeps the job from a worker.
  - "-Dspark.deploy.defaultCores=1"
  - "-Dspark.decommission.enabled=true"
  - "org.apache.spark.deploy.master.Master"
  - "--host"
  - "{{ node.address }}"
  - "--port"
  - "{{ ports.master }}"
  - "--webui-port"
  - "{{ ports.web }}"
stop: {signal: TERM, timeout_ms: 5000}
# The master keeps normal priority, because the timeouts above also run while it waits for the CPU.
# It often takes over while other roles start on its node, and a niceness of 10 would leave it a
# ninth of the CPU time of each.
nice: 0
start_timeout_ms: 60000
probe:
  every_ms: 2000
  timeout_ms: 2000
  http: {port: 8080, path: /json/, expect: "\"status\"\\s*:\\s*\"(?<mode>ALIVE|STANDBY)\""}
liveness:
  startup_deadline_ms: 300000
  deadline_ms: 30000
  # A static file. Unlike /json/, it does not wait for the thread that calls ZooKeeper.
  probe:
    every_ms: 5000
    timeout_ms: 10000
    http: {port: 8080, path: /static/package.json, expect: spark-ui}
