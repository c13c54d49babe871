import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import java.util.regex.Pattern;
import java.util.stream.Collectors;

import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ConsumerGroupDescription;
import org.apache.kafka.clients.admin.GroupListing;
import org.apache.kafka.clients.admin.ListConsumerGroupOffsetsSpec;
import org.apache.kafka.clients.admin.ListGroupsOptions;
import org.apache.kafka.clients.admin.MemberDescription;
import org.apache.kafka.clients.admin.MemberToRemove;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.RemoveMembersFromConsumerGroupOptions;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.CooperativeStickyAssignor;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.RangeAssignor;
import org.apache.kafka.clients.consumer.RoundRobinAssignor;
import org.apache.kafka.clients.consumer.StickyAssignor;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.GroupState;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Consumer group tests with the Java client: assignors, static membership, pattern subscriptions and administration.
 *
 * <p>Usage: {@code java -cp JARS GroupCalls.java HOST:PORT RUN}, where RUN is a unique suffix for resource names.
 */
public class GroupCalls {
    private static final long WAIT_S = 60;
    private static int failures;
    private static String broker;
    private static String run;

    public static void main(String[] arguments) throws Exception {
        broker = arguments[0];
        run = arguments[1];
        ExecutorService threads = Executors.newCachedThreadPool();
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", broker))) {
            List<Callable<Void>> jobs = new ArrayList<>();
            for (Class<?> assignor : List.of(RangeAssignor.class, RoundRobinAssignor.class, StickyAssignor.class, CooperativeStickyAssignor.class))
                jobs.add(() -> members(admin, assignor));
            jobs.add(() -> staticMembers(admin));
            jobs.add(() -> patternSubscription(admin));
            jobs.add(() -> offsets(admin));
            // Run concurrently: these mostly wait for rebalances.
            for (Future<Void> job : threads.invokeAll(jobs)) job.get();
        }
        System.exit(failures == 0 ? 0 : 1);
    }

    /** A group member that tracks its assignment and commits after each poll. */
    private static class Member implements ConsumerRebalanceListener, AutoCloseable {
        final KafkaConsumer<String, String> consumer;
        final Set<TopicPartition> owned = new HashSet<>();
        final Set<TopicPartition> revoked = new HashSet<>();
        final List<String> read = new ArrayList<>();

        Member(String group, Map<String, Object> settings) {
            Map<String, Object> all = new HashMap<>(Map.of("bootstrap.servers", broker, "group.id", group,
                    "enable.auto.commit", false, "auto.offset.reset", "earliest", "session.timeout.ms", 8000,
                    "heartbeat.interval.ms", 300, "metadata.max.age.ms", 500, "client.id", group));
            all.putAll(settings);
            consumer = new KafkaConsumer<>(all, new StringDeserializer(), new StringDeserializer());
        }

        @Override
        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            owned.addAll(partitions);
        }

        @Override
        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
            owned.removeAll(partitions);
            revoked.addAll(partitions);
        }

        void poll() {
            int before = read.size();
            for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(50))) read.add(record.value());
            if (read.size() == before) return;
            try {
                consumer.commitSync(Duration.ofSeconds(WAIT_S));
            } catch (RebalanceInProgressException | CommitFailedException lost) {
                // The partitions' next owner reads these records again.
            }
        }

        @Override
        public void close() {
            consumer.close();
        }
    }

    private static void until(String label, BooleanSupplier condition, Member... members) {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(WAIT_S);
        while (!condition.getAsBoolean()) {
            if (System.nanoTime() > deadline) {
                String state = List.of(members).stream().map(member -> member.owned + " " + member.read.size()).toList().toString();
                throw new IllegalStateException(label + ": timed out, " + state);
            }
            for (Member member : members) member.poll();
        }
    }

    private static Set<String> distinct(Member... members) {
        return List.of(members).stream().flatMap(member -> member.read.stream()).collect(Collectors.toSet());
    }

    private static void write(String topic, int partitions, String prefix, int count) throws Exception {
        try (KafkaProducer<String, String> producer = new KafkaProducer<>(
                Map.of("bootstrap.servers", broker), new StringSerializer(), new StringSerializer())) {
            List<Future<?>> sent = new ArrayList<>();
            for (int i = 0; i < count; i++) sent.add(producer.send(new ProducerRecord<>(topic, i % partitions, null, prefix + "-" + i)));
            for (Future<?> one : sent) one.get(WAIT_S, TimeUnit.SECONDS);
        }
    }

    private static Set<String> numbers(String prefix, int count) {
        Set<String> numbers = new TreeSet<>();
        for (int i = 0; i < count; i++) numbers.add(prefix + "-" + i);
        return numbers;
    }

    private static void create(Admin admin, String topic, int partitions) throws Exception {
        await(admin.createTopics(List.of(new NewTopic(topic, partitions, (short) 1))).all());
    }

    private static Void members(Admin admin, Class<?> assignor) throws Exception {
        String name = assignor.getSimpleName();
        String topic = name + "-" + run;
        Map<String, Object> settings = Map.of("partition.assignment.strategy", assignor.getName());
        create(admin, topic, 4);
        write(topic, 4, "first", 80);
        Member first = new Member(topic, settings);
        first.consumer.subscribe(List.of(topic), first);
        until(name + " alone", () -> first.read.size() == 80, first);
        check(name + ": single member owns all partitions", 4, first.owned.size());
        Member second = new Member(topic, settings);
        second.consumer.subscribe(List.of(topic), second);
        until(name + " both", () -> first.owned.size() == 2 && second.owned.size() == 2, first, second);
        boolean cooperative = assignor == CooperativeStickyAssignor.class;
        check(name + ": revoked partitions", cooperative ? 2 : 4, first.revoked.size());
        write(topic, 4, "second", 80);
        until(name + " both read", () -> distinct(first, second).size() == 160, first, second);
        ConsumerGroupDescription described = await(admin.describeConsumerGroups(List.of(topic)).describedGroups().get(topic));
        check(name + ": described", "Stable, 2 members, 4 partitions", described.groupState() + ", " + described.members().size()
                + " members, " + described.members().stream().mapToInt(member -> member.assignment().topicPartitions().size()).sum()
                + " partitions");
        check(name + ": the strategy", name, strategy(described.partitionAssignor()));
        second.close();
        until(name + " the first again", () -> first.owned.size() == 4, first);
        write(topic, 4, "third", 20);
        until(name + " the first reads", () -> distinct(first, second).size() == 180, first);
        first.close();
        write(topic, 4, "fourth", 20);
        try (Member later = new Member(topic, settings)) {
            later.consumer.subscribe(List.of(topic), later);
            until(name + " new member", () -> later.read.size() >= 20, later);
            check(name + ": new member resumes at committed offsets", numbers("fourth", 20), new TreeSet<>(later.read));
        }
        return null;
    }

    private static String strategy(String protocol) {
        return Map.of("range", "RangeAssignor", "roundrobin", "RoundRobinAssignor", "sticky", "StickyAssignor",
                "cooperative-sticky", "CooperativeStickyAssignor").get(protocol);
    }

    private static Void staticMembers(Admin admin) throws Exception {
        String topic = "java-static-" + run;
        create(admin, topic, 2);
        write(topic, 2, "first", 10);
        Map<String, Object> settings = Map.of("group.instance.id", "one", "session.timeout.ms", 30_000);
        Member first = new Member(topic, settings);
        first.consumer.subscribe(List.of(topic), first);
        until("static", () -> first.read.size() == 10, first);
        int generation = first.consumer.groupMetadata().generationId();
        String id = first.consumer.groupMetadata().memberId();
        first.close();
        try (Member again = new Member(topic, settings)) {
            again.consumer.subscribe(List.of(topic), again);
            until("static again", () -> again.owned.size() == 2, again);
            check("static member: no new generation", generation, again.consumer.groupMetadata().generationId());
            check("static member: another id", false, id.equals(again.consumer.groupMetadata().memberId()));
            ConsumerGroupDescription described = await(admin.describeConsumerGroups(List.of(topic)).describedGroups().get(topic));
            MemberDescription member = described.members().iterator().next();
            check("static member: described", Optional.of("one"), member.groupInstanceId());
            check("static member: removed", "null", error(admin.removeMembersFromConsumerGroup(topic,
                    new RemoveMembersFromConsumerGroupOptions(List.of(new MemberToRemove("one")))).memberResult(new MemberToRemove("one"))));
            described = await(admin.describeConsumerGroups(List.of(topic)).describedGroups().get(topic));
            check("static member: group is empty", 0, described.members().size());
        }
        return null;
    }

    private static Void patternSubscription(Admin admin) throws Exception {
        String topic = "java-coming-" + run;
        create(admin, topic + "-1", 1);
        try (Member member = new Member("java-coming-" + run, Map.of())) {
            member.consumer.subscribe(Pattern.compile(topic + "-.*"), member);
            until("one topic", () -> member.owned.size() == 1, member);
            create(admin, topic + "-2", 2);
            until("another topic", () -> member.owned.size() == 3, member);
            check("new topic is assigned", 3, member.consumer.assignment().size());
            await(admin.createPartitions(Map.of(topic + "-1", NewPartitions.increaseTo(2))).all());
            until("more partitions", () -> member.owned.size() == 4, member);
            check("new partitions are assigned", 4, member.consumer.assignment().size());
            await(admin.deleteTopics(List.of(topic + "-2")).all());
            until("topic deleted", () -> member.owned.size() == 2, member);
            check("deleted topic is revoked", 2, member.consumer.assignment().size());
        }
        return null;
    }

    private static Void offsets(Admin admin) throws Exception {
        String topic = "java-offsets-" + run;
        String other = "java-others-" + run;
        create(admin, topic, 2);
        write(topic, 2, "first", 10);
        TopicPartition zero = new TopicPartition(topic, 0);
        TopicPartition one = new TopicPartition(topic, 1);
        Map<TopicPartition, OffsetAndMetadata> offsets =
                Map.of(zero, new OffsetAndMetadata(2, Optional.of(0), "zero"), one, new OffsetAndMetadata(3, Optional.empty(), ""));
        check("alter offsets", "null", error(admin.alterConsumerGroupOffsets(topic, offsets).all()));
        check("alter offsets of another group", "null",
                error(admin.alterConsumerGroupOffsets(other, Map.of(zero, new OffsetAndMetadata(1))).all()));
        Map<String, Map<TopicPartition, OffsetAndMetadata>> listed = await(admin.listConsumerGroupOffsets(
                Map.of(topic, new ListConsumerGroupOffsetsSpec(),
                        other, new ListConsumerGroupOffsetsSpec().topicPartitions(List.of(zero, one)))).all());
        check("list offsets: metadata and leader epoch", offsets, listed.get(topic));
        Map<TopicPartition, OffsetAndMetadata> expected = new HashMap<>();
        expected.put(zero, new OffsetAndMetadata(1));
        expected.put(one, null);
        check("list offsets of another group at once", expected, listed.get(other));
        try (KafkaConsumer<String, String> consumer = new KafkaConsumer<>(
                Map.of("bootstrap.servers", broker, "group.id", topic), new StringDeserializer(), new StringDeserializer())) {
            check("committed", new TreeMap<>(Map.of(0, 2L, 1, 3L)), new TreeMap<>(consumer.committed(Set.of(zero, one)).entrySet().stream()
                    .collect(Collectors.toMap(entry -> entry.getKey().partition(), entry -> entry.getValue().offset()))));
            consumer.assign(List.of(zero));
            check("manual assignment resumes at the committed offset", 2L, consumer.position(zero));
        }
        Set<String> empty = await(admin.listGroups(new ListGroupsOptions().inGroupStates(Set.of(GroupState.EMPTY))).all())
                .stream().map(GroupListing::groupId).collect(Collectors.toSet());
        check("list empty groups", true, empty.contains(topic) && empty.contains(other));
        check("delete offsets", "null", error(admin.deleteConsumerGroupOffsets(topic, Set.of(one)).partitionResult(one)));
        check("list offsets after the deletion", Set.of(zero),
                await(admin.listConsumerGroupOffsets(topic).partitionsToOffsetAndMetadata()).keySet());
        Map<String, KafkaFuture<Void>> deleted = admin.deleteConsumerGroups(List.of(topic, other, "none-" + run)).deletedGroups();
        check("delete groups", "null, null, GroupIdNotFoundException",
                error(deleted.get(topic)) + ", " + error(deleted.get(other)) + ", " + error(deleted.get("none-" + run)));
        check("describe a deleted group", "GroupIdNotFoundException",
                error(admin.describeConsumerGroups(List.of(topic)).describedGroups().get(topic)));
        return null;
    }

    private static <T> T await(KafkaFuture<T> future) throws Exception {
        return future.get(WAIT_S, TimeUnit.SECONDS);
    }

    /** Returns the exception class name, or "null" on success. */
    private static String error(KafkaFuture<?> future) throws Exception {
        try {
            await(future);
            return "null";
        } catch (ExecutionException failed) {
            return failed.getCause().getClass().getSimpleName();
        }
    }

    private static synchronized void check(String label, Object expected, Object actual) {
        boolean same = expected.equals(actual);
        failures += same ? 0 : 1;
        System.out.println((same ? "ok      " : "FAILED  ") + "Java groups: " + label);
        if (!same) System.out.println("        expected " + expected + ", got " + actual);
    }
}
