//! The clients of the workloads that have one topic and no groups.

use std::collections::BTreeMap;
use std::time::Duration;

use corelog_client::offsets::Offsets;

use super::Bench;
use super::options::{BUFFER_BYTES, FetchOptions, RecordOptions, SendOptions};
use super::topic::Topic;
use crate::Result;
use crate::load::spec::{ConsumerSpec, LoadSpec, ProducerSpec, Ranges, Reading, TopicSpec};

/// Describes a load on `topic` that has no clients yet.
pub(super) fn new_load(bench: &Bench<'_>, topic: &Topic, records: &RecordOptions) -> Result<LoadSpec> {
    let mut client = bench.load_client_config();
    client.consumer = FetchOptions::default().consumer_config();
    client.producer.compression = records.compression;
    client.producer.batch_bytes = records.batch_bytes as usize;
    // A full batch has a request to itself.
    client.producer.request_bytes_max = client.producer.batch_bytes;

    Ok(LoadSpec {
        client,
        topics: vec![TopicSpec { name: topic.name.clone(), partitions: topic.leaders.len() }],
        records: records.spec()?,
        producers: Vec::new(),
        consumers: Vec::new(),
        awaits_consumers: false,
    })
}

/// Adds the producers. `records` limits the total that they send.
pub(super) fn add_producers(load: &mut LoadSpec, options: &SendOptions, records: Option<u64>) -> Result<()> {
    options.apply(&mut load.client.producer)?;

    // A closed loop queues only as much as it can send, so that its latency is the broker's.
    let total = u64::from(options.clients);
    let mut outstanding_max = u64::from(options.in_flight) * load.records.records_in(load.client.producer.batch_bytes);
    match options.rate {
        Some(_) => outstanding_max = outstanding_max.max(load.records.records_in(BUFFER_BYTES) / total),
        None => load.client.producer.linger = Duration::ZERO,
    }

    for number in 0..total {
        let records_max = records.map_or(u64::MAX, |records| records / total + u64::from(number < records % total));
        load.producers.push(ProducerSpec {
            topic: 0,
            number,
            total,
            outstanding_max,
            records_max,
            probes_partitions: false,
        });
    }
    Ok(())
}

/// Adds consumers that divide `partitions` among them. If they outnumber these, several read the same one, unless they verify.
pub(super) fn add_consumers<T: Clone>(
    load: &mut LoadSpec,
    count: u32,
    partitions: &BTreeMap<i32, T>,
    reading: fn(BTreeMap<i32, T>) -> Reading,
) {
    let is_verifying = load.records.is_verifiable;
    let count = if is_verifying { partitions.len().min(count as usize) } else { count as usize };

    let mut assignments = vec![BTreeMap::new(); count];
    for (index, (partition, value)) in partitions.iter().cycle().take(count.max(partitions.len())).enumerate() {
        assignments[index % count].insert(*partition, value.clone());
    }
    for assignment in assignments {
        load.consumers.push(ConsumerSpec { topic: 0, reading: reading(assignment), is_measured: true, is_verifying });
    }
}

pub(super) fn ranges(begin: &Offsets, end: &Offsets) -> Ranges {
    end.iter().map(|(partition, end)| (*partition, begin[partition]..*end)).collect()
}
