//! Call routing, retries and timeouts.

use std::sync::Arc;

use corelog_wire::api::describe_cluster::DescribeClusterResponse;

use super::*;
use crate::admin;
use crate::call::Target;
use crate::connection::SendError;

#[test]
fn routes_to_target() {
    let mut mock = MockCluster::ready(&[3], |_| {});
    for (target, broker) in
        [(Target::Any, 1), (Target::Controller, 2), (Target::Broker(3), 3), (Target::Leader(Arc::from(TOPIC), 0), 3)]
    {
        let id = mock.client.call(mock.now, admin::describe_cluster().to(target));
        mock.run();
        let sent = mock.next(ApiKey::DescribeCluster);
        assert_eq!(mock.broker_of(&sent), broker);
        mock.respond(&sent, &DescribeClusterResponse { cluster_id: "c", ..Default::default() });
        let response = mock.client.take_response(id).unwrap().unwrap();
        assert_eq!(admin::decode_describe_cluster(&response).unwrap().unwrap().id, "c");
    }
}

#[test]
fn retries_read_only_call() {
    let mut mock = MockCluster::ready(&[1], |_| {});
    let id = mock.client.call(mock.now, admin::describe_cluster());
    mock.run();
    let sent = mock.next(ApiKey::DescribeCluster);
    mock.break_connection(sent.connection);
    mock.advance(Duration::from_secs(1));
    let sent = mock.next(ApiKey::DescribeCluster);
    mock.respond(&sent, &DescribeClusterResponse::default());
    assert!(mock.client.take_response(id).unwrap().is_ok());
}

#[test]
fn does_not_retry_mutating_call() {
    let mut mock = MockCluster::ready(&[1], |_| {});
    let id = mock.client.call(mock.now, admin::delete_topics(vec!["t".to_owned()]));
    mock.run();
    let sent = mock.next(ApiKey::DeleteTopics);
    mock.break_connection(sent.connection);
    mock.advance(Duration::from_secs(1));
    assert!(mock.sent.is_empty());
    let error = mock.client.take_response(id).unwrap().unwrap_err();
    assert!(matches!(error, CallError::OutcomeUnknown(ApiKey::DeleteTopics, _)), "{error:?}");
    assert!(error.to_string().contains("the outcome is unknown"), "{error}");
}

#[test]
fn times_out_at_deadline() {
    let mut mock = MockCluster::ready(&[1], |config| config.request_timeout = Duration::from_secs(5));
    let id = mock.client.call(mock.now, admin::describe_cluster().to(Target::Leader(Arc::from(TOPIC), 9)));
    mock.advance(Duration::from_millis(4990));
    assert!(mock.client.take_response(id).is_none());
    mock.advance(Duration::from_millis(20));
    let error = mock.client.take_response(id).unwrap().unwrap_err();
    assert_eq!(error, CallError::TimedOut(ApiKey::DescribeCluster, None));
}

#[test]
fn timeout_includes_last_failure() {
    let mut mock = MockCluster::new(|config| config.request_timeout = Duration::from_secs(2));
    let id = mock.client.call(mock.now, admin::describe_cluster());
    for _ in 0..10 {
        mock.poll();
        if let Some((id, _)) = mock.connecting.pop_front() {
            mock.client.handle_closed(mock.now, id, ConnectionError::Broken("connection refused".to_owned()));
        }
        mock.now += Duration::from_millis(300);
    }
    let error = mock.client.take_response(id).unwrap().unwrap_err();
    assert_eq!(error.to_string(), "DescribeCluster request timed out: b:9001: connection refused");
}

#[test]
fn unsupported_api_fails_immediately() {
    let mut mock = MockCluster::new(|_| {});
    mock.versions.retain(|api| api.api_key != ApiKey::DescribeCluster.key());
    let id = mock.client.call(mock.now, admin::describe_cluster());
    mock.run();
    let error = mock.client.take_response(id).unwrap().unwrap_err();
    assert_eq!(error, CallError::Unsendable(SendError::Unsupported(ApiKey::DescribeCluster)));
}

#[test]
fn encodes_for_negotiated_version() {
    use corelog_wire::api::delete_topics::DeleteTopicsRequest;
    for (max, by_state) in [(5, 0), (6, 2)] {
        let mut mock = MockCluster::new(|_| {});
        let delete = |api: &&mut ApiVersion| api.api_key == ApiKey::DeleteTopics.key();
        mock.versions.iter_mut().find(delete).unwrap().max_version = max;
        mock.client.call(mock.now, admin::delete_topics(vec!["a".to_owned(), "b".to_owned()]));
        mock.run();
        let sent = mock.next(ApiKey::DeleteTopics);
        let request: DeleteTopicsRequest<'_> = sent.decode();
        assert_eq!((request.topics.len(), request.topic_names.len()), (by_state, 2 - by_state));
    }
}

#[test]
fn call_to_absent_broker_fails_after_refresh() {
    let mut mock = MockCluster::ready(&[1], |_| {});
    let id = mock.client.call(mock.now, admin::describe_log_dirs(9));
    mock.advance(Duration::from_secs(1));
    assert_eq!(mock.client.take_response(id).unwrap().unwrap_err(), CallError::BrokerUnavailable(9));
}

#[test]
fn metadata_refresh_avoids_busy_connection() {
    let mut mock = MockCluster::ready(&[1], |_| {});
    mock.client.call(mock.now, admin::describe_log_dirs(1));
    mock.client.call(mock.now, admin::describe_log_dirs(2));
    mock.run();
    mock.sent.retain(|sent| mock.open[&sent.connection] == address(2));
    let sent = mock.next(ApiKey::DescribeLogDirs);
    mock.respond(&sent, &corelog_wire::api::describe_log_dirs::DescribeLogDirsResponse::default());
    // Broker 1 never responds.
    for leader in [2, 3] {
        mock.leaders = vec![leader];
        mock.client.refresh_metadata();
        mock.advance(Duration::from_secs(1));
        assert_eq!(mock.client.metadata().leader(TOPIC, 0), Some((leader, 3)));
    }
}
