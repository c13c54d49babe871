//! Splits a Produce request by owning shard.
//!
//! A keyed producer sends a batch for every partition in each request. If every owner decoded the whole frame, the cost
//! of a batch would grow with the number of shards.

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_base::types::ShardId;
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use corelog_wire::ids::TopicId;
use smallvec::SmallVec;

use super::PartitionResult;

/// The batches of a non-transactional request that one shard owns, in request order.
#[derive(Debug)]
pub(crate) struct ProducePart {
    acks: i16,
    timeout_ms: i32,
    topics: SmallVec<PartTopic, 1>,
    batches: SmallVec<PartBatch, 2>,
}

#[derive(Debug)]
struct PartTopic {
    /// The topic's position in the whole request.
    position: usize,
    name: String,
    id: TopicId,
    /// Indexes into the batches of the part.
    batches: Range<usize>,
}

#[derive(Debug)]
struct PartBatch {
    partition: i32,
    /// A slice of the request's frame.
    records: Option<Bytes>,
}

/// The origin's state of a split request.
#[derive(Debug)]
pub(super) struct SplitRequest {
    /// Sorted by shard.
    owners: Vec<Owner>,
}

#[derive(Debug)]
struct Owner {
    shard: ShardId,
    /// `None` once it has been sent.
    part: Option<ProducePart>,
    /// The index in the whole request of each batch of the part.
    entries: SmallVec<usize, 2>,
}

impl SplitRequest {
    /// Makes a part for each of the sorted `shards`. `results` has the origin's result for every batch of the request.
    pub(super) fn new(
        frame: &Bytes,
        request: &ProduceRequest<'_>,
        results: &[PartitionResult],
        shards: &[ShardId],
    ) -> Self {
        let owners = shards.iter().map(|shard| Owner { shard: *shard, part: None, entries: SmallVec::new() });
        let mut split = Self { owners: owners.collect() };

        let mut results = results.iter().enumerate();
        for (position, topic) in request.topic_data.iter().enumerate() {
            for partition in topic.partition_data {
                let (entry, result) = results.next().expect("every batch has a result");
                let Some(shard) = result.remote_shard else { continue };

                let records = partition.records.map(|records| frame.slice_ref(records));
                let batch = PartBatch { partition: partition.index, records };
                let index = split.index_of(shard);
                let owner = &mut split.owners[index];
                owner.entries.push(entry);
                owner.part.get_or_insert_with(|| ProducePart::new(request)).push(position, &topic, batch);
            }
        }
        split
    }

    pub(super) fn take_part(&mut self, shard: ShardId) -> ProducePart {
        let index = self.index_of(shard);
        self.owners[index].part.take().expect("every owner gets one sub-request")
    }

    /// Converts the index of a batch in the part of `shard` to its index in the whole request.
    pub(super) fn request_entry(&self, shard: ShardId, part_entry: usize) -> usize {
        self.owners[self.index_of(shard)].entries[part_entry]
    }

    fn index_of(&self, shard: ShardId) -> usize {
        self.owners.binary_search_by_key(&shard, |owner| owner.shard).expect("the shard owns a batch")
    }
}

impl ProducePart {
    fn new(request: &ProduceRequest<'_>) -> Self {
        assert!(request.transactional_id.is_none(), "a transaction is authorized for the whole request");
        Self { acks: request.acks, timeout_ms: request.timeout_ms, topics: SmallVec::new(), batches: SmallVec::new() }
    }

    fn push(&mut self, position: usize, topic: &TopicProduceData<'_>, batch: PartBatch) {
        let first = self.batches.len();
        self.batches.push(batch);

        if let Some(last) = self.topics.last_mut()
            && last.position == position
        {
            last.batches.end += 1;
        } else {
            let batches = first..first + 1;
            self.topics.push(PartTopic { position, name: topic.name.into(), id: topic.topic_id, batches });
        }
    }

    /// Calls `handle` with a request that has only the batches of this part.
    pub(super) fn with_request<T>(&self, handle: impl FnOnce(&ProduceRequest<'_>) -> T) -> T {
        let mut batches = SmallVec::<_, 8>::with_capacity(self.batches.len());
        for batch in &self.batches {
            batches.push(PartitionProduceData { index: batch.partition, records: batch.records.as_deref() });
        }

        let mut topics = SmallVec::<_, 1>::with_capacity(self.topics.len());
        for topic in &self.topics {
            let partition_data = batches[topic.batches.clone()].into();
            topics.push(TopicProduceData { name: &topic.name, topic_id: topic.id, partition_data });
        }

        let topic_data = topics[..].into();
        handle(&ProduceRequest { transactional_id: None, acks: self.acks, timeout_ms: self.timeout_ms, topic_data })
    }
}
