//! A consumer's lag as a time, through Corelog's extension of ListOffsets. It needs only Describe on the topics.

use std::collections::BTreeMap;

use corelog_wire::api::list_offsets::{
    LATEST_TIMESTAMP, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::frame::encode_request;

use crate::call::{Call, Target};
use crate::connection::Response;

/// Milliseconds by topic and partition.
pub type TimeLags = BTreeMap<String, BTreeMap<i32, i64>>;

/// The positions of one consumer, by leader and topic.
#[derive(Debug, Default)]
pub struct Positions(BTreeMap<i32, BTreeMap<String, Vec<ListOffsetsPartition>>>);

impl Positions {
    /// Adds the next offset to consume in a partition. Each partition may be added once.
    pub fn add(&mut self, leader: i32, topic: &str, partition_index: i32, offset: i64) {
        let entry = ListOffsetsPartition {
            partition_index,
            timestamp: LATEST_TIMESTAMP,
            lag_from: offset,
            ..Default::default()
        };
        self.0.entry(leader).or_default().entry(topic.to_owned()).or_default().push(entry);
    }

    /// Builds a request to each leader.
    pub fn into_calls(self) -> impl Iterator<Item = Call> {
        self.0.into_iter().map(|(leader, topics)| {
            let call = Call::new(ApiKey::ListOffsets, move |header| {
                let topics = topics.iter().map(|(name, entries)| ListOffsetsTopic { name, partitions: entries.into() });
                let topics: Vec<_> = topics.collect();
                encode_request(
                    header,
                    &ListOffsetsRequest { replica_id: -1, topics: (&topics).into(), ..Default::default() },
                )
            });
            call.to(Target::Broker(leader))
        })
    }
}

/// Adds the lags that a response has to `lags`. Kafka and releases before 0.5.0 return none.
pub fn decode_into(response: &Response, lags: &mut TimeLags) -> Result<(), DecodeError> {
    for topic in response.decode::<ListOffsetsResponse<'_>>()?.topics {
        let known = topic.partitions.iter().filter(|it| it.lag_ms >= 0).map(|it| (it.partition_index, it.lag_ms));
        lags.entry(topic.name.to_owned()).or_default().extend(known);
    }
    Ok(())
}
