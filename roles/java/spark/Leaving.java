package vp;

import java.io.IOException;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * Ends the worker after SIGPWR, as soon as its executors have ended.
 *
 * <p>Spark handles the same signal: the worker starts no more executors, and the master tells the
 * drivers. Each executor then gets no more tasks, and exits after its last one. But Spark's worker
 * would run on for ever.
 */
final class Leaving {
    private static final long POLL_MS = 100;
    /**
     * A signal can kill an executor whose driver has not yet handled the master's message or the
     * previous signal. So this is twice the 30 s of `spark.network.timeout` in vp's driver.
     */
    private static final int POLLS_PER_REMINDER = Integer.getInteger("vp.leave.polls", 600);
    private static final AtomicBoolean BEGUN = new AtomicBoolean();

    /** An executor's CPU time, and whether it was the same at the previous check. */
    private record Usage(Duration time, boolean isHung) {}

    private Leaving() {}

    static void install() {
        SparkInternals.addSignalHandler("PWR", () -> {
            if (!BEGUN.getAndSet(true)) {
                new Thread(Leaving::exitWhenEmpty, "leaving").start();
            }
            return true;
        });
    }

    static boolean hasBegun() {
        return BEGUN.get();
    }

    private static void exitWhenEmpty() {
        Map<ProcessHandle, Usage> usages = new HashMap<>();
        try {
            for (long polls = 0; ; polls++) {
                Thread.sleep(POLL_MS);
                // It does not wait for a killed one, which may take long to disappear.
                List<ProcessHandle> executors = ProcessHandle.current().children()
                        .filter(child -> !usages.containsKey(child) || !usages.get(child).isHung())
                        .toList();
                if (executors.isEmpty()) {
                    break;
                }
                if (polls % POLLS_PER_REMINDER != 0) {
                    continue;
                }

                for (ProcessHandle executor : executors) {
                    killIfHung(executor, usages);
                    if (polls > 0) {
                        // Its driver has heard nothing if no master served, or if the executor
                        // was still starting.
                        decommission(executor);
                    }
                }
            }
            System.err.println("The worker is decommissioned and has no executors: it exits.");
        } catch (InterruptedException stopped) {
            System.err.println("The worker exits before its executors have ended.");
        }
        // Without shutdown hooks: nothing limits their time.
        Runtime.getRuntime().halt(0);
    }

    /** Nobody else would: the master has forgotten the executors of a decommissioned worker. */
    private static void killIfHung(ProcessHandle executor, Map<ProcessHandle, Usage> usages) {
        executor.info().totalCpuDuration().ifPresent(time -> {
            Usage before = usages.get(executor);
            boolean isHung = before != null && before.time().equals(time);
            usages.put(executor, new Usage(time, isHung));
            if (isHung) {
                System.err.println("Executor process " + executor.pid() + " hangs: it is killed.");
                executor.destroyForcibly();
            }
        });
    }

    /** Sends SIGPWR to the worker or to an executor. */
    static void decommission(ProcessHandle process) throws InterruptedException {
        try {
            String command = "kill -s PWR " + process.pid();
            new ProcessBuilder("/bin/sh", "-c", command).inheritIO().start().waitFor();
        } catch (IOException error) {
            System.err.println("Cannot signal process " + process.pid() + ": " + error);
        }
    }
}
