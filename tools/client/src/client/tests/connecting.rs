//! Bootstrapping, version negotiation and connection failures.

use corelog_wire::error_code::ErrorCode;

use super::*;

fn only_open(world: &World) -> ConnectionId {
    *world.open.keys().next().unwrap()
}

/// Opens the first connection and returns its ApiVersions request.
fn begun(world: &mut World) -> Sent {
    world.poll();
    let (id, address) = world.connecting.pop_front().unwrap();
    world.open.insert(id, address);
    world.client.opened(world.now, id);
    world.poll();
    world.next(ApiKey::ApiVersions)
}

fn versions_answer(world: &mut World, sent: &Sent, version: i16, error_code: ErrorCode, ranges: &[(i16, i16, i16)]) {
    let ranges: Vec<_> = ranges
        .iter()
        .map(|(api_key, min_version, max_version)| ApiVersion {
            api_key: *api_key,
            min_version: *min_version,
            max_version: *max_version,
        })
        .collect();
    let response = ApiVersionsResponse { error_code, api_keys: (&ranges).into(), ..Default::default() };
    let sent = Sent { version, ..sent.clone() };
    world.answer(&sent, &response);
}

#[test]
fn uses_highest_common_version() {
    let mut world = World::new(|_| {});
    let sent = begun(&mut world);
    versions_answer(&mut world, &sent, sent.version, ErrorCode::NONE, &[(3, 0, 9), (18, 0, 3)]);
    world.poll();
    assert_eq!(world.next(ApiKey::Metadata).version, 9);
}

#[test]
fn downgrades_api_versions_request() {
    for (ranges, asked_next) in [(&[(18, 0, 2), (3, 0, 9)][..], 2), (&[], 0), (&[(18, 0, 99)], 4)] {
        let mut world = World::new(|_| {});
        let sent = begun(&mut world);
        assert_eq!(sent.version, 5);
        versions_answer(&mut world, &sent, 0, ErrorCode::UNSUPPORTED_VERSION, ranges);
        world.poll();
        let sent = world.next(ApiKey::ApiVersions);
        assert_eq!(sent.version, asked_next);
        versions_answer(&mut world, &sent, asked_next, ErrorCode::NONE, &[(3, 0, 9)]);
        world.poll();
        assert_eq!(world.next(ApiKey::Metadata).version, 9);
    }
}

#[test]
fn does_not_send_unsupported_api() {
    let mut world = World::new(|_| {});
    world.versions.retain(|api| api.api_key != ApiKey::Metadata.key());
    world.pass(Duration::from_secs(1));
    assert!(world.sent.is_empty() && world.client.is_connected() && !world.client.metadata().is_known());
}

#[test]
fn reassembles_fragmented_response() {
    let mut world = World::new(|_| {});
    let sent = begun(&mut world);
    let ranges = all_versions();
    let response = ApiVersionsResponse { api_keys: (&ranges).into(), ..Default::default() };
    let bytes = encode_response(sent.correlation_id, sent.api, sent.version, &response).unwrap().concat();
    for byte in &bytes {
        assert!(!world.client.is_connected());
        world.receive(sent.connection, std::slice::from_ref(byte));
    }
    assert!(world.client.is_connected());
}

#[test]
fn splits_coalesced_responses() {
    let mut world = World::ready(&[1], |_| {});
    for _ in 0..2 {
        world.client.call(world.now, crate::admin::describe_cluster());
    }
    world.run();
    let (first, second) = (world.next(ApiKey::DescribeCluster), world.next(ApiKey::DescribeCluster));
    let response = corelog_wire::api::describe_cluster::DescribeClusterResponse::default();
    let frames = [&first, &second].map(|sent| encode_response(sent.correlation_id, sent.api, sent.version, &response));
    let bytes = frames.map(|frame| frame.unwrap().concat()).concat();
    world.receive(first.connection, &bytes);
    assert!(world.client.take_answer(CallId(0)).unwrap().is_ok());
    assert!(world.client.take_answer(CallId(1)).unwrap().is_ok());
    assert!(world.client.take_answer(CallId(1)).is_none(), "a response is returned once");
}

#[test]
fn closes_on_non_kafka_response() {
    for (bytes, wanted) in [
        (&b"HTTP/1.1 400 Bad Request\r\n"[..], "received an HTTP response"),
        (&[0, 0, 0, 4, 0, 0, 0, 99], "correlation id mismatch"),
        (&[0, 0, 0, 6, 0, 0, 0, 0, 0, 0], "ends"),
        (&[0xff; 8], "invalid response size"),
        (&[0, 0, 0, 0], "correlation id mismatch"),
    ] {
        let mut world = World::new(|_| {});
        let sent = begun(&mut world);
        world.receive(sent.connection, bytes);
        world.poll();
        assert_eq!(world.closed, [sent.connection], "{bytes:?}");
        let (failed, error) = world.client.failures().next().unwrap();
        assert_eq!(failed, &address(1));
        assert!(matches!(error, ConnectionError::NotKafka(_)), "{error:?}");
        let said = error.to_string();
        assert!(said.contains("not a Kafka broker") && (said.contains(wanted) || wanted == "ends"), "{said}");
        assert!(world.client.is_unreachable());
    }
}

#[test]
fn closes_on_unsolicited_response() {
    let mut world = World::ready(&[1], |_| {});
    let id = only_open(&world);
    world.receive(id, &[0, 0, 0, 4, 0, 0, 0, 9]);
    world.poll();
    assert_eq!(world.closed, [id]);
}

#[test]
fn rotates_bootstrap_addresses() {
    let mut world = World::new(|config| config.bootstrap = vec![address(1), address(2)]);
    world.poll();
    let (id, tried) = world.connecting.pop_front().unwrap();
    assert_eq!(tried, address(1));
    assert!(!world.client.is_unreachable());
    world.client.closed(world.now, id, ConnectionError::Broken("refused".to_owned()));
    assert!(!world.client.is_unreachable());
    world.poll();
    let (id, tried) = world.connecting.pop_front().unwrap();
    assert_eq!(tried, address(2));
    world.client.closed(world.now, id, ConnectionError::Broken("refused".to_owned()));
    assert!(world.client.is_unreachable());
    world.poll();
    assert!(world.connecting.is_empty(), "the backoff of the first is not over");
    let again = world.client.deadline(world.now).unwrap();
    assert_eq!(again, world.now + crate::limits::RETRY_BACKOFF);
    world.now = again;
    world.run();
    assert!(world.client.is_connected() && !world.client.is_unreachable());
    assert_eq!(world.client.failures().count(), 1, "a successful connection clears its failure");
}

#[test]
fn tries_next_bootstrap_address_while_first_is_silent() {
    let mut world = World::new(|config| config.bootstrap = vec![address(1), address(2)]);
    let asked = begun(&mut world);
    let at = world.client.deadline(world.now).unwrap();
    assert_eq!(at, world.now + crate::limits::NEXT_BOOTSTRAP_AFTER);
    world.now = at;
    world.run();
    assert!(world.client.is_connected() && world.client.metadata().is_known());
    assert_eq!(world.open.values().map(|address| address.port).collect::<Vec<_>>(), [9001, 9002]);
    assert!(world.open.contains_key(&asked.connection), "it may still answer");
}

#[test]
fn reconnect_backoff_is_exponential_and_capped() {
    let mut world = World::new(|_| {});
    let mut waits = Vec::new();
    for _ in 0..6 {
        world.poll();
        let (id, _) = world.connecting.pop_front().unwrap();
        world.client.closed(world.now, id, ConnectionError::Broken("refused".to_owned()));
        let at = world.client.deadline(world.now).unwrap();
        waits.push((at - world.now).as_millis());
        world.now = at;
    }
    assert_eq!(waits, [100, 200, 400, 800, 1000, 1000]);
}

#[test]
fn connect_times_out() {
    let mut world = World::new(|_| {});
    world.poll();
    let (id, _) = world.connecting.pop_front().unwrap();
    world.now = world.client.deadline(world.now).unwrap();
    world.poll();
    assert_eq!(world.closed, [id]);
    assert!(world.client.failures().next().unwrap().1.to_string().contains("timed out"));
}

#[test]
fn reconnects_after_metadata_timeout() {
    let mut world = World::ready(&[1], |config| config.request_timeout = Duration::from_secs(2));
    let id = only_open(&world);
    world.client.refresh_metadata();
    world.now += Duration::from_secs(1);
    world.poll();
    world.next(ApiKey::Metadata);
    world.now += Duration::from_secs(2);
    world.poll();
    assert_eq!(world.closed, [id]);
    assert_eq!(world.client.failures().next().unwrap().1, &ConnectionError::TimedOut(ApiKey::Metadata));
    world.pass(Duration::from_secs(1));
    assert!(world.client.is_connected());
}

#[test]
fn detects_tls_and_sasl_listeners() {
    let mut world = World::new(|_| {});
    let sent = begun(&mut world);
    world.receive(sent.connection, &[0x15, 0x03, 0x03, 0x00, 0x02, 0x02, 0x46]);
    assert_eq!(world.client.failures().next().unwrap().1, &ConnectionError::WantsTls);
    // A SASL listener serves ApiVersions, then disconnects unauthenticated clients.
    let mut world = World::new(|_| {});
    let sent = begun(&mut world);
    versions_answer(&mut world, &sent, sent.version, ErrorCode::NONE, &[(3, 0, 9), (18, 0, 3)]);
    world.poll();
    world.next(ApiKey::Metadata);
    world.break_connection(sent.connection);
    assert_eq!(world.client.failures().next().unwrap().1, &ConnectionError::Unwelcome("reset".to_owned()));
}

#[test]
fn hints_at_unreachable_advertised_address() {
    let mut world = World::ready(&[2], |_| {});
    world.client.assign(TOPIC, 0, Position::Offset(0));
    for is_first in [true, false] {
        world.poll();
        let (id, _) = world.connecting.pop_front().unwrap();
        if is_first {
            world.client.closed(world.now, id, ConnectionError::Broken("refused".to_owned()));
        } else {
            world.connecting.push_back((id, address(2)));
            world.run();
            world.break_connection(id);
        }
        let obstacle = world.client.obstacle().unwrap();
        assert_eq!(obstacle.contains("advertised by the cluster"), is_first, "{obstacle}");
        world.now += Duration::from_secs(1);
    }
}
