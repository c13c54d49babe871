//! Bootstrapping, version negotiation and connection failures.

use corelog_wire::error_code::ErrorCode;

use super::*;

fn only_open(mock: &MockCluster) -> ConnectionId {
    *mock.open.keys().next().unwrap()
}

/// Opens the first connection and returns its ApiVersions request.
fn open_first(mock: &mut MockCluster) -> SentRequest {
    mock.poll();
    let (id, address) = mock.connecting.pop_front().unwrap();
    mock.open.insert(id, address);
    mock.client.handle_connected(mock.now, id);
    mock.poll();
    mock.next(ApiKey::ApiVersions)
}

fn respond_versions(
    mock: &mut MockCluster,
    sent: &SentRequest,
    version: i16,
    error_code: ErrorCode,
    ranges: &[(i16, i16, i16)],
) {
    let ranges: Vec<_> = ranges
        .iter()
        .map(|(api_key, min_version, max_version)| ApiVersion {
            api_key: *api_key,
            min_version: *min_version,
            max_version: *max_version,
        })
        .collect();
    let response = ApiVersionsResponse { error_code, api_keys: (&ranges).into(), ..Default::default() };
    let sent = SentRequest { version, ..sent.clone() };
    mock.respond(&sent, &response);
}

#[test]
fn uses_highest_common_version() {
    let mut mock = MockCluster::new(|_| {});
    let sent = open_first(&mut mock);
    respond_versions(&mut mock, &sent, sent.version, ErrorCode::NONE, &[(3, 0, 9), (18, 0, 3)]);
    mock.poll();
    assert_eq!(mock.next(ApiKey::Metadata).version, 9);
}

#[test]
fn downgrades_api_versions_request() {
    for (ranges, retry_version) in [(&[(18, 0, 2), (3, 0, 9)][..], 2), (&[], 0), (&[(18, 0, 99)], 4)] {
        let mut mock = MockCluster::new(|_| {});
        let sent = open_first(&mut mock);
        assert_eq!(sent.version, 5);
        respond_versions(&mut mock, &sent, 0, ErrorCode::UNSUPPORTED_VERSION, ranges);
        mock.poll();
        let sent = mock.next(ApiKey::ApiVersions);
        assert_eq!(sent.version, retry_version);
        respond_versions(&mut mock, &sent, retry_version, ErrorCode::NONE, &[(3, 0, 9)]);
        mock.poll();
        assert_eq!(mock.next(ApiKey::Metadata).version, 9);
    }
}

#[test]
fn does_not_send_unsupported_api() {
    let mut mock = MockCluster::new(|_| {});
    mock.versions.retain(|api| api.api_key != ApiKey::Metadata.key());
    mock.advance(Duration::from_secs(1));
    assert!(mock.sent.is_empty() && mock.client.is_connected() && !mock.client.metadata().is_known());
}

#[test]
fn reassembles_fragmented_response() {
    let mut mock = MockCluster::new(|_| {});
    let sent = open_first(&mut mock);
    let ranges = all_versions();
    let response = ApiVersionsResponse { api_keys: (&ranges).into(), ..Default::default() };
    let bytes = encode_response(sent.correlation_id, sent.api, sent.version, &response).unwrap().concat();
    for byte in &bytes {
        assert!(!mock.client.is_connected());
        mock.receive(sent.connection, std::slice::from_ref(byte));
    }
    assert!(mock.client.is_connected());
}

#[test]
fn splits_coalesced_responses() {
    let mut mock = MockCluster::ready(&[1], |_| {});
    for _ in 0..2 {
        mock.client.call(mock.now, crate::admin::describe_cluster());
    }
    mock.run();
    let first = mock.next(ApiKey::DescribeCluster);
    let second = mock.next(ApiKey::DescribeCluster);
    let response = corelog_wire::api::describe_cluster::DescribeClusterResponse::default();
    let frames = [&first, &second].map(|sent| encode_response(sent.correlation_id, sent.api, sent.version, &response));
    let bytes = frames.map(|frame| frame.unwrap().concat()).concat();
    mock.receive(first.connection, &bytes);
    assert!(mock.client.take_response(CallId(0)).unwrap().is_ok());
    assert!(mock.client.take_response(CallId(1)).unwrap().is_ok());
    assert!(mock.client.take_response(CallId(1)).is_none(), "a response is returned once");
}

#[test]
fn closes_on_non_kafka_response() {
    for (bytes, expected) in [
        (&b"HTTP/1.1 400 Bad Request\r\n"[..], "received an HTTP response"),
        (&[0, 0, 0, 4, 0, 0, 0, 99], "correlation id mismatch"),
        (&[0, 0, 0, 6, 0, 0, 0, 0, 0, 0], "ends"),
        (&[0xff; 8], "invalid response size"),
        (&[0, 0, 0, 0], "correlation id mismatch"),
    ] {
        let mut mock = MockCluster::new(|_| {});
        let sent = open_first(&mut mock);
        mock.receive(sent.connection, bytes);
        mock.poll();
        assert_eq!(mock.closed, [sent.connection], "{bytes:?}");
        let (failed, error) = mock.client.failures().next().unwrap();
        assert_eq!(failed, &address(1));
        assert!(matches!(error, ConnectionError::NotKafka(_)), "{error:?}");
        let message = error.to_string();
        assert!(
            message.contains("not a Kafka broker") && (message.contains(expected) || expected == "ends"),
            "{message}"
        );
        assert!(mock.client.is_unreachable());
    }
}

#[test]
fn closes_on_unsolicited_response() {
    let mut mock = MockCluster::ready(&[1], |_| {});
    let id = only_open(&mock);
    mock.receive(id, &[0, 0, 0, 4, 0, 0, 0, 9]);
    mock.poll();
    assert_eq!(mock.closed, [id]);
}

#[test]
fn rotates_bootstrap_addresses() {
    let mut mock = MockCluster::new(|config| config.bootstrap = vec![address(1), address(2)]);
    mock.poll();
    let (id, tried) = mock.connecting.pop_front().unwrap();
    assert_eq!(tried, address(1));
    assert!(!mock.client.is_unreachable());
    mock.client.handle_closed(mock.now, id, ConnectionError::Broken("refused".to_owned()));
    assert!(!mock.client.is_unreachable());
    mock.poll();
    let (id, tried) = mock.connecting.pop_front().unwrap();
    assert_eq!(tried, address(2));
    mock.client.handle_closed(mock.now, id, ConnectionError::Broken("refused".to_owned()));
    assert!(mock.client.is_unreachable());
    mock.poll();
    assert!(mock.connecting.is_empty(), "the first address is still backing off");
    let retry_at = mock.client.deadline(mock.now).unwrap();
    assert_eq!(retry_at, mock.now + crate::limits::RETRY_BACKOFF);
    mock.now = retry_at;
    mock.run();
    assert!(mock.client.is_connected() && !mock.client.is_unreachable());
    assert_eq!(mock.client.failures().count(), 1, "a successful connection clears its failure");
}

#[test]
fn tries_next_bootstrap_address_while_first_is_silent() {
    let mut mock = MockCluster::new(|config| config.bootstrap = vec![address(1), address(2)]);
    let first_request = open_first(&mut mock);
    let at = mock.client.deadline(mock.now).unwrap();
    assert_eq!(at, mock.now + crate::limits::NEXT_BOOTSTRAP_AFTER);
    mock.now = at;
    mock.run();
    assert!(mock.client.is_connected() && mock.client.metadata().is_known());
    assert_eq!(mock.open.values().map(|address| address.port).collect::<Vec<_>>(), [9001, 9002]);
    assert!(mock.open.contains_key(&first_request.connection), "the first connection should stay open");
}

#[test]
fn reconnect_backoff_is_exponential_and_capped() {
    let mut mock = MockCluster::new(|_| {});
    let mut waits = Vec::new();
    for _ in 0..6 {
        mock.poll();
        let (id, _) = mock.connecting.pop_front().unwrap();
        mock.client.handle_closed(mock.now, id, ConnectionError::Broken("refused".to_owned()));
        let at = mock.client.deadline(mock.now).unwrap();
        waits.push((at - mock.now).as_millis());
        mock.now = at;
    }
    assert_eq!(waits, [100, 200, 400, 800, 1000, 1000]);
}

#[test]
fn connect_times_out() {
    let mut mock = MockCluster::new(|_| {});
    mock.poll();
    let (id, _) = mock.connecting.pop_front().unwrap();
    mock.now = mock.client.deadline(mock.now).unwrap();
    mock.poll();
    assert_eq!(mock.closed, [id]);
    assert!(mock.client.failures().next().unwrap().1.to_string().contains("timed out"));
}

#[test]
fn reconnects_after_metadata_timeout() {
    let mut mock = MockCluster::ready(&[1], |config| config.request_timeout = Duration::from_secs(2));
    let id = only_open(&mock);
    mock.client.refresh_metadata();
    mock.now += Duration::from_secs(1);
    mock.poll();
    mock.next(ApiKey::Metadata);
    mock.now += Duration::from_secs(2);
    mock.poll();
    assert_eq!(mock.closed, [id]);
    assert_eq!(mock.client.failures().next().unwrap().1, &ConnectionError::TimedOut(ApiKey::Metadata));
    mock.advance(Duration::from_secs(1));
    assert!(mock.client.is_connected());
}

#[test]
fn detects_tls_and_sasl_listeners() {
    let mut mock = MockCluster::new(|_| {});
    let sent = open_first(&mut mock);
    mock.receive(sent.connection, &[0x15, 0x03, 0x03, 0x00, 0x02, 0x02, 0x46]);
    assert_eq!(mock.client.failures().next().unwrap().1, &ConnectionError::TlsRequired);
    // A SASL listener serves ApiVersions, then disconnects unauthenticated clients.
    let mut mock = MockCluster::new(|_| {});
    let sent = open_first(&mut mock);
    respond_versions(&mut mock, &sent, sent.version, ErrorCode::NONE, &[(3, 0, 9), (18, 0, 3)]);
    mock.poll();
    mock.next(ApiKey::Metadata);
    mock.break_connection(sent.connection);
    assert_eq!(mock.client.failures().next().unwrap().1, &ConnectionError::ClosedAfterHandshake("reset".to_owned()));
}

#[test]
fn hints_at_unreachable_advertised_address() {
    let mut mock = MockCluster::ready(&[2], |_| {});
    mock.client.assign(TOPIC, 0, Position::Offset(0));
    for is_first in [true, false] {
        mock.poll();
        let (id, _) = mock.connecting.pop_front().unwrap();
        if is_first {
            mock.client.handle_closed(mock.now, id, ConnectionError::Broken("refused".to_owned()));
        } else {
            mock.connecting.push_back((id, address(2)));
            mock.run();
            mock.break_connection(id);
        }
        let reason = mock.client.read_stall_reason().unwrap();
        assert_eq!(reason.contains("advertised by the cluster"), is_first, "{reason}");
        mock.now += Duration::from_secs(1);
    }
}
