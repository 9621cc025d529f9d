package vp;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Optional;

/**
 * Keeps tasks away from a worker whose disk is full. They would fail there at once, so that worker
 * would always have a free core, and use up the attempts of every job.
 *
 * <p>A running worker decommissions itself. The agent then empties its temporary directory and
 * starts it again. While the disk is still full, it exits before it registers at the master.
 */
final class DiskCheck {
    /** EX_IOERR of sysexits.h. Spark does not use it. */
    private static final int EXIT_DISK_FULL = 74;
    /** A quarter of the space below which the coordinators raise an alarm, so that comes first. */
    private static final long MIN_FREE_MIB = Long.getLong("vp.disk.min_free_mib", 512);
    /** The driver spreads the attempts of a task over 15 s. */
    private static final long EVERY_MS = 1000;

    private DiskCheck() {}

    static void install(Path directory) {
        findProblem(directory).ifPresent(problem -> {
            System.err.println("Error: the worker does not start: " + problem);
            Runtime.getRuntime().halt(EXIT_DISK_FULL);
        });

        Thread check = new Thread(() -> leaveWhenFull(directory), "disk-check");
        check.setDaemon(true);
        check.start();
    }

    private static void leaveWhenFull(Path directory) {
        try {
            while (!Leaving.hasBegun()) {
                Optional<String> problem = findProblem(directory);
                if (problem.isPresent()) {
                    System.err.println("Error: the worker takes no more tasks: " + problem.get());
                    Leaving.decommission(ProcessHandle.current());
                    return;
                }
                Thread.sleep(EVERY_MS);
            }
        } catch (InterruptedException stopped) {
            Thread.currentThread().interrupt();
        }
    }

    private static Optional<String> findProblem(Path directory) {
        try {
            // A disk with free space may still lack inodes, or have become read-only.
            Files.delete(Files.createTempFile(directory, "disk-check", null));
        } catch (IOException error) {
            return Optional.of("its disk refuses new files (" + error + "); replace the instance");
        }

        long freeMib = directory.toFile().getUsableSpace() >> 20;
        if (freeMib >= MIN_FREE_MIB) {
            return Optional.empty();
        }
        return Optional.of("its disk is full (" + freeMib + " MiB free, " + MIN_FREE_MIB
                + " needed); delete files, or replace the instance");
    }
}
