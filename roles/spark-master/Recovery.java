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
import org.apache.zookeeper.KeeperException.NoNodeException;
import org.apache.zookeeper.KeeperException.NodeExistsException;

/**
 * Spark's recovery mode ZOOKEEPER, but a master leads until its session ends.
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
        // Curator repeats a request whose answer was lost. Spark would take the second answer for
        // an error, and a master that is recovering would then never finish.
        return new ZooKeeperPersistenceEngine(conf, serializer) {
            @Override
            public void persist(String name, Object value) {
                ignore(NodeExistsException.class, () -> super.persist(name, value));
            }

            @Override
            public void unpersist(String name) {
                ignore(NoNodeException.class, () -> super.unpersist(name));
            }
        };
    }

    private static void ignore(Class<? extends Exception> harmless, Runnable request) {
        try {
            request.run();
        } catch (Exception error) {
            if (!harmless.isInstance(error)) {
                throw error;
            }
        }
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
