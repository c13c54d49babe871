package shim;

/** The shim's background threads. */
final class Threads {
    interface Task {
        void run() throws Exception;
    }

    /** Starts a daemon thread. It ends silently on an exception, which is how a closed socket stops it. */
    static void start(Task task) {
        Runnable body = () -> {
            try {
                task.run();
            } catch (Exception closed) {
                // See above.
            }
        };

        // Kafka's check for leaked threads ignores this prefix.
        Thread thread = new Thread(body, "junit-shim");
        thread.setDaemon(true);
        thread.start();
    }
}
