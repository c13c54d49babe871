import java.util.Collections;
import java.util.Map;
import java.util.jar.JarEntry;
import java.util.jar.JarFile;

import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Loads the classes that ../dependencies.sh puts into the class-data archive. Needs no broker. */
public class Preload {
    public static void main(String[] arguments) throws Exception {
        for (String path : System.getProperty("java.class.path").split(":")) {
            if (!path.matches(".*/(kafka-clients|kafka-tools|jopt-simple|argparse4j|jackson-databind)-[^/]*")) continue;
            try (JarFile jar = new JarFile(path)) {
                for (JarEntry entry : Collections.list(jar.entries())) {
                    String name = entry.getName();
                    if (!name.endsWith(".class") || name.matches(".*(-|/shaded/|JsonConverter).*")) continue;
                    Class.forName(name.replace(".class", "").replace('/', '.'), false, ClassLoader.getSystemClassLoader());
                }
            }
        }

        // Clients also load lambdas and classes of the JDK.
        Map<String, Object> config = Map.of("bootstrap.servers", "127.0.0.1:1", "group.id", "preload");
        Admin.create(config).close();
        new KafkaProducer<>(config, new StringSerializer(), new StringSerializer()).close();
        new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer()).close();
    }
}
