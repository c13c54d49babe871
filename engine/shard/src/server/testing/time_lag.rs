//! Requests for the time lag in the topic "t".

use corelog_base::types::ConnectionId;
use corelog_wire::api::list_offsets::{
    LATEST_TIMESTAMP, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use corelog_wire::api_key::ApiKey;

use super::{TestBroker, decode};

pub(crate) fn send(host: &mut TestBroker, id: ConnectionId, partition_index: i32, lag_from: i64) {
    let partitions =
        [ListOffsetsPartition { partition_index, timestamp: LATEST_TIMESTAMP, lag_from, ..Default::default() }];
    let topics = [ListOffsetsTopic { name: "t", partitions: (&partitions).into() }];
    host.send(id, 9, &ListOffsetsRequest { replica_id: -1, topics: (&topics).into(), ..Default::default() });
}

/// Returns the lag in a response in milliseconds, or -1.
pub(crate) fn decode_ms(reply: &[u8]) -> i64 {
    let response: ListOffsetsResponse<'_> = decode(ApiKey::ListOffsets, 9, reply);
    response.topics.first().unwrap().partitions.first().unwrap().lag_ms
}

/// Returns the lag of a consumer at `offset` of partition 0 in milliseconds, or -1.
pub(crate) fn measure_ms(host: &mut TestBroker, offset: i64) -> i64 {
    let id = host.open(77);
    send(host, id, 0, offset);
    host.commit();
    let lag_ms = decode_ms(&host.reply(id));
    host.disconnect(id);
    lag_ms
}
