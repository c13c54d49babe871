//! Tests of the key tables and of validation across keys.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_wire::record_batch::TimestampType;

use super::*;
use crate::types::Durability;

fn overrides(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
}

/// Applies and validates `pairs`. Returns the first error as text.
fn configured(pairs: &[(&str, &str)]) -> Result<BrokerConfig, ConfigError> {
    let mut config = BrokerConfig::default();
    for (key, value) in pairs {
        config.set(key, value)?;
    }
    config.validate()?;
    Ok(config)
}

fn rejection(pairs: &[(&str, &str)]) -> String {
    configured(pairs).err().unwrap_or_else(|| panic!("{pairs:?} was accepted")).to_string()
}

#[test]
fn names_are_unique_and_defaults_valid() {
    let broker: BTreeSet<&str> = broker::rows().map(|row| row.name).collect();
    assert_eq!(broker.len(), broker::rows().count());
    let topic: BTreeSet<&str> = TOPIC_KEYS.iter().map(|row| row.name).collect();
    assert_eq!(topic.len(), TOPIC_KEYS.len());
    for row in broker::rows() {
        assert!(row.default.is_none_or(|text| row.parse(text).is_ok()), "{}", row.name);
        assert!(row.doc.ends_with('.') && row.doc.len() > 10, "{}", row.name);
    }
    for row in TOPIC_KEYS {
        assert!(row.parse(row.default.unwrap_or("")).is_ok(), "{}", row.name);
        assert!(row.doc.ends_with('.') && row.doc.len() > 10, "{}", row.name);
    }
}

#[test]
fn segment_reads_default_to_splice() {
    let reads = |value: &str| configured(&[("corelog.segment.reads", value)]).unwrap().segment_reads;
    assert_eq!(configured(&[]).unwrap().segment_reads, SegmentReads::Splice);
    assert_eq!((reads("direct"), reads(" splice ")), (SegmentReads::Direct, SegmentReads::Splice));
    let rejected = rejection(&[("corelog.segment.reads", "mmap")]);
    assert_eq!(rejected, "corelog.segment.reads: string must be one of: direct, splice; got \"mmap\"");
}

#[test]
fn synonym_defaults_agree() {
    let mut found = BTreeSet::new();
    for topic in TOPIC_KEYS {
        for synonym in topic.synonyms {
            let Some(row) = BROKER_KEYS.iter().find(|row| row.name == synonym.name) else { continue };
            found.insert(row.name);
            if let Some(default) = row.default {
                let value = row.parse(default).unwrap();
                let value = match value {
                    Value::Number(number) => Value::Number(number * synonym.factor),
                    other => other,
                };
                assert_eq!(value, topic.parse(topic.default.unwrap()).unwrap(), "{}", row.name);
            }
        }
    }
    for row in BROKER_KEYS.iter().filter(|row| matches!(row.effect, Effect::TopicDefault)) {
        assert!(found.contains(row.name), "{} is not a synonym of any topic key", row.name);
    }
}

#[test]
fn defaults_match_kafka() {
    let config = configured(&[]).unwrap();
    assert_eq!(config.node_id, 1);
    assert_eq!(config.listeners.iter().next().unwrap().endpoint.to_string(), "127.0.0.1:9092");
    assert_eq!(config.listeners.advertised("PLAINTEXT"), None);
    assert_eq!(config.log_dirs.data_dir, "./corelog-data");
    assert_eq!((config.topics.num_partitions, config.topics.replication_factor), (1, 1));
    assert!(config.topics.auto_create && config.topics.allows_deletion);
    assert_eq!(config.network.request_bytes_max, 100 << 20);
    assert_eq!(config.network.idle_ms_max, Some(600_000));
    assert_eq!(config.fetch.bytes_max, 57_671_680);
    assert_eq!(config.fetch.sessions_max, 1000);
    assert_eq!(config.retention_check_interval_ms, 300_000);
    assert_eq!(config.producers.expiration_ms, 86_400_000);
    assert_eq!(config.journal.file_bytes, 64 << 20);
    assert_eq!(config.journal.files_max, 4);
    let topic = &config.topic_defaults;
    assert_eq!(topic.cleanup_policy, CleanupPolicy { delete: true, compact: false });
    assert_eq!(topic.retention_ms, 604_800_000);
    assert_eq!(topic.retention_bytes, -1);
    assert_eq!((topic.segment_bytes, topic.segment_ms), (1 << 30, 604_800_000));
    assert_eq!((topic.segment_index_bytes, topic.index_interval_bytes), (10_485_760, 4096));
    assert_eq!(topic.max_message_bytes, 1_048_588);
    assert_eq!(topic.timestamp_type(), TimestampType::CreateTime);
    assert_eq!(*topic, TopicConfig::default());
    assert_eq!((topic.timestamp_before_max_ms, topic.timestamp_after_max_ms), (i64::MAX, 3_600_000));
    assert_eq!(topic.min_insync_replicas, 1);
    assert_eq!(topic.durability, Durability::Fsync);
}

#[test]
fn zero_retention_is_rejected() {
    for key in ["log.retention.ms", "log.retention.minutes", "log.retention.hours"] {
        let error = rejection(&[(key, "0")]);
        assert!(error.contains("log.retention.ms"), "{error}");
    }
}

#[test]
fn jitter_shortens_roll_time() {
    let mut topic = TopicConfig::default();
    assert_eq!((topic.roll_ms(5), topic.roll_ms(u64::MAX)), (topic.segment_ms, topic.segment_ms));
    topic.segment_ms = 1_000;
    topic.segment_jitter_ms = 300;
    assert_eq!([0, 299, 300, 301].map(|draw| topic.roll_ms(draw)), [1_000, 701, 1_000, 999]);
    topic.segment_jitter_ms = i64::MAX;
    assert_eq!(topic.roll_ms(999), 1);
}

#[test]
fn retention_precedence_is_order_independent() {
    let keys = [("log.retention.hours", "1"), ("log.retention.minutes", "2"), ("log.retention.ms", "3")];
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let pairs: Vec<_> = order.iter().map(|index| keys[*index]).collect();
        assert_eq!(configured(&pairs).unwrap().topic_defaults.retention_ms, 3, "{order:?}");
    }
    let minutes = configured(&[("log.retention.minutes", "2"), ("log.retention.hours", "1")]).unwrap();
    assert_eq!(minutes.topic_defaults.retention_ms, 120_000);
    let never = configured(&[("log.retention.hours", "-1")]).unwrap();
    assert_eq!(never.topic_defaults.retention_ms, -1);
}

#[test]
fn topics_inherit_broker_defaults() {
    let broker = configured(&[("log.retention.bytes", "1000"), ("corelog.durability", "write")]).unwrap();
    let topic = broker
        .topic_defaults
        .with_overrides(&overrides(&[("retention.ms", "-1"), ("cleanup.policy", "compact,delete")]))
        .unwrap();
    assert_eq!(topic.retention_bytes, 1000);
    assert_eq!(topic.durability, Durability::Write);
    assert_eq!(topic.retention_ms, -1);
    assert_eq!(topic.cleanup_policy, CleanupPolicy { delete: true, compact: true });
}

#[test]
fn client_messages_use_kafka_terms() {
    let message = |key, value| {
        let configs = overrides(&[(key, value)]);
        TopicConfig::default().with_overrides(&configs).unwrap_err().client_message(&configs)
    };
    assert_eq!(message("colour", "red"), "Unknown topic config name: colour");
    assert!(
        message("retention.ms", "-2")
            .starts_with("Invalid value -2 for configuration retention.ms: Value must be at least -1")
    );
    assert!(
        message("retention.ms", "x")
            .starts_with("Invalid value x for configuration retention.ms: Not a number of type LONG")
    );
    let configs = overrides(&[("corelog.peer.secret", "secret")]);
    let errors = BrokerConfig::default().set_dynamic(&BTreeMap::new(), &configs);
    assert_eq!(errors[0].client_message(&configs), "Cannot update these configs dynamically: [corelog.peer.secret]");
}

#[test]
fn invalid_topic_configs_are_rejected() {
    let defaults = configured(&[]).unwrap().topic_defaults;
    let rejected =
        |key: &str, value: &str| defaults.with_overrides(&overrides(&[(key, value)])).unwrap_err().to_string();
    assert_eq!(rejected("retension.ms", "1"), "retension.ms: unknown topic config name; did you mean retention.ms?");
    assert_eq!(rejected("num.partitions", "1"), "num.partitions: unknown topic config name; this is a broker config");
    assert_eq!(rejected("segment.bytes", "14"), "segment.bytes: value must be at least 1048576, got 14");
    assert_eq!(rejected("retention.ms", "soon"), "retention.ms: not a number of type LONG: \"soon\"");
    assert_eq!(
        rejected("corelog.durability", "none"),
        "corelog.durability: string must be one of: fsync, write, memory; got \"none\""
    );
    assert!(rejected("remote.storage.enable", "true").contains("Tiered Storage functionality is disabled"));
    assert!(rejected("max.message.bytes", "2147483648").contains("must be no more than 2147483647"));
}

#[test]
fn invalid_stored_overrides_are_skipped() {
    let stored = overrides(&[("segment.bytes", "65536"), ("retention.ms", "5"), ("no.such.key", "1")]);
    let large = configured(&[]).unwrap().topic_defaults;
    let (config, ignored) = large.with_stored(&stored);
    assert_eq!((config.segment_bytes, config.retention_ms), (large.segment_bytes, 5));
    let keys: Vec<_> = ignored.iter().map(|error| error.key.as_str()).collect();
    assert_eq!(keys, ["no.such.key", "segment.bytes"]);
    let small = configured(&[("corelog.segment.bytes.min", "4096")]).unwrap().topic_defaults;
    let (config, ignored) = small.with_stored(&overrides(&[("segment.bytes", "65536")]));
    assert_eq!((config.segment_bytes, ignored.len()), (65_536, 0));
}

#[test]
fn stored_overrides_are_validated_together() {
    let broker = configured(&[("log.cleaner.min.compaction.lag.ms", "10000")]).unwrap().topic_defaults;
    let stored = overrides(&[("max.compaction.lag.ms", "5000"), ("min.compaction.lag.ms", "1000")]);
    let (config, ignored) = broker.with_stored(&stored);
    assert_eq!((config.max_compaction_lag_ms, config.min_compaction_lag_ms, ignored.len()), (5_000, 1_000, 0));
}

#[test]
fn min_compaction_lag_survives_default_change() {
    let broker = configured(&[("log.cleaner.max.compaction.lag.ms", "3600000")]).unwrap().topic_defaults;
    let stored = overrides(&[("min.compaction.lag.ms", "86400000")]);
    broker.with_overrides(&stored).expect_err("conflicts with the broker default");
    let (config, ignored) = broker.with_stored(&stored);
    assert_eq!((config.max_compaction_lag_ms, config.min_compaction_lag_ms, ignored.len()), (3_600_000, 86_400_000, 0));
}

#[test]
fn small_segments_need_lowered_minimum() {
    let message = "log.segment.bytes: value must be at least 1048576, got 65536";
    assert_eq!(rejection(&[("log.segment.bytes", "65536")]), message);
    let pairs = [("log.segment.bytes", "65536"), ("corelog.segment.bytes.min", "4096")];
    assert_eq!(configured(&pairs).unwrap().topic_defaults.segment_bytes, 65_536);
    let topic = configured(&pairs).unwrap().topic_defaults.with_overrides(&overrides(&[("segment.bytes", "4096")]));
    assert_eq!(topic.unwrap().segment_bytes, 4096);
}

#[test]
fn message_size_is_bounded_only_by_memory() {
    let broker = |memory: u64, bytes| {
        let memory = (memory << 20).to_string();
        let journal = ("corelog.journal.file.bytes", "1048576");
        configured(&[("corelog.memory.bytes", &memory), ("message.max.bytes", bytes), journal]).unwrap().for_shard(2)
    };
    for (bytes, enforced) in [("50000000", 50_000_000), ("134217728", 128 << 20), ("2147483647", 128 << 20)] {
        let config = broker(512, bytes);
        assert_eq!(
            (config.topic_defaults.message_bytes_max(), config.network.request_bytes_max),
            (enforced, 100 << 20)
        );
        assert_eq!(config.check_message_bytes(), Ok(()), "no request can hold a larger batch");
    }
    let warning = "message.max.bytes: the broker limit is 33554432 bytes; 50000000 bytes need --memory 191MiB";
    assert_eq!(broker(128, "50000000").check_message_bytes().unwrap_err().to_string(), warning);
    assert_eq!(broker(191, "50000000").check_message_bytes(), Ok(()));
}

#[test]
fn cordoned_log_dirs_get_no_partitions() {
    let usable = |cordoned| {
        configured(&[("log.dirs", "/a,/b,/a/,/c"), ("log.dir", "/d"), ("cordoned.log.dirs", cordoned)])
            .unwrap()
            .log_dirs
            .usable()
    };
    assert_eq!(["", "/b/", "*"].map(usable), [&[0, 1, 2][..], &[0, 2], &[0, 1, 2]]);
    assert!(rejection(&[("log.dirs", "")]).contains("must not be empty"));
}

#[test]
fn journal_file_count_defaults_from_memory() {
    let files = |pairs: &[(&str, &str)]| configured(pairs).unwrap().journal.files_max;
    assert_eq!(files(&[("corelog.memory.bytes", "8589934592")]), 16);
    assert_eq!(files(&[("corelog.memory.bytes", "67108864")]), 3);
    assert_eq!(files(&[("corelog.journal.file.bytes", "32768"), ("message.max.bytes", "4096")]), 8192);
    assert_eq!(files(&[("corelog.journal.files.max", "5"), ("corelog.memory.bytes", "8589934592")]), 5);
    assert!(rejection(&[("corelog.memory.bytes", "67108863")]).contains("must be at least 67108864"));
    let uneven = [("corelog.journal.file.bytes", "5000001")];
    assert_eq!(rejection(&uneven), "corelog.journal.file.bytes: 5000001 is not a multiple of 4096");
}

#[test]
fn data_directory_fixes_journal_file_size() {
    let mut config = configured(&[("message.max.bytes", "200000")]).unwrap();
    config.use_journal_files(1 << 20, 1 << 19).unwrap();
    assert_eq!((config.journal.file_bytes, config.journal.metadata_file_bytes), (1 << 20, 1 << 19));
    assert_eq!(config.journal.files_max, 256);
    for (file_bytes, metadata_file_bytes) in [(0, 1 << 19), (1 << 20, 0), (1 << 20, u64::MAX - 4095)] {
        let error = config.use_journal_files(file_bytes, metadata_file_bytes).unwrap_err();
        assert!(error.to_string().contains("invalid file size"), "{error}");
    }
}

#[test]
fn policy_classes_are_refused() {
    for key in ["alter.config.policy.class.name", "create.topic.policy.class.name"] {
        let mut config = BrokerConfig::default();
        config.set(key, "com.example.Policy").unwrap();
        assert_eq!(config.validate().unwrap_err().key, key);
    }
}

#[test]
fn keys_of_absent_listeners_are_listed_as_unused() {
    let config = configured(&[
        ("inter.broker.listener.name", "PLAINTEXT"),
        ("listener.name.plaintext.connections.max.reauth.ms", "1"),
        ("listener.name.absent.connections.max.reauth.ms", "1"),
    ])
    .unwrap();
    assert_eq!(config.unused().collect::<Vec<_>>(), ["listener.name.absent.connections.max.reauth.ms"]);
}

#[test]
fn write_back_and_backlog_keys() {
    let mut config = BrokerConfig::default();
    assert_eq!((config.write_back, config.journal.backlog_bytes_max), (WriteBackPolicy::Spare, u64::MAX));

    config.set("corelog.write.back", "required").unwrap();
    config.set("corelog.journal.backlog.max.bytes", "0").unwrap();
    assert_eq!((config.write_back, config.journal.backlog_bytes_max), (WriteBackPolicy::Required, 0));

    // A file of 0.3.0 may have this key.
    config.set("corelog.direct.placement", "always").unwrap();
}

#[test]
fn ignored_keys_are_accepted_and_listed() {
    let config = configured(&[
        ("process.roles", "broker,controller"),
        ("num.network.threads", "3"),
        ("listener.name.internal.num.network.threads", "1"),
        ("zookeeper.connect", "localhost:2181"),
        ("num.partitions", "4"),
    ])
    .unwrap();
    let unused: Vec<_> = config.unused().collect();
    let expected = ["listener.name.internal.num.network.threads", "num.network.threads", "zookeeper.connect"];
    assert_eq!(unused, expected);
    assert_eq!(config.values.explicit("num.partitions").as_deref(), Some("4"));
    assert_eq!(config.values.explicit("node.id"), None);
}

#[test]
fn gzip_level_and_throttled_replicas_are_validated() {
    let defaults = TopicConfig::default();
    let set = |key: &str, value: &str| defaults.with_overrides(&overrides(&[(key, value)])).map(|_| ());
    for level in ["-1", "1", "9"] {
        assert!(set("compression.gzip.level", level).is_ok());
    }
    assert!(set("compression.gzip.level", "0").unwrap_err().to_string().contains("0 is not a level"));
    for key in ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"] {
        for good in ["", "*", "0:1", "0:1, 12:3"] {
            assert!(set(key, good).is_ok(), "{good}");
        }
        for bad in ["x", "0", "0:", ":1", "0:1,x", "-1:1", "0:1:2", "0:2147483648"] {
            assert!(set(key, bad).unwrap_err().to_string().contains("neither PARTITION:BROKER nor *"), "{bad}");
        }
    }
    let both =
        [("leader.replication.throttled.replicas", "12:3, 0:1"), ("follower.replication.throttled.replicas", "*")];
    let config = defaults.with_overrides(&overrides(&both)).unwrap();
    let found = [(0, 1), (12, 3), (1, 0), (0, 3)]
        .map(|(partition, broker)| config.leader_throttled.contains(partition, broker));
    assert_eq!(found, [true, true, false, false]);
    assert!(config.follower_throttled.contains(7, 7) && !defaults.follower_throttled.contains(7, 7));
}

#[test]
fn unknown_keys_get_suggestions() {
    assert_eq!(
        rejection(&[("num.partition", "1")]),
        "num.partition: unknown broker config name; did you mean num.partitions?"
    );
    assert_eq!(
        rejection(&[("num.network.thread", "1")]),
        "num.network.thread: unknown broker config name; did you mean num.network.threads?"
    );
    assert_eq!(
        rejection(&[("retention.ms", "1")]),
        "retention.ms: unknown broker config name; the broker default for this topic config is \
         log.retention.ms"
    );
    assert_eq!(rejection(&[("colour", "red")]), "colour: unknown broker config name");
}

#[test]
fn node_id_overrides_broker_id() {
    assert_eq!(configured(&[("broker.id", "7")]).unwrap().node_id, 7);
    assert_eq!(configured(&[("broker.id", "7"), ("node.id", "3")]).unwrap().node_id, 3);
    assert_eq!(configured(&[("node.id", "3"), ("broker.id", "7")]).unwrap().node_id, 3);
    assert!(rejection(&[("node.id", "-1")]).contains("must be at least 0"));
}

#[test]
fn combined_mode_listeners_are_accepted() {
    let config = configured(&[
        ("listeners", "PLAINTEXT://:9092,CONTROLLER://:9093"),
        ("advertised.listeners", "PLAINTEXT://broker.example:9092,CONTROLLER://broker.example:9093"),
        ("controller.listener.names", "CONTROLLER"),
        ("listener.security.protocol.map", "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL"),
    ])
    .unwrap();
    assert_eq!(config.listeners.iter().next().unwrap().endpoint, Endpoint { host: String::new(), port: 9092 });
    assert_eq!(config.listeners.advertised("PLAINTEXT").unwrap().to_string(), "broker.example:9092");
}

#[test]
fn unsupported_listeners_are_rejected() {
    let sasl = [("listeners", "SASL_SSL://:9092"), ("inter.broker.listener.name", "SASL_SSL")];
    assert!(rejection(&sasl).contains("remove GSSAPI, which is the default"));
    let mapped = [("listeners", "OUTSIDE://:9092"), ("listener.security.protocol.map", "OUTSIDE:TLS")];
    assert!(rejection(&mapped).starts_with("listener.security.protocol.map: "));
    assert!(
        rejection(&[("listeners", "OUTSIDE://:9092")])
            .contains("add OUTSIDE:PLAINTEXT to listener.security.protocol.map")
    );
    let controller = [("listeners", "CONTROLLER://:9093"), ("controller.listener.names", "CONTROLLER")];
    assert!(rejection(&controller).contains("names no listener for clients"));
    assert!(rejection(&[("listeners", "localhost:9092")]).contains("is not NAME://HOST:PORT"));
    assert!(rejection(&[("advertised.listeners", "PLAINTEXT://0.0.0.0:9092")]).contains("clients cannot connect"));
    assert!(rejection(&[("authorizer.class.name", "org.example.Authorizer")]).contains("StandardAuthorizer"));
}

#[test]
fn tiny_dedupe_buffer_is_rejected() {
    assert!(rejection(&[("log.cleaner.dedupe.buffer.size", "1048576")]).contains("greater than 1 MiB"));
    configured(&[("log.cleaner.dedupe.buffer.size", "1048577")]).unwrap();

    let mut config = configured(&[("log.cleaner.dedupe.buffer.size", "2097152")]).unwrap();
    let rejected = config.set_dynamic(&overrides(&[("log.cleaner.threads", "2")]), &overrides(&[]));
    assert_eq!(rejected.iter().map(|error| error.key.as_str()).collect::<Vec<_>>(), ["log.cleaner.threads"]);
}

#[test]
fn endpoints_round_trip() {
    for text in ["127.0.0.1:9092", "[::1]:0", "broker.example:65535", ":9092"] {
        assert_eq!(Endpoint::parse(text).unwrap().to_string(), text);
    }
    for text in ["", "9092", "host", "host:", "host:65536", "::1:9092", "[::1:9092", "http://host:1"] {
        assert!(Endpoint::parse(text).unwrap_err().to_string().contains("is not HOST:PORT"), "{text}");
    }
}

#[test]
fn memory_is_split_among_shards() {
    let whole =
        configured(&[("corelog.memory.bytes", "1073741824"), ("corelog.journal.file.bytes", "8388608")]).unwrap();
    let part = whole.clone().for_shard(4);
    assert_eq!(part.memory.tail * 4, whole.memory.tail);
    assert_eq!(part.memory.reads * 4, whole.memory.reads);
    assert_eq!(part.memory.dirty * 4, whole.memory.dirty);
    assert_eq!(part.journal.files_max * 4, whole.journal.files_max);
    assert_eq!(
        (part.memory.frames, part.network.request_bytes_max),
        (whole.memory.frames, whole.network.request_bytes_max)
    );
    let few = configured(&[("corelog.journal.files.max", "7")]).unwrap().for_shard(4);
    assert_eq!(few.journal.files_max, 7, "an explicit count applies per shard");
    let small = configured(&[("corelog.memory.bytes", "67108864")]).unwrap().for_shard(2);
    assert_eq!(small.journal.files_max, 3, "minimum ring size");
}

#[test]
fn every_shard_needs_memory() {
    let config = configured(&[("corelog.memory.bytes", "201326592")]).unwrap();
    assert_eq!(config.check_shards(3), Ok(()));
    assert_eq!([0, 1, 3, 4, 1 << 20].map(|cores| config.shards_for(cores)), [1, 1, 3, 3, 3]);
    let rejected = config.check_shards(4).unwrap_err().to_string();
    assert!(rejected.contains("192 MiB are not enough for 4 shards") && rejected.contains("256 MiB"), "{rejected}");
    assert!(rejected.contains("--memory") && rejected.contains("--cores"), "{rejected}");
}

#[test]
fn resource_keys_take_effect() {
    let mut config = BrokerConfig::default();
    for (key, value) in [
        ("corelog.memory.bytes", "1073741824"),
        ("socket.request.max.bytes", "1000000"),
        ("queued.max.request.bytes", "5000000"),
        ("socket.send.buffer.bytes", "102400"),
        ("socket.receive.buffer.bytes", "1048576"),
        ("socket.listen.backlog.size", "500"),
        ("log.cleaner.threads", "0"),
        ("config.providers", "env"),
        ("config.providers.env.class", "org.apache.kafka.common.config.provider.EnvVarConfigProvider"),
    ] {
        config.set(key, value).unwrap();
    }
    assert_eq!(config.unused().count(), 0);
    assert_eq!(config.network.queued_bytes_max, 5_000_000);
    let expected = SocketOptions { send_buffer_bytes: None, receive_buffer_bytes: Some(1 << 20), backlog: Some(500) };
    assert_eq!(config.network.socket_options, expected);

    assert!(!config.cleaner.is_enabled);
    assert_eq!(config.set_dynamic(&overrides(&[("log.cleaner.threads", "2")]), &overrides(&[])), []);
    assert!(config.cleaner.is_enabled);
}

#[test]
fn invalid_values_are_reported_in_the_words_of_kafka() {
    for (key, value, reason) in [
        ("min.cleanable.dirty.ratio", "1.1", "Value must be no more than 1"),
        ("segment.ms", "0", "Value must be at least 1"),
        ("compression.type", "zip", "String must be one of: uncompressed, zstd, lz4, snappy, gzip, producer"),
    ] {
        let configs = overrides(&[(key, value)]);
        let message = TopicConfig::default().with_overrides(&configs).unwrap_err().client_message(&configs);
        assert_eq!(message, alloc::format!("Invalid value {value} for configuration {key}: {reason}"));
    }
}
