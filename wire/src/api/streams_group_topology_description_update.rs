//! StreamsGroupTopologyDescriptionUpdate: stores the processors of a streams group's topology (KIP-1331).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(StreamsGroupTopologyDescriptionUpdate:
    StreamsGroupTopologyDescriptionUpdateRequest<'a> => StreamsGroupTopologyDescriptionUpdateResponse<'r>);

message! {
    versions 0, flexible 0+;

    /// The StreamsGroupTopologyDescriptionUpdate request body.
    pub struct StreamsGroupTopologyDescriptionUpdateRequest<'a> {
        /// The group.
        group_id: &'a str [0+],
        /// The member id.
        member_id: &'a str [0+],
        /// The epoch of the described topology.
        topology_epoch: i32 [0+],
        /// The description.
        topology_description: TopologyDescription<'a> [0+],
    }

    /// The processors of a topology.
    pub struct TopologyDescription<'a> {
        /// The subtopologies.
        subtopologies: Array<'a, TopologyDescriptionSubtopology<'a>> [0+],
        /// The global stores.
        global_stores: Array<'a, TopologyDescriptionGlobalStore<'a>> [0+],
    }

    /// The processors of a subtopology.
    pub struct TopologyDescriptionSubtopology<'a> {
        /// The subtopology.
        subtopology_id: &'a str [0+],
        /// Its sources, processors and sinks.
        nodes: Array<'a, TopologyDescriptionNode<'a>> [0+],
    }

    /// A source, processor or sink.
    pub struct TopologyDescriptionNode<'a> {
        /// The name.
        name: &'a str [0+],
        /// Distinguishes sources, processors and sinks.
        node_type: i8 [0+],
        /// The topics of a source.
        source_topics: Array<'a, &'a str> [0+],
        /// The topic of a sink, or null.
        sink_topic: Option<&'a str> [0+, nullable 0+],
        /// The state stores of a processor.
        stores: Array<'a, &'a str> [0+],
        /// The nodes that receive its output.
        successors: Array<'a, &'a str> [0+],
    }

    /// A store that every instance has in full.
    pub struct TopologyDescriptionGlobalStore<'a> {
        /// The node that reads the topic.
        source: TopologyDescriptionNode<'a> [0+],
        /// The node that updates the store.
        processor: TopologyDescriptionNode<'a> [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// The StreamsGroupTopologyDescriptionUpdate response body.
    pub struct StreamsGroupTopologyDescriptionUpdateResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
    }
}
