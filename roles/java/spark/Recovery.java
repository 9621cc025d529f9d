package vp;

import java.util.List;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.api.ACLProvider;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.leader.LeaderLatchListener;
import org.apache.curator.framework.state.SessionConnectionStateErrorPolicy;
import org.apache.curator.retry.ExponentialBackoffRetry;
import org.apache.curator.retry.RetryForever;
import org.apache.spark.SparkConf;
import org.apache.spark.deploy.master.LeaderElectable;
import org.apache.spark.deploy.master.LeaderElectionAgent;
import org.apache.spark.deploy.master.PersistenceEngine;
import org.apache.spark.deploy.master.StandaloneRecoveryModeFactory;
import org.apache.spark.serializer.Serializer;
import org.apache.zookeeper.WatchedEvent;
import org.apache.zookeeper.Watcher.Event.KeeperState;
import org.apache.zookeeper.ZooDefs;
import org.apache.zookeeper.data.ACL;

/**
 * Spark's recovery mode ZOOKEEPER, but with ACLs, and a master leads until its session ends.
 *
 * <p>With Spark's own election, the master exits as soon as its connection breaks. That happens
 * when its ZooKeeper server or ZooKeeper's leader fails. Spark has no setting for this.
 */
public final class Recovery extends StandaloneRecoveryModeFactory {
    /** The standby takes over this long after the master's last contact with ZooKeeper. */
    private static final int SESSION_MS = 8000;
    private static final int RETRY_MS = 500;
    /** EX_NOPERM of sysexits.h. Spark does not use it. */
    private static final int EXIT_LOGIN_FAILED = 77;

    private final SparkConf conf;
    private final Serializer serializer;

    public Recovery(SparkConf conf, Serializer serializer) {
        super(conf, serializer);
        this.conf = conf;
        this.serializer = serializer;
    }

    @Override
    public PersistenceEngine createPersistenceEngine() {
        // These are Spark's own limits. A request must give up, because it blocks the master.
        CuratorFramework client = buildClient()
                .connectionTimeoutMs(15_000)
                .retryPolicy(new ExponentialBackoffRetry(5000, 3))
                .build();
        start(client);
        String directory = conf.get("spark.deploy.zookeeper.dir") + "/master_status";
        return new StateStore(client, directory, serializer);
    }

    private CuratorFrameworkFactory.Builder buildClient() {
        return CuratorFrameworkFactory.builder()
                .connectString(conf.get("spark.deploy.zookeeper.url"))
                .aclProvider(new CreatorOnly())
                // The tracker would replace the slot names by addresses, and reconnect whenever
                // the members change.
                .ensembleTracker(false);
    }

    /**
     * ZooKeeper's client gives up for good if its connection breaks during the login. The master
     * would still pass its probes, so it exits, and the agent restarts it.
     */
    private static void start(CuratorFramework client) {
        client.getCuratorListenable().addListener((source, event) -> {
            WatchedEvent watched = event.getWatchedEvent();
            if (watched != null && watched.getState() == KeeperState.AuthFailed) {
                System.err.println("Error: the master exits, because its ZooKeeper login failed.");
                Runtime.getRuntime().halt(EXIT_LOGIN_FAILED);
            }
        });
        client.start();
    }

    private static final class CreatorOnly implements ACLProvider {
        @Override
        public List<ACL> getDefaultAcl() {
            return ZooDefs.Ids.CREATOR_ALL_ACL;
        }

        @Override
        public List<ACL> getAclForPath(String path) {
            return getDefaultAcl();
        }
    }

    @Override
    public LeaderElectionAgent createLeaderElectionAgent(LeaderElectable master) {
        CuratorFramework client = buildClient()
                .sessionTimeoutMs(SESSION_MS)
                .connectionTimeoutMs(SESSION_MS)
                .retryPolicy(new RetryForever(RETRY_MS))
                .connectionStateErrorPolicy(new SessionConnectionStateErrorPolicy())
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
        start(client);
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
