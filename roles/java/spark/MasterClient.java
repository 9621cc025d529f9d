package vp;

import org.apache.spark.SecurityManager;
import org.apache.spark.SparkConf;
import org.apache.spark.deploy.DeployMessages.UnregisterApplication;
import org.apache.spark.deploy.master.Master;
import org.apache.spark.internal.config.package$;
import org.apache.spark.rpc.RpcAddress;
import org.apache.spark.rpc.RpcEnv;
import scala.Option;

/** Lets a new driver end its predecessor's application, for which Spark has no public API. */
public final class MasterClient {
    private MasterClient() {}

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
}
