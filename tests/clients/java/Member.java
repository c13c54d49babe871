import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * A group member of ../pipelines/consumer_protocol.py. Prints each change of its partitions, and each value.
 *
 * <p>Arguments: bootstrap servers, group, client id, and `classic`, `consumer` or `regex`.
 */
public class Member implements ConsumerRebalanceListener {
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
        partitions.forEach(it -> System.out.println("assigned " + it.partition()));
    }

    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        partitions.forEach(it -> System.out.println("revoked " + it.partition()));
    }

    public static void main(String[] arguments) {
        String name = arguments[1], mode = arguments[3];
        Map<String, Object> config = new HashMap<>(Map.of("bootstrap.servers", arguments[0], "group.id", name,
                "client.id", arguments[2], "auto.offset.reset", "earliest", "auto.commit.interval.ms", 500));
        config.putAll(mode.equals("classic")
                ? Map.of("session.timeout.ms", 15000, "heartbeat.interval.ms", 500, "partition.assignment.strategy", "org.apache.kafka.clients.consumer.RangeAssignor")
                : Map.of("group.protocol", "consumer"));
        var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        if (mode.equals("regex")) consumer.subscribe(new SubscriptionPattern(name + "-i."), new Member());
        else consumer.subscribe(List.of(name + "-in"), new Member());
        while (true) consumer.poll(Duration.ofMillis(500)).forEach(it -> System.out.println("read " + it.value()));
    }
}
