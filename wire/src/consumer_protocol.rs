//! The consumer protocol embedded in JoinGroup metadata and SyncGroup assignments.
//!
//! Each message starts with a 2-byte version. New versions only append fields, so an unknown version is decoded as the
//! latest known one and trailing bytes are ignored.

pub mod assignment;
pub mod subscription;

/// The protocol type of groups of consumers.
pub const PROTOCOL_TYPE: &str = "consumer";

#[cfg(test)]
mod tests {
    use super::assignment::ConsumerProtocolAssignment;
    use super::subscription::{ConsumerProtocolSubscription, TopicPartition, subscribed_topics};
    use crate::decoder::DecodeErrorKind;

    const OWNED: [TopicPartition<'static>; 1] = [TopicPartition { topic: "b", partitions: crate::array::Array::EMPTY }];

    fn subscription() -> ConsumerProtocolSubscription<'static> {
        ConsumerProtocolSubscription {
            topics: (&["a", "b"]).into(),
            user_data: Some(b"u"),
            owned_partitions: (&OWNED).into(),
            generation_id: 4,
            rack_id: Some("r"),
        }
    }

    #[test]
    fn subscription_round_trip() {
        let bytes = subscription().to_bytes(3).expect("the subscription is valid");
        assert_eq!(ConsumerProtocolSubscription::from_bytes(&bytes), Ok(subscription()));
    }

    #[test]
    fn decodes_future_versions() {
        let mut bytes = subscription().to_bytes(3).expect("the subscription is valid");
        bytes[1] = 9;
        bytes.extend([1, 2, 3]);
        assert_eq!(ConsumerProtocolSubscription::from_bytes(&bytes), Ok(subscription()));

        let mut bytes = ConsumerProtocolAssignment::default().to_bytes(3).expect("the assignment is valid");
        bytes[1] = 9;
        bytes.extend([1, 2, 3]);
        assert_eq!(ConsumerProtocolAssignment::from_bytes(&bytes), Ok(ConsumerProtocolAssignment::default()));
    }

    #[test]
    fn rejects_negative_version() {
        let bytes = [0xff, 0xff, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff];
        let rejected = DecodeErrorKind::UnsupportedVersion(-1);
        assert_eq!(ConsumerProtocolSubscription::from_bytes(&bytes).map_err(|error| error.kind), Err(rejected));
        assert_eq!(ConsumerProtocolAssignment::from_bytes(&bytes).map_err(|error| error.kind), Err(rejected));
        assert_eq!(subscribed_topics(&bytes).map(|topics| topics.len()).map_err(|error| error.kind), Err(rejected));
    }

    #[test]
    fn subscribed_topics_ignores_later_fields() {
        // Version 1 without its owned partitions, as some clients send it.
        let bytes = [0, 1, 0, 0, 0, 1, 0, 1, b'a', 0xff, 0xff, 0xff, 0xff];
        assert!(ConsumerProtocolSubscription::from_bytes(&bytes).is_err());
        let topics: alloc::vec::Vec<_> =
            subscribed_topics(&bytes).expect("the version 0 fields are valid").iter().collect();
        assert_eq!(topics, ["a"]);
    }
}
