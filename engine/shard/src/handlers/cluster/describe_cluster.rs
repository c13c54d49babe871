//! DescribeCluster handler.
//!
//! A client listener lists the brokers to anyone, and the fenced ones on request (KIP-1073). The controller listener lists the
//! controllers to clients that may alter the cluster (KIP-919). The load and the connections of the broker, which are
//! Corelog's extensions, need Describe on the cluster.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_control::metadata::Operation;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::describe_cluster::{
    BROKER_ENDPOINTS, CONTROLLER_ENDPOINTS, ConnectionQuery, DescribeClusterBroker, DescribeClusterRequest,
    DescribeClusterResponse,
};
use corelog_wire::api::metadata::AUTHORIZED_OPERATIONS_OMITTED;
use corelog_wire::connections::{ConnectionList, LISTED_MAX, Order, SortKey};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::access::CLUSTER_DENIED;
use crate::handlers::gather::Collector;
use crate::handlers::proposals::Proposals;
use crate::handlers::subrequest::PerShard;
use crate::handlers::topics::metadata::controller_id;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

const NO_CONTROLLER: i32 = -1;

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let identity = &services.identity;
    let request: DescribeClusterRequest<'_> = request_cx.decode()?;
    if request.connections.limit > 0 {
        return Ok(list_connections(cx, request_cx, &request.connections));
    }

    let is_controller = cx.config.controller_listener() == Some(request_cx.to.listener);
    if is_controller && let Err(code) = request_cx.authorize(cx, AclOperation::Alter, Resource::Cluster) {
        return Ok(error_response(&request_cx.to, code, CLUSTER_DENIED));
    }
    if let Err((code, message)) = check_endpoint_type(request.endpoint_type, is_controller, request_cx.to.version) {
        return Ok(error_response(&request_cx.to, code, &message));
    }

    let operations = if request.include_cluster_authorized_operations {
        cx.authorized_operations(request_cx.session(), Resource::Cluster)
    } else {
        AUTHORIZED_OPERATIONS_OMITTED
    };
    if is_controller {
        return Ok(describe_controllers(cx, request_cx.to, identity.cluster_id.clone(), operations));
    }

    let image = cx.metadata.image();
    let listener = request_cx.to.listener_name(cx.config);
    let listed = image.brokers().values().filter(|broker| request.include_fenced_brokers || !broker.is_fenced);
    let brokers: Vec<_> = listed
        .filter_map(|broker| Some((broker, broker.endpoint(listener)?)))
        .map(|(broker, endpoint)| DescribeClusterBroker {
            broker_id: broker.id.0,
            host: &endpoint.host,
            port: i32::from(endpoint.port),
            rack: broker.rack.as_deref(),
            is_fenced: broker.is_fenced,
        })
        .collect();

    let includes_load =
        request.load_window_ms > 0 && request_cx.is_allowed(cx, AclOperation::Describe, Resource::Cluster);
    let (load_samples, shard_loads) = match &services.load {
        Some(source) if includes_load => source.recent(request.load_window_ms),
        Some(_) | None => Default::default(),
    };
    Ok(request_cx.to.respond(&DescribeClusterResponse {
        endpoint_type: BROKER_ENDPOINTS,
        cluster_id: &identity.cluster_id,
        controller_id: controller_id(image, listener),
        brokers: (&brokers).into(),
        cluster_authorized_operations: operations,
        load_samples: (&load_samples).into(),
        shard_loads: (&shard_loads).into(),
        clock_ms: if includes_load { cx.now.wall_ms } else { 0 },
        ..DescribeClusterResponse::default()
    }))
}

/// Gathers the first connections of every shard, and responds with the first of those.
fn list_connections(cx: &Context<'_>, request_cx: &RequestContext<'_>, query: &ConnectionQuery<'_>) -> HandlerResult {
    // Only the origin decides, because it waits for a list from each shard even if the ACLs change meanwhile.
    let to = request_cx.to;
    if !request_cx.is_subrequest
        && let Err(code) = request_cx.authorize(cx, AclOperation::Describe, Resource::Cluster)
    {
        return error_response(&to, code, CLUSTER_DENIED);
    }
    let Some(key) = SortKey::from_name(query.sort_key) else {
        return error_response(&to, ErrorCode::INVALID_REQUEST, "Unknown sort key");
    };

    let order = Order { key, is_descending: query.is_descending };
    let limit = LISTED_MAX.min(query.limit as usize);
    let local = cx.clients.list(cx.now.monotonic, cx.config, cx.metadata.image(), query, order, limit);
    let weight = size_of_val(&*local.connections) + request_cx.body.remaining();
    PerShard::new(cx, request_cx.is_subrequest, local).respond_when_done(cx, weight, move |_, shards| {
        let mut list = ConnectionList::default();
        for shard in shards {
            list.merge(shard, order, limit);
        }

        let topics: Vec<Vec<_>> =
            list.connections.iter().map(|it| it.topics.iter().map(String::as_str).collect()).collect();
        let connections: Vec<_> = list.connections.iter().zip(&topics).map(|(it, topics)| it.to_wire(topics)).collect();
        to.respond(&DescribeClusterResponse {
            connection_count: list.count.try_into().unwrap_or(i32::MAX),
            connections: (&connections).into(),
            ..DescribeClusterResponse::default()
        })
    })
}

/// Asks the quorum for its leader, and responds. Clients of the controller listener are served by the metadata shard.
fn describe_controllers(cx: &mut Context<'_>, to: ReplyTo, cluster_id: String, operations: i32) -> HandlerResult {
    let respond = move |cx: &Context<'_>, controller_id| {
        let nodes = cx.metadata.image().nodes().values().filter(|node| node.is_controller);
        let controllers: Vec<_> = nodes
            .map(|node| DescribeClusterBroker {
                broker_id: node.id.0,
                host: &node.peer_host,
                port: i32::from(node.peer_port),
                rack: None,
                is_fenced: false,
            })
            .collect();
        to.respond(&DescribeClusterResponse {
            endpoint_type: CONTROLLER_ENDPOINTS,
            cluster_id: &cluster_id,
            controller_id,
            brokers: (&controllers).into(),
            cluster_authorized_operations: operations,
            ..DescribeClusterResponse::default()
        })
    };

    let Ok(id) = cx.metadata.request(Operation::DescribeQuorum) else { return respond(cx, NO_CONTROLLER) };
    Proposals::single(id).respond_when_done(cx, 0, move |cx, failures| {
        respond(cx, if failures.is_empty() { cx.metadata.quorum_status.leader } else { NO_CONTROLLER })
    })
}

fn error_response(to: &ReplyTo, error_code: ErrorCode, message: &str) -> HandlerResult {
    to.respond(&DescribeClusterResponse { error_code, error_message: Some(message), ..Default::default() })
}

fn check_endpoint_type(endpoint_type: i8, is_controller: bool, version: i16) -> Result<(), (ErrorCode, String)> {
    let (reached, wanted) = match (endpoint_type, is_controller) {
        (BROKER_ENDPOINTS, false) | (CONTROLLER_ENDPOINTS, true) => return Ok(()),
        (BROKER_ENDPOINTS, true) => ("CONTROLLER", "BROKER"),
        (CONTROLLER_ENDPOINTS, false) => ("BROKER", "CONTROLLER"),
        (other, _) => return Err((ErrorCode::UNSUPPORTED_ENDPOINT_TYPE, format!("Unsupported endpoint type {other}"))),
    };

    // Version 0 predates endpoint types and their errors.
    let code = if version == 0 { ErrorCode::INVALID_REQUEST } else { ErrorCode::MISMATCHED_ENDPOINT_TYPE };
    Err((
        code,
        format!("The request was sent to an endpoint of type {reached}, but we wanted an endpoint of type {wanted}"),
    ))
}

#[cfg(test)]
mod tests {
    use corelog_metadata::MetadataRecord;
    use corelog_metadata::ids::{BrokerId, DirectoryId, Incarnation};
    use corelog_wire::api_key::ApiKey;

    use super::*;
    use crate::server::testing::{CLUSTER_ID, NODE_ID, TestBroker, decode};

    #[test]
    fn every_version_describes() {
        let mut host = TestBroker::with(|config| config.set("broker.rack", "left").unwrap());
        host.propose(&[MetadataRecord::RegisterBroker {
            broker_id: BrokerId(NODE_ID + 1),
            incarnation: Incarnation(1),
            endpoints: [corelog_metadata::BrokerEndpoint::plaintext("other.example", 19_092)].into(),
            directory_id: DirectoryId([3; 16]),
            rack: None,
            shard_count: 0,
            previous: corelog_metadata::PreviousShutdown::Clean,
        }]);
        host.apply_metadata();
        let id = host.open(1);
        for version in 0..=2 {
            for include in [false, true] {
                let request = DescribeClusterRequest {
                    include_cluster_authorized_operations: include,
                    endpoint_type: BROKER_ENDPOINTS,
                    include_fenced_brokers: include && version >= 2,
                    ..Default::default()
                };
                let reply = host.round_trip(id, version, &request);
                let response: DescribeClusterResponse<'_> = decode(ApiKey::DescribeCluster, version, &reply);
                assert_eq!((response.error_code, response.error_message), (ErrorCode::NONE, None));
                assert_eq!(response.endpoint_type, BROKER_ENDPOINTS);
                assert_eq!((response.cluster_id, response.controller_id), (CLUSTER_ID, NODE_ID));
                let brokers: Vec<_> =
                    response.brokers.iter().map(|it| (it.broker_id, it.host, it.port, it.rack)).collect();
                let expected =
                    [(NODE_ID, "broker.example", 9092, Some("left")), (NODE_ID + 1, "other.example", 19_092, None)];
                assert_eq!(brokers, expected, "version {version}");
                assert!(response.brokers.iter().all(|broker| !broker.is_fenced));
                assert_eq!(response.cluster_authorized_operations, if include { 8096 } else { i32::MIN });
            }
        }
    }

    #[test]
    fn rejects_non_broker_endpoint_types() {
        let mut host = TestBroker::new();
        let id = host.open(1);
        for version in 1..=2 {
            for (endpoint_type, expected) in [
                (CONTROLLER_ENDPOINTS, ErrorCode::MISMATCHED_ENDPOINT_TYPE),
                (0, ErrorCode::UNSUPPORTED_ENDPOINT_TYPE),
                (3, ErrorCode::UNSUPPORTED_ENDPOINT_TYPE),
                (-1, ErrorCode::UNSUPPORTED_ENDPOINT_TYPE),
            ] {
                let request = DescribeClusterRequest {
                    endpoint_type,
                    include_cluster_authorized_operations: true,
                    ..Default::default()
                };
                let reply = host.round_trip(id, version, &request);
                let response: DescribeClusterResponse<'_> = decode(ApiKey::DescribeCluster, version, &reply);
                assert_eq!(response.error_code, expected, "endpoint type {endpoint_type}");
                assert!(response.error_message.is_some());
                assert_eq!((response.cluster_id, response.controller_id, response.brokers.len()), ("", -1, 0));
                assert_eq!((response.endpoint_type, response.cluster_authorized_operations), (1, i32::MIN));
            }
        }
    }
}
