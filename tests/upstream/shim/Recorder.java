package shim;

import java.io.ByteArrayOutputStream;
import java.io.File;
import java.io.IOException;
import java.io.PrintStream;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.Arrays;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArraySet;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.TestSource;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.TestPlan;

/** Appends the results of one line of the plan to raw.tsv, and writes a log for each case that does not pass. */
final class Recorder implements TestExecutionListener {
    private static final int OUTPUT_BYTES_MAX = 1 << 20;
    private static final int MESSAGE_LENGTH_MAX = 400;

    /** The output of the current case. */
    private static final ByteArrayOutputStream OUTPUT = new ByteArrayOutputStream() {
        @Override
        public synchronized void write(byte[] bytes, int offset, int length) {
            if (size() < OUTPUT_BYTES_MAX) super.write(bytes, offset, length);
        }
    };

    private final Path directory;
    private final String className;
    private final String label;
    private final Set<String> pendingMethods;
    private final Set<TestIdentifier> reported = new HashSet<>();
    private TestPlan tests;
    private volatile TestIdentifier current;
    private volatile long startNanos = System.nanoTime();

    Recorder(Path directory, String className, List<String> methods) {
        this.directory = directory;
        this.className = className;
        label = className.replace("org.apache.kafka.", "");
        pendingMethods = new CopyOnWriteArraySet<>(methods);
    }

    static void captureOutput() {
        PrintStream stream = new PrintStream(OUTPUT, true);
        System.setOut(stream);
        System.setErr(stream);
    }

    /** Returns null for a source that is not a method. */
    static String methodName(Optional<TestSource> source) {
        return source.orElse(null) instanceof MethodSource method ? method.getMethodName() : null;
    }

    long elapsedMillis() {
        return (System.nanoTime() - startNanos) / 1_000_000;
    }

    @Override
    public void testPlanExecutionStarted(TestPlan plan) {
        tests = plan;
    }

    @Override
    public void executionStarted(TestIdentifier test) {
        reported.add(test);
        pendingMethods.remove(methodName(test.getSource()));
        current = test;
        startNanos = System.nanoTime();
        Shim.beginCase();

        // The previous case may have been interrupted for exceeding its time.
        Thread.interrupted();
        OUTPUT.reset();
        System.err.println(test.getDisplayName());
    }

    @Override
    public void executionSkipped(TestIdentifier test, String reason) {
        reported.add(test);
        pendingMethods.remove(methodName(test.getSource()));
        startNanos = System.nanoTime();
        recordAll(test, "skip", "disabled: " + reason, null);
    }

    @Override
    public void executionFinished(TestIdentifier test, TestExecutionResult result) {
        current = null;
        Throwable error = result.getThrowable().orElse(null);
        if (!test.isTest() && error == null) return;

        if (Shim.nodeFailure() != null) {
            recordAll(test, "fail", Shim.nodeFailure(), error);
        } else if (error == null) {
            recordAll(test, "pass", "", null);
        } else if (Shim.skipReason() != null) {
            recordAll(test, "skip", Shim.skipReason(), error);
        } else if (result.getStatus() == TestExecutionResult.Status.ABORTED) {
            recordAll(test, "skip", "disabled: " + error.getMessage(), error);
        } else {
            recordAll(test, "fail", describe(error), error);
        }
    }

    /** Records an error that JUnit could not attribute to a test. */
    void failClass(Throwable error) {
        record(label, "fail", describe(error), error);
    }

    /** Fails the current case, and appends the methods that have not begun to the plan. */
    void abandon(String reason, Path plan) throws IOException {
        Thread.getAllStackTraces().forEach((thread, frames) ->
            System.err.println(thread + Arrays.toString(frames).replace(", ", "\n\tat ")));
        TestIdentifier test = current;
        record(test == null ? label : name(test), "fail", reason, null);

        // If the set-up of the class is at fault, another attempt would end in the same way.
        boolean isInMethod = test != null && methodName(test.getSource()) != null;
        if (isInMethod && !pendingMethods.isEmpty()) append(plan, className + " " + String.join(" ", pendingMethods));
    }

    /** Records the result for the tests that a container did not get to, or else for the test itself. */
    private void recordAll(TestIdentifier test, String result, String note, Throwable error) {
        List<TestIdentifier> omitted = tests.getChildren(test).stream().filter(child -> !reported.contains(child)).toList();
        for (TestIdentifier each : omitted.isEmpty() ? List.of(test) : omitted) {
            record(name(each), result, note, error);
        }
    }

    private void record(String name, String result, String note, Throwable error) {
        try {
            String line = note.replaceAll("\\s+", " ").strip();
            append(directory.resolve("raw.tsv"), String.format(Locale.ROOT, "%s\t%s\t%.1f\t%s", name, result, elapsedMillis() / 1000.0, line));

            File[] nodeFiles = Node.FILES.toFile().listFiles();
            Arrays.sort(nodeFiles);
            if (error != null || result.equals("fail")) writeLog(name, error, nodeFiles);

            // Some classes share one cluster among their tests.
            if (!Shim.hasRunningNodes()) Arrays.stream(nodeFiles).forEach(File::delete);
        } catch (IOException failure) {
            throw new UncheckedIOException(failure);
        }
    }

    private void writeLog(String name, Throwable error, File[] nodeFiles) throws IOException {
        try (PrintStream log = new PrintStream(directory.resolve("logs").resolve(name + ".log").toFile())) {
            if (error != null) error.printStackTrace(log);
            log.print("---- output\n" + OUTPUT);
            for (File file : nodeFiles) {
                log.println("---- " + file.getName());
                Files.copy(file.toPath(), log);
            }
        }
    }

    /** Returns a name such as kafka.api.SomeTest.testMethod[2], where 2 is the number of the parameter set. */
    private String name(TestIdentifier test) {
        StringBuilder name = new StringBuilder(label);
        String method = methodName(test.getSource());
        if (method != null) name.append('.').append(method);

        for (var segment : test.getUniqueIdObject().getSegments()) {
            if (segment.getValue().startsWith("#")) name.append('[').append(segment.getValue().substring(1)).append(']');
        }
        return name.toString();
    }

    /** Returns the error without package names, and the line of the test that raised it. */
    private static String describe(Throwable error) {
        String text = error.toString().replaceAll("\\b([a-z][a-z0-9]*\\.)+(?=[A-Z])", "").replace("AssertionFailedError: ", "");
        text = text.substring(0, Math.min(text.length(), MESSAGE_LENGTH_MAX));

        // The harnesses wrap the reason why a node did not start.
        for (Throwable cause = error; cause != null; cause = cause.getCause()) {
            if (cause instanceof Node.RefusedException) return "refused: " + cause.getMessage();
        }
        for (StackTraceElement frame : error.getStackTrace()) {
            if (String.valueOf(frame.getFileName()).matches(".*Test\\.(java|scala)")) {
                return text + " at " + frame.getFileName() + ":" + frame.getLineNumber();
            }
        }
        return text;
    }

    private static void append(Path file, String line) throws IOException {
        Files.writeString(file, line + "\n", StandardOpenOption.CREATE, StandardOpenOption.APPEND);
    }
}
