summary: the Spark driver; reads videos from Kafka and schedules their transcoding on the workers
fencing: exclusive
# Claims, results and checkpoints contain the generation. A write with a lower one fails.
fenced_sinks: true
volume: false
membership: none
# Kafka is not listed, because batches and large uploads do not need it.
after: [spark-master]
needs: [s3, kafka]
spread: none
resources: {memory_mib: 700}
passwords: [spark, kafka_driver]
files: {spark-defaults.conf: ../spark-master/spark-defaults.conf.j2, jaas.conf: jaas.conf.j2}
environment:
  VP_INSTANCE_ID: "{{ node.instance_id }}"
  VP_NODE_ADDRESS: "{{ node.address }}"
  VP_HOSTS_FILE: "{{ hosts_file }}"
  VP_SPARK_MASTER: "spark://{{ members['spark-master'] | map(attribute='name')
    | join(':7077,') }}:7077"
  # These two are `timeout_s` and `target_s` of the group `workers`.
  VP_TIMEOUT_S: "{{ params.timeout_s | default(300) }}"
  VP_TARGET_S: "{{ params.target_s | default(60) }}"
  VP_SPARK_CLASS_PATH: "{{ components }}/java/spark.jar"
  # This class path replaces Spark's, which has the slot's directory too. Java accepts an archive
  # that has moved, as in the package, only if the whole class path has moved with it.
  VP_SPARK_JAVA_OPTIONS: >-
    "-XX:SharedArchiveFile={{ components }}/java/spark.jsa"
    -cp "{{ components }}/java/spark.jar"
  VP_RUN_DIR: "{{ run_dir }}"
  VP_RESULTS_BUCKET: "{{ buckets.results }}"
  VP_CLUSTER_BUCKET: "{{ buckets.cluster }}"
  AWS_ENDPOINT_URL_S3: "{{ aws.s3_endpoint_url }}"
  AWS_REGION: "{{ region }}"
  AWS_EC2_METADATA_SERVICE_ENDPOINT: "{{ aws.imds_endpoint }}"
  PYSPARK_PYTHON: "{{ components }}/spark/bin/python"
  PYSPARK_DRIVER_PYTHON: "{{ components }}/spark/bin/python"
  SPARK_CONF_DIR: "{{ config_dir }}"
  SPARK_LOCAL_IP: "{{ node.address }}"
  # The java launcher reads this variable, so it applies to the JVM of spark-submit too. Executors
  # get theirs from the role spark-worker, with the hosts file of their own node.
  JDK_JAVA_OPTIONS: >-
    {{ java_flags }}
    "-Djava.security.auth.login.config={{ config_dir }}/jaas.conf"
command: ["{{ components }}/spark/bin/python", "{{ image }}/driver/main.py"]
stop: {signal: TERM, timeout_ms: 3000}
# The driver keeps normal priority, because every job waits for it and it transcodes nothing itself.
# At a niceness of 10 it got a ninth of the CPU time of each Kubernetes component, and needed three
# minutes to start beside them.
nice: 0
start_timeout_ms: 90000
probe:
  # The probe runs often, because the leader adds workers when it sees the facts.
  every_ms: 250
  timeout_ms: 2000
  file:
    path: "{{ run_dir }}/progress.json"
    max_age_ms: 15000
    # docs/internals/driver.md explains the facts.
    expect: >-
      "generation": {{ slot.generation }},.*"counts": "(?<counts>[^"]*)",
      "events": "(?<events>[^"]*)",
      "alarm": "(?<alarm>[^"]*)", "progress": "(?<progress>[^"]*)",
      "work_s": "(?<work_s>[0-9]*)", "tasks": "(?<tasks>[0-9]*)",
      "stuck": "(?<stuck>[^"]*)", "busy": "(?<busy>[^"]*)", "faulty": "(?<faulty>[^"]*)"
liveness:
  startup_deadline_ms: 300000
  deadline_ms: 30000
  # A thread of the driver renews this file every second while the JVM responds
  # (vpdriver/common/heartbeat.py). The thread does not depend on S3, Kafka or the workers.
  probe:
    every_ms: 2000
    file: {path: "{{ run_dir }}/heartbeat", max_age_ms: 5000, expect: "alive"}
