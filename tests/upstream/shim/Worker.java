package shim;

import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.regex.Pattern;
import org.junit.platform.engine.FilterResult;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.launcher.Launcher;
import org.junit.platform.launcher.LauncherDiscoveryRequest;
import org.junit.platform.launcher.PostDiscoveryFilter;
import org.junit.platform.launcher.core.LauncherConfig;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/** Runs the lines of a plan that no other worker has claimed. Each line names a class and some of its methods. */
public final class Worker {
    /** The exit status that asks for a new JVM. */
    private static final int REPLACE = 3;

    /** The time that a case has before it is interrupted, and then until the JVM is abandoned. */
    private static final long LIMIT_MS = 180_000;
    private static final long GRACE_MS = 30_000;

    private static final Pattern CLIENT_THREAD =
        Pattern.compile("producer-network|admin-client|heartbeat-thread|consumer_background|StreamThread|event-handler");

    private static Path plan;
    private static volatile Recorder recorder;

    /** usage: Worker PLAN OUTPUT_DIRECTORY */
    public static void main(String[] arguments) throws Exception {
        plan = Path.of(arguments[0]);
        Recorder.captureOutput();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> abandon("the test JVM exited")));
        Thread main = Thread.currentThread();
        Threads.start(() -> enforceLimit(main));

        // Kafka's own filter selects by a catalog of flaky tests.
        Launcher launcher = LauncherFactory.create(LauncherConfig.builder().enablePostDiscoveryFilterAutoRegistration(false).build());

        // The plan grows when a worker abandons a line.
        for (int line = 0; line < Files.readAllLines(plan).size(); line++) {
            if (!new File(plan + ".claim" + line).mkdir()) continue;

            List<String> words = List.of(Files.readAllLines(plan).get(line).split(" "));
            String className = words.get(0);
            List<String> methods = words.subList(1, words.size());
            Shim.beginClass(className);
            recorder = new Recorder(Path.of(arguments[1]), className, methods);
            try {
                launcher.execute(request(className, methods), recorder);
            } catch (Throwable error) {
                recorder.failClass(error);
            }

            recorder = null;
            Thread.interrupted();
            Shim.endClass();
            if (hasLeakedClients()) Runtime.getRuntime().halt(REPLACE);
        }
        Runtime.getRuntime().halt(0);
    }

    private static LauncherDiscoveryRequest request(String className, List<String> methods) {
        PostDiscoveryFilter filter = test -> {
            String method = Recorder.methodName(test.getSource());
            return FilterResult.includedIf(method == null || methods.contains(method));
        };
        return LauncherDiscoveryRequestBuilder.request()
            .selectors(DiscoverySelectors.selectClass(className))
            .filters(filter)
            .configurationParameter("junit.jupiter.extensions.autodetection.enabled", "true")
            .configurationParameter("junit.jupiter.execution.timeout.mode", "disabled")
            // The harnesses read a case's parameters from its display name.
            .configurationParameter("junit.jupiter.params.displayname.default", "{displayName}.{argumentsWithNames}")
            .build();
    }

    private static void enforceLimit(Thread main) throws InterruptedException {
        boolean interrupted = false;
        while (true) {
            Thread.sleep(1000);
            Recorder current = recorder;
            long elapsed = current == null ? 0 : current.elapsedMillis();
            if (elapsed > LIMIT_MS + GRACE_MS) abandon("timed out");

            boolean isLate = elapsed > LIMIT_MS;
            if (isLate && !interrupted) main.interrupt();
            interrupted = isLate;
        }
    }

    /** A client that a test left behind would reach a later broker on the same port, and create its topics there. */
    private static boolean hasLeakedClients() {
        return Thread.getAllStackTraces().keySet().stream().anyMatch(thread -> CLIENT_THREAD.matcher(thread.getName()).find());
    }

    /** Fails the current case, returns the methods that have not begun to the plan, and ends this JVM. */
    private static void abandon(String reason) {
        try {
            Recorder current = recorder;
            if (current != null) current.abandon(reason, plan);
        } catch (IOException error) {
            error.printStackTrace();
        } finally {
            ProcessHandle.current().children().forEach(ProcessHandle::destroyForcibly);
            Runtime.getRuntime().halt(REPLACE);
        }
    }
}
