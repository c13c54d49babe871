import org.apache.activemq.broker.BrokerService;

/** Runs Apache ActiveMQ with default settings. Arguments: port, data directory. */
public class Broker {
    public static void main(String[] arguments) throws Exception {
        BrokerService broker = new BrokerService();
        broker.setDataDirectory(arguments[1]);
        broker.setUseJmx(false);
        broker.addConnector("amqp://127.0.0.1:" + arguments[0]);
        broker.start();
        broker.waitUntilStopped();
    }
}
