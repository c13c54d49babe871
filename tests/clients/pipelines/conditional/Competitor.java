import java.io.File;

/** The Java counterpart of competitor.py. */
public class Competitor {
    public static void main(String[] arguments) throws Exception {
        var store = new Store(arguments[0]);
        String name = arguments[1];
        while (!new File("stop").exists()) {
            store.poll();
            System.out.print(name + " counted " + store.increment("counter") + "\n");
            long token = Lock.acquire(store, "lock", name, 3600);
            System.out.print(name + " entered " + token + "\n");
            Thread.sleep(10);
            System.out.print(name + " left " + token + "\n");
            Lock.release(store, "lock", token);
            Thread.sleep((long) (Math.random() * 200));
        }
    }
}
