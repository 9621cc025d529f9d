"""What Spark's scheduler knows about the executors.

Spark's public status API lags by seconds, and does not show which executors are decommissioned.
"""

from collections import Counter


class Executors:
    """`scala`: the JVM's SparkContext."""

    def __init__(self, scala):
        self.scala = scala
        self.scheduler, self.backend = scala.taskScheduler(), scala.schedulerBackend()
        self.profile = scala.resourceProfileManager().defaultResourceProfile()
        # How many tasks can run at once, and worker's address → running tasks.
        self.cores, self.busy = 0, {}
        self.hosts = {}

    def refresh(self):
        # In one call, because each one is a round trip to the JVM.
        pairs = self.scheduler.runningTasksByExecutors().mkString(",").split(",")
        counts = (pair.split(" -> ") for pair in pairs if pair)
        running = {name: int(tasks) for name, tasks in counts if int(tasks)}
        self.hosts = {name: self.hosts.get(name) or self._host(name) for name in running}
        busy = Counter()
        for name, tasks in running.items():
            if self.hosts[name]:
                busy[self.hosts[name]] += tasks
        # A task on a leaving worker occupies none of the cores that Spark counts.
        leaving = sum(n for name, n in running.items() if not self.backend.isExecutorActive(name))
        # Not `defaultParallelism`: it is 2 when there is no worker.
        self.cores, self.busy = self.scala.maxNumConcurrentTasks(self.profile) + leaving, busy

    def _host(self, name):
        """None if the executor has just ended."""
        host = self.scheduler.executorIdToHost().get(name)
        return host.get() if host.isDefined() else None
