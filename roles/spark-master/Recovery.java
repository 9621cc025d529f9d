package vp;

import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.leader.LeaderLatchListener;
import org.apache.curator.framework.state.SessionConnectionStateErrorPolicy;
import org.apache.curator.retry.RetryForever;
import org.apache.spark.SparkConf;
import org.apache.spark.deploy.master.LeaderElectable;
import org.apache.spark.deploy.master.LeaderElectionAgent;
import org.apache.spark.deploy.master.PersistenceEngine;
import org.apache.spark.deploy.master.StandaloneRecoveryModeFactory;
import org.apache.spark.deploy.master.ZooKeeperPersistenceEngine;
import org.apache.spark.serializer.Serializer;

/**
 * Spark's recovery mode ZOOKEEPER with one difference: a master leads until its session ends.
 *
 * <p>With Spark's own election, the master exits as soon as its connection breaks. That happens
 * when its ZooKeeper server or ZooKeeper's leader fails. Spark has no setting for this.
 */
public final class Recovery extends StandaloneRecoveryModeFactory {
    /** The standby takes over this long after the master's last contact with ZooKeeper. */
    private static final int SESSION_MS = 8000;
    private static final int RETRY_MS = 500;

    private final SparkConf conf;
    private final Serializer serializer;

    public Recovery(SparkConf conf, Serializer serializer) {
        super(conf, serializer);
        this.conf = conf;
        this.serializer = serializer;
    }

    @Override
    public PersistenceEngine createPersistenceEngine() {
        return new ZooKeeperPersistenceEngine(conf, serializer);
    }

    @Override
    public LeaderElectionAgent createLeaderElectionAgent(LeaderElectable master) {
        CuratorFramework client = CuratorFrameworkFactory.builder()
                .connectString(conf.get("spark.deploy.zookeeper.url"))
                .sessionTimeoutMs(SESSION_MS)
                .connectionTimeoutMs(SESSION_MS)
                .retryPolicy(new RetryForever(RETRY_MS))
                .connectionStateErrorPolicy(new SessionConnectionStateErrorPolicy())
                // The tracker would replace the slot names by addresses, and reconnect whenever
                // the members change.
                .ensembleTracker(false)
                .build();
        String path = conf.get("spark.deploy.zookeeper.dir") + "/leader_election";
        LeaderLatch latch = new LeaderLatch(client, path);
        latch.addListener(new LeaderLatchListener() {
            @Override
            public void isLeader() {
                master.electedLeader();
            }

            @Override
            public void notLeader() {
                master.revokedLeadership();
            }
        });
        client.start();
        try {
            latch.start();
        } catch (Exception error) {
            throw new IllegalStateException("the election did not start", error);
        }
        return new LeaderElectionAgent() {
            @Override
            public LeaderElectable masterInstance() {
                return master;
            }

            @Override
            public void stop() {
                // The end of the session removes this master from the election.
                client.close();
            }
        };
    }
}
