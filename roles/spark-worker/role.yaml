# A Spark standalone worker. It offers all cores of the instance and three eighths of its memory.
# The rest is for other roles.
summary: "a Spark standalone worker, sized by the instance it runs on"
fencing: disposable
after: [spark-master]
spread: zone
resources: {memory_mib: 950, max_memory_percent: 80}
ports: {worker: 7078, web: 8081}
environment:
  # By default the AWS libraries try the metadata service once, for one second. That is too short on
  # a busy machine.
  AWS_METADATA_SERVICE_TIMEOUT: "5"
  AWS_METADATA_SERVICE_NUM_ATTEMPTS: "3"
  # Executors inherit this environment, so they use this machine's hosts file too.
  JDK_JAVA_OPTIONS: "{{ java_flags }}"
  MALLOC_ARENA_MAX: "2"
  SPARK_HOME: "{{ components }}/spark/home"
  # Needed to start executors. Normally bin/spark-class sets it.
  SPARK_SCALA_VERSION: "2.13"
  SPARK_LOCAL_IP: "{{ node.address }}"
  SPARK_PUBLIC_DNS: "{{ node.address }}"
  SPARK_LOCAL_DIRS: "{{ temp_dir }}"
  SPARK_NO_DAEMONIZE: "1"
  PYSPARK_PYTHON: "{{ components }}/spark/bin/python"
  AWS_REGION: "{{ region }}"
  AWS_EC2_METADATA_SERVICE_ENDPOINT: "{{ aws.imds_endpoint }}"
command:
  - "{{ java }}"
  - "-cp"
  - "{{ components }}/spark/home/jars/*:{{ components }}/spark-roles"
  - "-Xmx{{ [[160, node.memory_mib // 16] | max, 512] | min }}m"
  - "-XX:+UseSerialGC"
  - "-XX:TieredStopAtLevel=1"
  - "-XX:+ExitOnOutOfMemoryError"
  - "-Djava.net.preferIPv4Stack=true"
  # When the worker is decommissioned, it starts no new tasks and moves its blocks to other workers.
  - "-Dspark.decommission.enabled=true"
  - "-Dspark.storage.decommission.enabled=true"
  - "-Dspark.storage.decommission.rddBlocks.enabled=true"
  - "-Dspark.storage.decommission.shuffleBlocks.enabled=true"
  - "-Dspark.worker.preferConfiguredMasterAddress=true"
  - "-Dspark.worker.timeout=12"
  - "-Dspark.worker.cleanup.enabled=true"
  - "-Dspark.worker.cleanup.interval=300"
  - "-Dspark.worker.cleanup.appDataTtl=3600"
  # CheckedWorker.java compares these pages. The name of a role resolves to all its slots.
  - "-Dvp.check.worker=http://{{ node.address }}:{{ ports.web }}/json/"
  - "-Dvp.check.masters=http://spark-master:8080/json/"
  - "vp.CheckedWorker"
  - "--host"
  - "{{ node.address }}"
  - "--port"
  - "{{ ports.worker }}"
  - "--webui-port"
  - "{{ ports.web }}"
  - "--cores"
  - "{{ node.vcpus }}"
  - "--memory"
  - "{{ [512, node.memory_mib * 3 // 8] | max }}m"
  - "--work-dir"
  - "{{ run_dir }}/work"
  - "spark://{{ members['spark-master'] | map(attribute='name') | join(':7077,') }}:7077"
# Spark repeats interrupted tasks on other workers. To decommission a worker before, send SIGPWR to
# its JVM.
stop: {signal: TERM, timeout_ms: 5000}
start_timeout_ms: 60000
probe:
  every_ms: 2000
  timeout_ms: 2000
  # The worker is healthy when it is registered at a master. Until then the master's address is
  # empty.
  http: {port: 8081, path: /json/, expect: "\"masterwebuiurl\"\\s*:\\s*\"https?://"}
liveness:
  startup_deadline_ms: 300000
  deadline_ms: 30000
  # A static file. Unlike /json/, it does not wait for the thread that calls the master.
  probe: {every_ms: 2000, timeout_ms: 10000, http: {port: 8081, path: /static/package.json, expect: spark-ui}}
