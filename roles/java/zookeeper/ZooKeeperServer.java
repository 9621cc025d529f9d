package vp;

import java.net.InetSocketAddress;
import java.util.HashMap;
import java.util.Map;
import javax.security.sasl.SaslException;
import org.apache.zookeeper.server.quorum.QuorumPeer;
import org.apache.zookeeper.server.quorum.QuorumPeerMain;

/**
 * ZooKeeper's server, which also logs in to servers that are not in its member list yet.
 *
 * <p>Of two servers, the one with the higher id opens the election connection. ZooKeeper 3.10.0
 * skips the login if it cannot look up the other's host name in the list, although only Kerberos
 * needs that name (QuorumCnxManager.startConnection). So a new server with a low id could never
 * join.
 */
public final class ZooKeeperServer extends QuorumPeerMain {
    private ZooKeeperServer() {}

    public static void main(String[] arguments) {
        try {
            new ZooKeeperServer().initializeAndRun(arguments);
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    @Override
    protected QuorumPeer getQuorumPeer() throws SaslException {
        return new QuorumPeer() {
            @Override
            public Map<Long, QuorumServer> getView() {
                return new ViewWithPlaceholder(super.getView());
            }
        };
    }

    /** Only the login and a log line see the placeholder. It is no member, and has no vote. */
    @SuppressWarnings("serial")
    private static final class ViewWithPlaceholder extends HashMap<Long, QuorumPeer.QuorumServer> {
        private static final InetSocketAddress NOWHERE = new InetSocketAddress(0);

        ViewWithPlaceholder(Map<Long, QuorumPeer.QuorumServer> members) {
            super(members);
        }

        @Override
        public QuorumPeer.QuorumServer get(Object id) {
            if (containsKey(id)) {
                return super.get(id);
            }
            QuorumPeer.LearnerType type = QuorumPeer.LearnerType.OBSERVER;
            return new QuorumPeer.QuorumServer((Long) id, NOWHERE, NOWHERE, type);
        }
    }
}
