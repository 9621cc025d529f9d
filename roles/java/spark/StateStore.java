package vp;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import org.apache.curator.framework.CuratorFramework;
import org.apache.spark.deploy.master.PersistenceEngine;
import org.apache.spark.serializer.Serializer;
import org.apache.zookeeper.KeeperException.NodeExistsException;
import scala.collection.immutable.Seq;
import scala.jdk.javaapi.CollectionConverters;
import scala.reflect.ClassTag;

/**
 * Keeps the master's applications and workers in ZooKeeper, one in each znode.
 *
 * <p>Whoever can write these znodes can run code in the next master, which deserialises them.
 * Spark's own store leaves them open to all clients, and accepts no client that sets ACLs.
 *
 * <p>Writes are idempotent, because Curator repeats a request whose answer was lost.
 */
final class StateStore extends PersistenceEngine {
    private final CuratorFramework client;
    private final String directory;
    private final Serializer serializer;

    StateStore(CuratorFramework client, String directory, Serializer serializer) {
        this.client = client;
        this.directory = directory;
        this.serializer = serializer;
        createIfMissing(directory, new byte[0]);
    }

    @Override
    public void persist(String name, Object value) {
        ByteBuffer buffer = serializer.newInstance().serialize(value, ClassTag.Any());
        byte[] bytes = new byte[buffer.remaining()];
        buffer.get(bytes);
        createIfMissing(directory + "/" + name, bytes);
    }

    @Override
    public void unpersist(String name) {
        call(() -> client.delete().quietly().forPath(directory + "/" + name));
    }

    @Override
    public <T> Seq<T> read(String prefix, ClassTag<T> type) {
        List<T> values = new ArrayList<>();
        for (String name : call(() -> client.getChildren().forPath(directory))) {
            if (!name.startsWith(prefix)) {
                continue;
            }
            byte[] bytes = call(() -> client.getData().forPath(directory + "/" + name));
            try {
                values.add(serializer.newInstance().deserialize(ByteBuffer.wrap(bytes), type));
            } catch (Exception error) {
                // Another version of Spark may have written it. Its owner will register again.
                System.err.println("The master drops the unreadable " + name + ": " + error);
                unpersist(name);
            }
        }
        return CollectionConverters.asScala(values).toList();
    }

    @Override
    public void close() {
        client.close();
    }

    private void createIfMissing(String path, byte[] data) {
        call(() -> {
            try {
                return client.create().creatingParentsIfNeeded().forPath(path, data);
            } catch (NodeExistsException exists) {
                return path;
            }
        });
    }

    private static <T> T call(Callable<T> request) {
        try {
            return request.call();
        } catch (Exception error) {
            throw new IllegalStateException("a request to ZooKeeper has failed", error);
        }
    }
}
