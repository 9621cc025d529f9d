package vp;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.io.InputStream;
import java.net.InetAddress;
import java.net.Proxy;
import java.net.URI;
import java.net.URLConnection;
import java.nio.file.Path;
import java.util.Optional;

/**
 * Spark's worker, which exits when the serving master disagrees with it. The agent restarts it.
 *
 * <p>A worker that misses a change of master only calls the old one, for about ten minutes. A
 * worker also keeps the executors of an application that the new master has not recovered.
 *
 * <p>It also exits after it was decommissioned: see {@link Leaving} and {@link DiskCheck}.
 */
public final class CheckedWorker {
    /** EX_TEMPFAIL of sysexits.h. Spark does not use it. */
    private static final int EXIT_DISAGREEMENT = 75;
    /** Short disagreements are normal: a worker takes up to 10 s to end an executor. */
    private static final int CHECKS_IN_A_ROW = 6;
    private static final long EVERY_MS = Long.getLong("vp.check.every_ms", 4000);
    private static final int TIMEOUT_MS = 2000;
    private static final ObjectMapper JSON = new ObjectMapper();

    private CheckedWorker() {}

    public static void main(String[] arguments) throws IOException {
        URI worker = URI.create(System.getProperty("vp.check.worker"));
        URI masters = URI.create(System.getProperty("vp.check.masters"));
        Leaving.install();
        DiskCheck.install(Path.of(System.getProperty("java.io.tmpdir")));
        Thread check = new Thread(() -> exitOnDisagreement(worker, masters), "master-check");
        check.setDaemon(true);
        check.start();
        SparkInternals.runWorker(arguments);
    }

    private static void exitOnDisagreement(URI worker, URI masters) {
        int inARow = 0;
        while (true) {
            try {
                Thread.sleep(EVERY_MS);
            } catch (InterruptedException stopped) {
                return;
            }
            Optional<String> reason = read(worker, worker.getHost())
                    .flatMap(own -> askMasters(own, masters));
            // A new master does not know a decommissioned worker, whose tasks must still finish.
            inARow = reason.isPresent() && !Leaving.hasBegun() ? inARow + 1 : 0;
            if (inARow == CHECKS_IN_A_ROW) {
                System.err.println("The worker exits to register again: " + reason.get());
                // Without shutdown hooks, so that the reason is the last line of the log. The agent
                // kills the executors.
                Runtime.getRuntime().halt(EXIT_DISAGREEMENT);
            }
        }
    }

    /** Empty if a serving master agrees, or if none serves. */
    private static Optional<String> askMasters(JsonNode own, URI masters) {
        InetAddress[] addresses;
        try {
            addresses = InetAddress.getAllByName(masters.getHost());
        } catch (IOException noMasterIsPlaced) {
            return Optional.empty();
        }
        Optional<String> reason = Optional.empty();
        for (InetAddress address : addresses) {
            Optional<JsonNode> serving = read(masters, address.getHostAddress())
                    .filter(master -> master.path("status").asText().equals("ALIVE"));
            if (serving.isPresent()) {
                reason = disagreement(own, serving.get());
                if (reason.isEmpty()) {
                    break;
                }
            }
        }
        return reason;
    }

    private static Optional<String> disagreement(JsonNode own, JsonNode master) {
        for (JsonNode listed : master.path("workers")) {
            // An operator may have decommissioned the worker. It must stay until it is empty.
            boolean isAlive = listed.path("state").asText().matches("ALIVE|DECOMMISSIONED");
            if (isAlive && listed.path("id").equals(own.path("id"))) {
                // The master's page does not list executors, only their cores.
                int used = own.path("coresused").asInt();
                int known = listed.path("coresused").asInt();
                String text = "its executors use " + used + " cores, the master counts " + known;
                return used == known ? Optional.empty() : Optional.of(text);
            }
        }
        return Optional.of("the master does not list it as alive");
    }

    /** The page from this host. Empty if it does not answer. */
    private static Optional<JsonNode> read(URI page, String host) {
        try {
            URI uri = URI.create("http://%s:%d%s".formatted(host, page.getPort(), page.getPath()));
            URLConnection connection = uri.toURL().openConnection(Proxy.NO_PROXY);
            connection.setConnectTimeout(TIMEOUT_MS);
            connection.setReadTimeout(TIMEOUT_MS);
            try (InputStream body = connection.getInputStream()) {
                return Optional.of(JSON.readTree(body));
            }
        } catch (IOException noAnswer) {
            return Optional.empty();
        }
    }
}
