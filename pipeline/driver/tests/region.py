"""A small real cluster on addresses 127.N.0.x: versitygw, ZooKeeper, one Kafka broker, a Spark
master, and the workers that a test starts. Its files are in one directory.
"""

import contextlib
import json
import os
import signal
import socket
import subprocess
import time
from pathlib import Path

import boto3
from botocore.config import Config
from kafka import KafkaProducer

from barrier import Barrier
from fakes import make_record
from network import Network
from vpdriver import keys

DRIVER = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))


def until(what, condition, within_s=180):
    """Waits for a condition and returns its first true value."""
    deadline = time.monotonic() + within_s
    while not (value := condition()):
        assert time.monotonic() < deadline, f"not within {within_s} s: {what}"
        time.sleep(0.05)
    return value


class Region:
    def __init__(self, directory):
        self.network, self.directory, self.processes = Network(), str(directory), []
        self.net, self.parts = f"127.{self.network.number}.0", os.environ["VP_COMPONENTS"]
        self.python = f"{self.parts}/spark/bin/python"
        self.barrier = Barrier(self.path("barrier"))
        self.env = {
            "PATH": os.environ["PATH"],
            "HOME": self.directory,
            "AWS_ACCESS_KEY_ID": "local",
            "AWS_SECRET_ACCESS_KEY": "local-secret",
            "AWS_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "PYSPARK_PYTHON": self.python,
            "VP_TRANSCODER": f"{DRIVER}/tests/barrier.py",
            "VP_TEST_BARRIER": str(self.barrier.directory),
            "VP_TEST_TRANSCODER": os.environ["VP_TRANSCODER"],
            "TMPDIR": self.path("tmp"),
            "JDK_JAVA_OPTIONS": f"-Djava.io.tmpdir={self.path('tmp')} -XX:+PerfDisableSharedMem "
            "-XX:+UseSerialGC -XX:TieredStopAtLevel=1",
        }

    def path(self, name):
        path = os.path.join(self.directory, name)
        os.makedirs(path, exist_ok=True)
        return path

    def spawn(self, name, *command, **env):
        with open(f"{self.directory}/{name}.log", "ab") as log:
            process = subprocess.Popen(
                command,
                cwd=self.directory,
                env=self.env | env,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.processes.append(process)
        return process

    def listens(self, host, port):
        with socket.socket() as client:
            return client.connect_ex((f"{self.net}.{host}", port)) == 0

    def java(self, name, main, settings):
        with open(f"{self.directory}/{name}.cfg", "w") as out:
            out.write("\n".join(settings))
        self.spawn(name, "java", "-Xmx320m", "-cp", f"{self.parts}/{name}/lib/*", main, out.name)

    def start(self):
        net, gateway = self.net, f"{self.parts}/bin/versitygw"
        self.spawn(
            "s3",
            gateway,
            "--port",
            f"{net}.2:7070",
            "--access",
            "local",
            "--secret",
            "local-secret",
            "--quiet",
            "posix",
            self.path("s3"),
        )
        settings = [
            "tickTime=1000",
            f"dataDir={self.path('zk')}",
            "clientPort=2181",
            f"clientPortAddress={net}.3",
            "admin.enableServer=false",
        ]
        self.java("zookeeper", "org.apache.zookeeper.server.ZooKeeperServerMain", settings)
        until("ZooKeeper listens", lambda: self.listens(3, 2181))
        settings = [
            "broker.id=1",
            f"zookeeper.connect={net}.3:2181",
            f"listeners=PLAINTEXT://{net}.4:9092",
            f"log.dirs={self.path('kafka')}",
        ]
        settings += [
            "offsets.topic.replication.factor=1",
            "transaction.state.log.replication.factor=1",
            "transaction.state.log.min.isr=1",
        ]
        self.java("kafka", "kafka.Kafka", [*settings, "auto.create.topics.enable=false"])
        self.master = self.start_master()
        until("S3 listens", lambda: self.listens(2, 7070))
        credentials = {
            "aws_access_key_id": "local",
            "aws_secret_access_key": "local-secret",
            "region_name": "us-east-1",
        }
        self.client = boto3.client(
            "s3",
            endpoint_url=f"http://{net}.2:7070",
            config=Config(s3={"addressing_style": "path"}),
            **credentials,
        )
        for bucket in ("uploads", "results", "cluster"):
            self.client.create_bucket(Bucket=bucket)
        self.client.put_object(
            Bucket="cluster",
            Key="kafka/brokers.json",
            Body=json.dumps({"brokers": [f"{net}.4:9092"], "revision": 1}),
        )

    def worker(self, host):
        """Starts a worker on 127.N.0.host, as roles/spark-worker does on two vCPUs."""
        address, home = f"{self.net}.{host}", f"{self.parts}/spark/home"
        command = ["java", "-Xmx160m", "-cp", f"{home}/jars/*:{self.parts}/spark-roles"]
        command += ["-XX:TieredStopAtLevel=1", f"-Dvp.check.worker=http://{address}:8081/json/"]
        command += [f"-Dvp.check.masters=http://{self.net}.5:8080/json/", "vp.CheckedWorker"]
        command += ["--host", address, "--webui-port", "8081", "--cores", "3", "--memory", "1536m"]
        command += ["--work-dir", self.path(f"worker-{host}"), f"spark://{self.net}.5:7077"]
        options = self.env["JDK_JAVA_OPTIONS"] + " -Dspark.decommission.enabled=true"
        env = {"SPARK_HOME": home, "SPARK_SCALA_VERSION": "2.13", "SPARK_LOCAL_IP": address}
        return self.spawn(f"worker-{host}", *command, JDK_JAVA_OPTIONS=options, **env)

    def start_master(self):
        """Starts a Spark master that knows no application and no worker."""
        address, program = f"{self.net}.5", f"{self.parts}/spark/home/bin/spark-class"
        command = [program, "org.apache.spark.deploy.master.Master", "--host", address]
        env = {"SPARK_DAEMON_MEMORY": "256m", "SPARK_MASTER_OPTS": "-Dspark.deploy.defaultCores=1"}
        env |= {"SPARK_LOCAL_IP": address, "SPARK_PUBLIC_DNS": address}
        master = self.spawn("master", *command, "--port", "7077", "--webui-port", "8080", **env)
        until("the Spark master listens", lambda: self.listens(5, 7077))
        return master

    def facts(self, generation):
        """What the agent's probe would read. Empty until the driver has written it."""
        path = os.path.join(self.path(f"run-{generation}"), "progress.json")
        with contextlib.suppress(FileNotFoundError), open(path) as file:
            return json.load(file)
        return {}

    def driver(self, generation):
        """Starts the driver's driver on 127.N.0.(10 + generation)."""
        address = f"{self.net}.{10 + generation}"
        return self.spawn(
            f"driver-{generation}",
            self.python,
            f"{DRIVER}/main.py",
            VP_GENERATION=str(generation),
            VP_INSTANCE_ID=f"i-{generation}",
            VP_SPARK_MASTER=f"spark://{self.net}.5:7077",
            VP_SPARK_MASTER_UIS=f"{self.net}.5:8080",
            VP_NODE_ADDRESS=address,
            VP_KAFKA_REPLICATION="1",
            VP_SPARK_JARS=f"{self.parts}/spark/jars",
            VP_RUN_DIR=self.path(f"run-{generation}"),
            AWS_ENDPOINT_URL_S3=f"http://{self.net}.2:7070",
            VP_RESULTS_BUCKET="results",
            VP_CLUSTER_BUCKET="cluster",
            SPARK_LOCAL_IP=address,
        )

    def logged(self, generation, message):
        """A driver's log lines with this message."""
        with open(f"{self.directory}/driver-{generation}.log", errors="replace") as file:
            lines = [json.loads(line) for line in file if line.startswith('{"time_unix_ms"')]
        return [line for line in lines if line["message"] == message]

    def object(self, key):
        return self.client.get_object(Bucket="results", Key=key)["Body"].read()

    def ended(self, job):
        """The job's result once it has ended."""
        try:
            result = json.loads(self.object(keys.result(job)))
        except self.client.exceptions.NoSuchKey:
            return None
        return result if result["state"] != "processing" else None

    def produce(self, messages):
        """Messages are (key, value, headers)."""
        producer = KafkaProducer(
            bootstrap_servers=f"{self.net}.4:9092", acks="all", max_request_size=2_000_000
        )
        for sent in [
            producer.send("video-blocks", key=key, value=value, headers=headers)
            for key, value, headers in messages
        ]:
            sent.get(timeout=30)
        producer.close()

    def submit(self, clip, name, recipe):
        """Uploads a clip and does what ingest does: writes the plan, then sends the blocks. Returns
        the job and its `Tasks`.
        """
        data = Path(clip).read_bytes()
        self.client.put_object(Bucket="uploads", Key=name, Body=data)
        recipe = f"{DRIVER}/../recipes/{recipe}.yaml"
        s3 = {"AWS_ENDPOINT_URL_S3": f"http://{self.net}.2:7070", "VP_RESULTS_BUCKET": "results"}
        command = [os.environ["VP_TRANSCODER"], "plan", recipe, "uploads", name]
        plan = json.loads(subprocess.check_output(command, env=self.env | s3))
        job, size = plan["job"], plan["block_bytes"]
        tasks = json.loads(self.object(keys.tasks(job)))
        self.produce(
            make_record(job, number, data[offset : offset + size], offset=offset)
            for number, offset in enumerate(range(0, len(data), size))
        )
        return job, tasks

    def stop(self):
        for process in reversed(self.processes):
            # Also ends what it has started, such as a worker's executors.
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
