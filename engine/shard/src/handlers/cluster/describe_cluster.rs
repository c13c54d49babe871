//! DescribeCluster handler.
//!
//! As on a Kafka broker's listener, requests for controller endpoints are rejected (KIP-919). Fenced brokers are listed
//! on request (KIP-1073).

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_wire::api::describe_cluster::{
    BROKER_ENDPOINTS, CONTROLLER_ENDPOINTS, DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse,
};
use corelog_wire::api::metadata::AUTHORIZED_OPERATIONS_OMITTED;
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::topics::metadata::controller_id;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};
use crate::security::Resource;

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let identity = &services.identity;
    let request: DescribeClusterRequest = request_cx.decode()?;
    if let Err((error_code, message)) = check_endpoint_type(request.endpoint_type) {
        let error_message = Some(&*message);
        return Ok(request_cx.to.respond(&DescribeClusterResponse { error_code, error_message, ..Default::default() }));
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
    Ok(request_cx.to.respond(&DescribeClusterResponse {
        endpoint_type: BROKER_ENDPOINTS,
        cluster_id: &identity.cluster_id,
        controller_id: controller_id(image, listener),
        brokers: (&brokers).into(),
        cluster_authorized_operations: if request.include_cluster_authorized_operations {
            cx.authorized_operations(request_cx.session(), Resource::Cluster)
        } else {
            AUTHORIZED_OPERATIONS_OMITTED
        },
        ..DescribeClusterResponse::default()
    }))
}

fn check_endpoint_type(endpoint_type: i8) -> Result<(), (ErrorCode, String)> {
    match endpoint_type {
        BROKER_ENDPOINTS => Ok(()),
        CONTROLLER_ENDPOINTS => {
            let message =
                String::from("request reached an endpoint of type BROKER, but wanted an endpoint of type CONTROLLER");
            Err((ErrorCode::MISMATCHED_ENDPOINT_TYPE, message))
        }
        other => Err((ErrorCode::UNSUPPORTED_ENDPOINT_TYPE, format!("Unsupported endpoint type {other}"))),
    }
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
