import java.io.BufferedReader;
import java.io.FileInputStream;
import java.io.InputStream;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.LockSupport;

import org.apache.kafka.common.utils.internals.Exit;

/**
 * Runs Kafka's command-line tools sequentially in one JVM to avoid the startup cost.
 *
 * <p>Each input line is one invocation, with fields separated by ASCII 31: stdout file, stderr file, stdin file, timeout
 * in seconds, class and arguments. Prints each tool's exit status, or 124 on timeout.
 */
public class Tools {
    /** Exit status of the running tool. */
    private static volatile CompletableFuture<Integer> ended;
    /** Shutdown hooks of the running tool. */
    private static final List<Runnable> hooks = new CopyOnWriteArrayList<>();

    /** Replaces System.exit and, like it, never returns. */
    private static void end(int status) {
        ended.complete(status);
        while (true) LockSupport.park();
    }

    public static void main(String[] arguments) throws Exception {
        PrintStream results = System.out;
        BufferedReader calls = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        Exit.setExitProcedure((status, message) -> end(status));
        Exit.setHaltProcedure((status, message) -> end(status));
        Exit.setShutdownHookAdder((name, hook) -> hooks.add(hook));
        for (String call; (call = calls.readLine()) != null;) {
            String[] parts = call.split("\u001f", -1);
            results.println(run(parts));
            results.flush();
        }
        // Do not wait for leftover tool threads.
        Runtime.getRuntime().halt(0);
    }

    private static int run(String[] parts) throws Exception {
        try (PrintStream out = new PrintStream(parts[0], StandardCharsets.UTF_8);
                PrintStream errors = new PrintStream(parts[1], StandardCharsets.UTF_8);
                InputStream in = new FileInputStream(parts[2])) {
            System.setOut(out);
            System.setErr(errors);
            System.setIn(in);
            ended = new CompletableFuture<>();
            hooks.clear();
            Thread tool = new Thread(() -> call(parts[4], Arrays.copyOfRange(parts, 5, parts.length)), "tool");
            tool.setDaemon(true);
            tool.start();
            int status;
            try {
                status = ended.get(Long.parseLong(parts[3]), TimeUnit.SECONDS);
            } catch (TimeoutException late) {
                for (StackTraceElement frame : tool.getStackTrace()) errors.println("    at " + frame);
                status = 124;
            }
            hooks.forEach(Runnable::run);
            return status;
        }
    }

    private static void call(String name, String[] arguments) {
        try {
            Class.forName(name).getMethod("main", String[].class).invoke(null, (Object) arguments);
            ended.complete(0);
        } catch (InvocationTargetException failed) {
            failed.getCause().printStackTrace();
            ended.complete(1);
        } catch (ReflectiveOperationException missing) {
            missing.printStackTrace();
            ended.complete(127);
        }
    }
}
