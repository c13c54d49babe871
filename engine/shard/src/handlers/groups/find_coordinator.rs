//! FindCoordinator handler: returns the leader of a key's partition of the internal topic for its type.
//!
//! The first lookup creates the topic and waits for it, whereas Kafka returns a retriable error.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_base::internal_topics::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_STATE_TOPIC};
use corelog_base::types::METADATA_SHARD;
use corelog_metadata::ids::BrokerId;
use corelog_metadata::{BrokerEndpoint, MetadataImage};
use corelog_partition::transactions::partition_of;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::find_coordinator::{
    Coordinator, FindCoordinatorRequest, FindCoordinatorResponse, GROUP_KEY, SHARE_KEY, TRANSACTION_KEY,
};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use crate::context::Context;
use crate::handlers::proposals::Proposals;
use crate::handlers::write_permit::WritePermit;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

/// The first version with batched keys (KIP-699).
const FIRST_WITH_KEYS: i16 = 4;
/// The first version with share coordinator keys (KIP-932).
const FIRST_WITH_SHARE_KEYS: i16 = 6;

/// Kafka's error message on success, up to version 3.
const NO_ERROR_MESSAGE: &str = "NONE";

/// A decoded request, which may have to wait for the creation of its internal topic.
#[derive(Debug)]
struct CoordinatorQuery {
    to: ReplyTo,
    key_type: i8,
    /// Each key with the result of its authorization.
    keys: Vec<(String, Result<(), ErrorCode>)>,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: FindCoordinatorRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.coordinator_keys.len())?;

    let authorized = |key: &str| {
        let outcome = match request.key_type {
            GROUP_KEY => request_cx.authorize(cx, AclOperation::Describe, Resource::Group(key)),
            TRANSACTION_KEY => request_cx.authorize(cx, AclOperation::Describe, Resource::TransactionalId(key)),
            SHARE_KEY if request_cx.to.version >= FIRST_WITH_SHARE_KEYS => {
                request_cx.authorize(cx, AclOperation::ClusterAction, Resource::Cluster)
            }
            _ => Ok(()),
        };
        (key.to_string(), outcome)
    };
    let keys = if request_cx.to.version >= FIRST_WITH_KEYS {
        request.coordinator_keys.iter().map(authorized).collect()
    } else {
        [authorized(request.key)].into()
    };

    let query = CoordinatorQuery { to: request_cx.to, key_type: request.key_type, keys };

    // Only a valid key that the client may use causes the creation of the internal topic.
    let is_valid = |key| {
        request.key_type != SHARE_KEY || request_cx.to.version >= FIRST_WITH_SHARE_KEYS && share_key(key).is_some()
    };
    let is_needed = query.keys.iter().any(|(key, outcome)| outcome.is_ok() && is_valid(key));
    let topic = match topic_of(query.key_type) {
        Some(topic) if is_needed && cx.metadata.image().topic_by_name(topic).is_none() => topic,
        _ => return Ok(query.respond(cx)),
    };
    if !cx.topology.is_metadata_shard() {
        return Ok(HandlerResult::Forward(METADATA_SHARD));
    }

    let deadline = Some(request_cx.auto_creation_deadline());
    let proposal = match request_cx.attempt.permit {
        WritePermit::Deferred => return Ok(request_cx.queue_for_metadata(deadline)),
        WritePermit::Granted => services.topic_creator.create_internal_topic(cx, topic).ok(),
        WritePermit::TimedOut => None,
    };

    let Some(proposal) = proposal else { return Ok(query.respond(cx)) };

    // If the creation fails or times out, the response says that the coordinator is not available.
    let proposals = Proposals::single(proposal).with_timeout(deadline, "");
    Ok(proposals.respond_when_done(cx, request_cx.body.remaining() * 2, move |cx, _| query.respond(cx)))
}

impl CoordinatorQuery {
    fn respond(&self, cx: &Context<'_>) -> HandlerResult {
        let version = self.to.version;
        let listener = self.to.listener_name(cx.config);
        let find = |entry: usize| match &self.keys[entry] {
            (key, Ok(())) => coordinator(cx.metadata.image(), listener, version, self.key_type, key),
            (key, Err(error)) => {
                Coordinator { key, node_id: -1, port: -1, error_code: *error, host: "", error_message: None }
            }
        };
        if version >= FIRST_WITH_KEYS {
            let coordinators: Vec<_> = (0..self.keys.len()).map(find).collect();
            return self
                .to
                .respond(&FindCoordinatorResponse { coordinators: (&coordinators).into(), ..Default::default() });
        }

        let Coordinator { node_id, host, port, error_code, error_message, .. } = find(0);
        let error_message = if error_code.is_none() { Some(NO_ERROR_MESSAGE) } else { error_message };
        self.to.respond(&FindCoordinatorResponse {
            error_code,
            error_message,
            node_id,
            host,
            port,
            ..FindCoordinatorResponse::default()
        })
    }
}

/// Returns the internal topic whose leaders coordinate keys of this type.
fn topic_of(key_type: i8) -> Option<&'static str> {
    match key_type {
        GROUP_KEY => Some(OFFSETS_TOPIC),
        TRANSACTION_KEY => Some(TRANSACTION_STATE_TOPIC),
        SHARE_KEY => Some(SHARE_STATE_TOPIC),
        _ => None,
    }
}

/// Returns the leader of a key's partition of its internal topic.
fn leader_of(image: &MetadataImage, key_type: i8, key: &str) -> Result<BrokerId, &'static str> {
    let topic = topic_of(key_type).and_then(|name| image.topic_by_name(name));
    let partitions =
        topic.ok_or("The coordinator is not available: its internal topic is not created yet")?.partitions();
    let leader = partitions[partition_of(key, partitions.len() as i32) as usize].leader;
    leader.ok_or("The coordinator is not available: its partition of the internal topic has no leader")
}

/// Builds the response entry for `key`.
fn coordinator<'a>(
    image: &'a MetadataImage,
    listener: &str,
    version: i16,
    key_type: i8,
    key: &'a str,
) -> Coordinator<'a> {
    let failure = |error_code, message| Coordinator {
        key,
        node_id: -1,
        host: "",
        port: -1,
        error_code,
        error_message: Some(message),
    };
    let leader = match key_type {
        GROUP_KEY | TRANSACTION_KEY => leader_of(image, key_type, key),
        SHARE_KEY if version < FIRST_WITH_SHARE_KEYS => {
            return failure(ErrorCode::INVALID_REQUEST, "Share coordinator keys require FindCoordinator version 6");
        }
        SHARE_KEY => match share_key(key) {
            Some(key) => leader_of(image, key_type, &key),
            None => {
                return failure(ErrorCode::INVALID_REQUEST, "Invalid key format: expected groupId:topicId:partition");
            }
        },
        _ => return failure(ErrorCode::INVALID_REQUEST, "Unknown coordinator type"),
    };

    let id = match leader {
        Ok(leader) => leader,
        Err(message) => return failure(ErrorCode::COORDINATOR_NOT_AVAILABLE, message),
    };

    match image.brokers().get(&id).and_then(|broker| broker.endpoint(listener)) {
        Some(BrokerEndpoint { host, port, .. }) => Coordinator {
            key,
            node_id: id.0,
            host,
            port: i32::from(*port),
            error_code: ErrorCode::NONE,
            error_message: Some(""),
        },
        None => failure(
            ErrorCode::COORDINATOR_NOT_AVAILABLE,
            "The coordinator is not available: its broker is not registered on this listener",
        ),
    }
}

/// Returns the canonical form of `groupId:topicId:partition`. As in Kafka, the group may contain colons, trailing
/// colons are ignored and the partition may be any `i32`.
fn share_key(key: &str) -> Option<String> {
    let mut parts = key.trim_end_matches(':').rsplitn(3, ':');
    let partition = parts.next()?.parse::<i32>().ok()?;
    let topic_id = parts.next()?;
    let group = parts.next()?;
    let topic_id: TopicId = topic_id.strip_suffix("==").unwrap_or(topic_id).parse().ok()?;
    if group.trim().is_empty() {
        return None;
    }
    Some(alloc::format!("{group}:{topic_id}:{partition}"))
}

#[cfg(test)]
mod tests {
    use alloc::string::{String, ToString};
    use alloc::vec;

    use corelog_base::types::ConnectionId;
    use corelog_wire::api_key::ApiKey;

    use super::*;
    use crate::server::testing::{NODE_ID, TestBroker, decode};

    /// Checks the returned broker and returns the error code for each key.
    fn find_coordinators(
        host: &mut TestBroker,
        id: ConnectionId,
        version: i16,
        key_type: i8,
        keys: &[&str],
    ) -> Vec<(String, ErrorCode)> {
        let (key, coordinator_keys) = match version {
            0..FIRST_WITH_KEYS => (keys[0], [].as_slice().into()),
            _ => ("", keys.into()),
        };
        let reply = host.round_trip(id, version, &FindCoordinatorRequest { key, key_type, coordinator_keys });
        let response: FindCoordinatorResponse<'_> = decode(ApiKey::FindCoordinator, version, &reply);
        let check = |error: ErrorCode, node: (i32, &str, i32)| {
            let expected = if error.is_none() { (NODE_ID, "broker.example", 9092) } else { (-1, "", -1) };
            assert_eq!(node, expected);
        };
        if version < FIRST_WITH_KEYS {
            check(response.error_code, (response.node_id, response.host, response.port));
            if version > 0 {
                assert_eq!(response.error_message == Some("NONE"), response.error_code.is_none());
            }
            return vec![(keys[0].to_string(), response.error_code)];
        }
        let row = |it: Coordinator<'_>| {
            check(it.error_code, (it.node_id, it.host, it.port));
            assert_eq!(it.error_message == Some(""), it.error_code.is_none());
            (it.key.to_string(), it.error_code)
        };
        response.coordinators.iter().map(row).collect()
    }

    #[test]
    fn every_version_finds_this_broker() {
        let mut host = TestBroker::new();
        let id = host.open(1);
        host.create_topic(OFFSETS_TOPIC, 1, &[]);
        host.create_topic(TRANSACTION_STATE_TOPIC, 1, &[]);
        for version in 0..=6 {
            // Version 0 has no key type.
            let types: &[_] = match version {
                0 => &[(GROUP_KEY, ErrorCode::NONE)],
                _ => &[(GROUP_KEY, ErrorCode::NONE), (TRANSACTION_KEY, ErrorCode::NONE)],
            };
            for (key_type, expected) in types {
                for key in ["a", ""] {
                    let found = find_coordinators(&mut host, id, version, *key_type, &[key]);
                    assert_eq!(found, [(key.to_string(), *expected)], "version {version}, type {key_type}");
                }
            }
        }
        for version in FIRST_WITH_KEYS..=6 {
            assert_eq!(find_coordinators(&mut host, id, version, GROUP_KEY, &[]), []);
            let found = find_coordinators(&mut host, id, version, TRANSACTION_KEY, &["b", "a", "b"]);
            assert_eq!(found, ["b", "a", "b"].map(|key| (key.to_string(), ErrorCode::NONE)));
        }
    }

    #[test]
    fn rejects_unsupported_key_types() {
        let mut host = TestBroker::new();
        let id = host.open(1);
        host.create_topic(SHARE_STATE_TOPIC, 1, &[]);
        let share = "g:AAAAAAAAAAAAAAAAAAAAAQ:0";
        for version in 1..=6 {
            for (key_type, expected) in [
                (SHARE_KEY, if version < 6 { ErrorCode::INVALID_REQUEST } else { ErrorCode::NONE }),
                (3, ErrorCode::INVALID_REQUEST),
                (-1, ErrorCode::INVALID_REQUEST),
                (i8::MIN, ErrorCode::INVALID_REQUEST),
            ] {
                assert_eq!(
                    find_coordinators(&mut host, id, version, key_type, &[share]),
                    [(share.to_string(), expected)]
                );
            }
        }
    }

    #[test]
    fn share_key_validation_matches_kafka() {
        for (key, expected) in [
            ("g:AAAAAAAAAAAAAAAAAAAAAQ:0", true),
            ("g:AAAAAAAAAAAAAAAAAAAAAA:0", true),
            ("g:AAAAAAAAAAAAAAAAAAAAAQ==:0", true),
            ("g:AAAAAAAAAAAAAAAAAAAAAQ:-1", true),
            ("g:AAAAAAAAAAAAAAAAAAAAAQ:+1", true),
            ("g:AAAAAAAAAAAAAAAAAAAAAQ:0:", true),
            ("a:b:AAAAAAAAAAAAAAAAAAAAAQ:0", true),
            (":g:AAAAAAAAAAAAAAAAAAAAAQ:0", true),
            ("", false),
            ("bad", false),
            ("::", false),
            ("g::0", false),
            ("g:AAAAAAAAAAAAAAAAAAAAAQ", false),
            ("g:AAAAAAAAAAAAAAAAAAAAAQ:", false),
            ("g:AAAAAAAAAAAAAAAAAAAAAQ: 1", false),
            ("g:AAAAAAAAAAAAAAAAAAAAAQ:x", false),
            ("g:AAAAAAAAAAAAAAAAAAAAAQ:2147483648", false),
            ("g: AAAAAAAAAAAAAAAAAAAAAQ:0", false),
            ("g:AAAAAAAAAAAAAAAAAAAAAQ=:0", false),
            ("g:AAAAAAAAAAAAAAAAAAAAA:0", false),
            ("g:AAAAAAAAAAAAAAAAAAAA/+:0", false),
            ("g:notauuid:0", false),
            (":AAAAAAAAAAAAAAAAAAAAAQ:0", false),
            (" :AAAAAAAAAAAAAAAAAAAAAQ:0", false),
        ] {
            assert_eq!(share_key(key).is_some(), expected, "{key}");
        }
    }
}
