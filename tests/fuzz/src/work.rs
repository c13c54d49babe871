//! The check of the work in one iteration of a shard, and the targets whose short input stands for much work.

use std::sync::LazyLock;

use corelog_base::config::MemoryBudget;
use corelog_base::limits::{LIGHT_MATCH_STEPS_MAX, LIGHT_PATTERN_COST_MAX};
use corelog_base::pattern::Pattern;
use corelog_engine::runtime::clock::thread_cpu_us;
use corelog_tests::sim::disk::FaultDisk;
use corelog_wire::api::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use corelog_wire::compression::Compression;
use corelog_wire::record_batch::{BatchBuilder, HEADER_LEN, NewRecord};

use crate::corruption::Files;
use crate::{disk, node};

/// The CPU time of an iteration: 50 ms, times the slowdown by libFuzzer's instrumentation of short loops. A batch with
/// half a million headers takes 20 ms on a conditional topic in a release build, and about 200 ms when instrumented.
const CPU_US_MAX: u64 = 10 * 50_000;
/// The allocations of an iteration. Unlike the time, they are the same in every build and on every machine.
const ALLOCATIONS_MAX: u64 = 200_000;
const ALLOCATED_BYTES_MAX: u64 = 16 << 20;

/// The memory of the broker that is produced to. It accepts batches that decompress to an eighth of this.
const MEMORY_BYTES: u64 = 64 << 20;
/// The iterations in which compaction recompresses the largest batch, 64 KiB at a time and without an action.
const RECOMPRESSION_POLLS: usize = MEMORY_BYTES as usize / 8 / (64 << 10);

/// The topic configs that make the broker read records.
const CONFIGS: [(&str, &str); 7] = [
    ("compression.type", "producer"),
    ("compression.type", "gzip"),
    ("cleanup.policy", "compact"),
    ("corelog.conditional.produce", "true"),
    ("corelog.key.partitioner", "murmur2"),
    ("corelog.produce.validation", "header"),
    ("corelog.schedule.target", "target"),
];

/// Runs `iteration`, and panics if it does too much work. Only libFuzzer checks the time.
pub(crate) fn check_iteration(iteration: &mut dyn FnMut()) {
    let start_us = thread_cpu_us();
    let used = allocation_counter::measure(iteration);
    let cpu_us = thread_cpu_us() - start_us;

    assert!(used.count_total <= ALLOCATIONS_MAX && used.bytes_total <= ALLOCATED_BYTES_MAX, "too much work: {used:?}");
    if cfg!(feature = "libfuzzer") {
        assert!(cpu_us <= CPU_US_MAX, "an iteration took {cpu_us} us");
    }
}

/// Compiles and matches a regular expression: the input, repeated as often as its first byte says.
pub fn pattern(input: &[u8]) {
    let Some((copies, text)) = input.split_first() else { return };
    let pattern = String::from_utf8_lossy(text).repeat(usize::from(*copies));
    let subject = "a".repeat(LIGHT_MATCH_STEPS_MAX / LIGHT_PATTERN_COST_MAX);

    for compile in [Pattern::for_topics, Pattern::for_text] {
        let mut is_light = false;
        check_iteration(&mut || {
            is_light = Pattern::is_light(&pattern);
            if is_light && let Ok(compiled) = compile(&pattern) {
                compiled.matches(&subject);
            }
        });
        // The work of the worker thread is left to libFuzzer's timeout.
        if !is_light {
            drop(compile(&pattern));
        }
    }
}

/// Produces a batch to a new topic, and has it searched, compacted or scheduled.
///
/// The input selects the config, the codec and the logarithms of the batch's dimensions. Its rest overwrites the payload.
pub fn produce(input: &[u8]) {
    static DISK: LazyLock<FaultDisk> = LazyLock::new(|| disk::with_files(&Files::from_fixture("v5-stopped").files));
    let Some((&[feature, codec, records, headers, value, copies], patch)) = input.split_first_chunk() else { return };
    let mut config = node::config();
    config.memory = MemoryBudget::from_total(MEMORY_BYTES);
    let mut node = node::start_with(DISK.clone(), &config, 1, false).expect("the fixture is valid");
    let connection = node.connect();

    let configs = [CONFIGS[usize::from(feature) % CONFIGS.len()], ("max.compaction.lag.ms", "1000")];
    let configs = configs.map(|(name, value)| CreatableTopicConfig { name, value: Some(value) });
    let target = CreatableTopic { name: "target", num_partitions: 2, replication_factor: 1, ..Default::default() };
    let topics = [target, CreatableTopic { name: "fuzzed", configs: (&configs).into(), ..target }];
    node.send(connection, 7, &CreateTopicsRequest { topics: (&topics).into(), ..Default::default() });
    node::run_until_idle(&mut node);
    assert!(node.shard().metadata().image().topic_by_name("fuzzed").is_some());

    // The values take up to 16 MiB, and the headers up to 8 MiB.
    let records = records % 18;
    let headers = vec![(&[][..], None); (1 << (headers % (23 - records))) - 1];
    let value = vec![0; 1 << (value % (25 - records))];
    let mut builder = BatchBuilder::new().compression(Compression::ALL[usize::from(codec) % 5], None);
    for _ in 0..1 << records {
        builder.append(&NewRecord {
            timestamp: node.now.wall_ms,
            key: Some(b"k"),
            value: Some(&value),
            headers: &headers,
        });
    }
    let mut batch = builder.build();
    for (byte, new) in batch[HEADER_LEN..].iter_mut().zip(patch) {
        *byte = *new;
    }
    let crc = crc32c::crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());

    let partition = |index| PartitionProduceData { index: index % 2, records: Some(&batch) };
    let partitions: Vec<_> = (0..=i32::from(copies % 4)).map(partition).collect();
    let topics = [TopicProduceData { name: "fuzzed", partition_data: (&partitions).into(), ..Default::default() }];
    node.call_wrapper = check_iteration;
    node.idle_polls_max += RECOMPRESSION_POLLS;
    node.send(connection, 12, &ProduceRequest { acks: 1, topic_data: (&topics).into(), ..Default::default() });
    node::run_until_idle(&mut node);
    node::read_all(&mut node);
    for _ in 0..3 {
        node::advance_time(&mut node, 16_000_000);
    }
    node::stop(&mut node);
}

/// Returns the seeds, as (target, name, input).
pub(crate) fn seeds() -> Vec<(&'static str, String, Vec<u8>)> {
    let mut seeds = Vec::new();
    for feature in 0..CONFIGS.len() as u8 {
        seeds.push(("produce", format!("light-{feature}"), vec![feature, feature, 2, 2, 4, 1]));
        seeds.push(("produce", format!("heavy-{feature}"), vec![feature, Compression::Zstd.id(), 1, 2, 21, 0]));
        seeds.push(("produce", format!("too-large-{feature}"), vec![feature, Compression::Zstd.id(), 2, 2, 21, 0]));
    }
    for (number, text) in [r"(?is).", r"(?i)[\Wa-z]\pL", r"(a?){9}|\Q[\E[[:alpha:]]"].iter().enumerate() {
        seeds.push(("pattern", number.to_string(), [&[3], text.as_bytes()].concat()));
    }
    seeds
}
