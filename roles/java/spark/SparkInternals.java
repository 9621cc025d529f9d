package vp;

import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.PropertyNamingStrategies;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import org.apache.spark.JobExecutionStatus;
import org.apache.spark.SecurityManager;
import org.apache.spark.SparkConf;
import org.apache.spark.SparkContext;
import org.apache.spark.TaskContext;
import org.apache.spark.deploy.DeployMessages.UnregisterApplication;
import org.apache.spark.deploy.master.Master;
import org.apache.spark.deploy.worker.Worker;
import org.apache.spark.internal.config.package$;
import org.apache.spark.rpc.RpcAddress;
import org.apache.spark.rpc.RpcEnv;
import org.apache.spark.scheduler.TaskSchedulerImpl;
import org.apache.spark.scheduler.cluster.CoarseGrainedSchedulerBackend;
import org.apache.spark.scheduler.cluster.ExecutorData;
import org.apache.spark.status.api.v1.JobData;
import org.apache.spark.status.api.v1.TaskData;
import org.apache.spark.util.SignalUtils;
import scala.Function0;
import scala.Option;
import scala.jdk.javaapi.CollectionConverters;

/**
 * All calls to Spark's private API, so that an upgrade which changes it fails to compile here.
 *
 * <p>The driver gets the records as JSON, because py4j would make a round trip for each field.
 */
public final class SparkInternals {
    /** A micro-batch has one task for each partition, and Spark repeats each only a few times. */
    private static final int MAX_LISTED_TASKS = 1000;
    private static final ObjectMapper JSON =
            new ObjectMapper().setPropertyNamingStrategy(PropertyNamingStrategies.SNAKE_CASE);

    private record Load(int cores, int tasks, List<String> executors) {
        Load add(Load other) {
            var both = Stream.concat(executors.stream(), other.executors.stream()).toList();
            return new Load(cores + other.cores, tasks + other.tasks, both);
        }
    }

    private record Job(JobExecutionStatus status, List<Task> tasks) {}

    private record Task(long id, String address, String status, long recordsRead, String error) {}

    private SparkInternals() {}

    /**
     * Returns the `Load` at each address with an executor. A decommissioned one has 0 cores.
     *
     * <p>Spark's public status API lags by seconds, and does not show decommissioning.
     */
    public static String readLoads(SparkContext context) throws JsonProcessingException {
        var scheduler = (TaskSchedulerImpl) context.taskScheduler();
        var tasks = CollectionConverters.asJava(scheduler.runningTasksByExecutors());
        var backend = (CoarseGrainedSchedulerBackend) context.schedulerBackend();
        var executors = CollectionConverters.asJava(backend
            .org$apache$spark$scheduler$cluster$CoarseGrainedSchedulerBackend$$executorDataMap());

        Map<String, Load> loads = new HashMap<>();
        synchronized (backend) {
            for (String id : tasks.keySet()) {
                ExecutorData executor = executors.get(id);
                if (executor != null) {
                    int cores = backend.isExecutorActive(id) ? executor.totalCores() : 0;
                    Load load = new Load(cores, (int) tasks.get(id), List.of(id));
                    loads.merge(executor.executorHost(), load, Load::add);
                }
            }
        }
        return JSON.writeValueAsString(loads);
    }

    /** Returns the group's newest `Job`, and throws if Spark's history has none. */
    public static String readNewestJob(SparkContext context, String group)
            throws JsonProcessingException {
        var history = context.statusStore();
        JobData job = history.job(context.statusTracker().getJobIdsForGroup(group)[0]);
        int stage = (int) job.stageIds().head();
        var runs = CollectionConverters.asJava(history.taskList(stage, 0, MAX_LISTED_TASKS));

        List<Task> tasks = runs.stream().map(SparkInternals::describeTask).toList();
        return JSON.writeValueAsString(new Job(job.status(), tasks));
    }

    private static Task describeTask(TaskData task) {
        // The metrics arrive with the executor's heartbeats.
        var metrics = task.taskMetrics();
        long recordsRead = metrics.isDefined() ? metrics.get().inputMetrics().recordsRead() : 0;

        String error = task.errorMessage().isDefined() ? task.errorMessage().get() : "";
        // Spark has no type or code for this, and its text recommends a setting that users lack.
        if (error.contains("Python worker exited unexpectedly")) {
            error = "its Python worker has hung or died";
        }
        return new Task(task.taskId(), task.host(), task.status(), recordsRead, error);
    }

    /**
     * Sends the message with which an application signs off. Unlike the web UI, this requires
     * Spark's secret. The master does not answer it, so the caller must check the effect.
     */
    public static void endApplication(String masterUrl, String applicationId) {
        SparkConf conf = new SparkConf().set("spark.network.timeout", "5s");
        SecurityManager security = new SecurityManager(
                conf, Option.empty(), package$.MODULE$.AUTH_SECRET_FILE());
        boolean isClientOnly = true;
        RpcEnv rpc = RpcEnv.create("vp-client", "localhost", 0, conf, security, isClientOnly);
        try {
            RpcAddress master = RpcAddress.fromSparkURL(masterUrl);
            rpc.setupEndpointRef(master, Master.ENDPOINT_NAME())
                    .send(new UnregisterApplication(applicationId));
            // Messages leave in order, so after another round trip the shutdown cannot drop it.
            rpc.setupEndpointRef(master, Master.ENDPOINT_NAME());
        } finally {
            rpc.shutdown();
        }
    }

    static void runWorker(String[] arguments) {
        Worker.main(arguments);
    }

    /** Unlike Java's own API for signals, this keeps Spark's handlers. */
    static void addSignalHandler(String signal, Function0<Object> handler) {
        SignalUtils.register(signal, handler);
    }

    static void setLocalProperty(TaskContext task, String name, String value) {
        task.getLocalProperties().setProperty(name, value);
    }
}
