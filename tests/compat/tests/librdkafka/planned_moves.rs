//! Planned moves neither lose, repeat nor reorder the records of librdkafka producers without idempotence.

use std::thread;
use std::time::{Duration, Instant};

use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::{WAIT_MAX, wait_until};
use rdkafka::config::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

const TOPIC: &str = "t";

/// Runs `change` under one producer for each pair of partition and `acks`, all with one further setting, and then checks the logs.
fn assert_stored_once_during(
    bootstrap: &str,
    writers: &[(i32, &str)],
    (key, value): (&str, &str),
    change: impl FnOnce() + Send,
) {
    let mut producers = Vec::new();
    for (partition, acks) in writers {
        let producer: BaseProducer = ClientConfig::new()
            .set("bootstrap.servers", bootstrap)
            .set("acks", *acks)
            .set("linger.ms", "0")
            .set(key, value)
            .create()
            .unwrap();
        producers.push((*partition, producer));
    }
    let flush = || producers.iter().for_each(|(_, producer)| producer.flush(WAIT_MAX).unwrap());

    let mut sent = Vec::new();
    let mut send = || {
        let value = sent.len().to_string();
        for (partition, producer) in &producers {
            producer.send(BaseRecord::<(), _>::to(TOPIC).partition(*partition).payload(&value)).unwrap();
            producer.poll(Duration::ZERO);
        }
        sent.push(value);
    };
    send();
    flush();

    thread::scope(|scope| {
        let change = scope.spawn(change);
        let mut due = Instant::now();
        while !change.is_finished() {
            send();
            due += Duration::from_millis(1);
            thread::sleep(due.saturating_duration_since(Instant::now()));
        }
    });
    flush();

    let mut reader = ClusterClient::new(bootstrap);
    for (partition, acks) in writers {
        let stored = reader.read(TOPIC, *partition, sent.len());
        let difference = stored.iter().zip(&sent).find(|(stored, sent)| stored != sent);
        assert_eq!((difference, stored.len()), (None, sent.len()), "acks={acks}");
    }
}

#[test]
#[ignore = "full tier"]
fn reassignments_keep_every_record_once_and_in_order() {
    let cluster = Cluster::start(3);
    let bootstrap = cluster.bootstrap();
    let mut admin = ClusterClient::new(&bootstrap);
    admin.wait_for_brokers(&[1, 2, 3]);
    admin.wait_for_voters(&[1, 2, 3]);
    admin.create_topic_with_min_isr(TOPIC, 2, 2, 1);
    admin.wait_in_sync(TOPIC, 2);

    // Retries keep their order only if the old leader responds within the back-off, which a busy machine needs to be long.
    assert_stored_once_during(&bootstrap, &[(0, "all"), (1, "1")], ("retry.backoff.ms", "1000"), || {
        let mut admin = ClusterClient::new(&bootstrap);
        for target in [[1, 2], [2, 3], [3, 1], [1, 2], [2, 3]] {
            let targets = [0, 1].map(|index| ((TOPIC.to_owned(), index), Some(target.to_vec())));
            admin.0.call(corelog_client::cluster_admin::reassign(targets.into())).unwrap();
            admin.wait_for_partitions(TOPIC, |it| it.replicas == target);

            // The producers end their back-off, so that the next move finds requests in flight.
            thread::sleep(Duration::from_millis(1_500));
        }
    });
}

#[test]
#[ignore = "full tier"]
fn moves_between_shards_keep_every_record_once_and_in_order() {
    let broker = Cluster::small().cores(2).set("corelog.shard.balance.interval.ms", "200").start();
    ClusterClient::new(&broker.bootstrap()).create_topic(TOPIC, 12, 1);

    // These begin on the same shard.
    let writers = [(0, "all"), (2, "1"), (4, "0"), (6, "all"), (8, "1"), (10, "0")];

    // Larger batches would lower the request rate on a busy machine, and a nearly idle shard keeps its replicas.
    assert_stored_once_during(&broker.bootstrap(), &writers, ("batch.num.messages", "1"), || {
        wait_until("replicas move", || broker.stderr().contains("to shards with less load"));
        thread::sleep(Duration::from_secs(1));
    });
}
