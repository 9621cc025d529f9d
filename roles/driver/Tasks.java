package vp;

import java.io.Serializable;
import org.apache.spark.SparkContext;
import org.apache.spark.TaskContext;
import org.apache.spark.api.java.JavaRDD;
import scala.collection.Iterator;
import scala.runtime.AbstractFunction2;

/**
 * Runs one task with one call from Python. PySpark's `collect` takes many, opens a socket for the
 * result, and makes Spark analyse the bytecode of its own lambdas for each job.
 */
public final class Tasks {
    private Tasks() {}

    /** Computes an RDD of one partition as a job in `group`, and returns its first element. */
    public static byte[] run(JavaRDD<byte[]> rdd, String group, String property, String value) {
        SparkContext context = rdd.context();
        boolean interruptsOnCancel = false;
        context.setJobGroup(group, group, interruptsOnCancel);
        context.setLocalProperty(property, value);
        byte[][] results = (byte[][]) context.runJob(rdd.rdd(), new TakeFirst(), rdd.classTag());
        return results[0];
    }

    private static final class TakeFirst
            extends AbstractFunction2<TaskContext, Iterator<byte[]>, byte[]>
            implements Serializable {
        private static final long serialVersionUID = 1;

        @Override
        public byte[] apply(TaskContext task, Iterator<byte[]> elements) {
            // Spark reuses a Python worker only if all of its output has been read.
            return elements.toList().head();
        }
    }
}
