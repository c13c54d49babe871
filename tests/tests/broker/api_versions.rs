//! Every advertised API version, with complete and truncated bodies, yields a response or a closed connection.
//!
//! Bodies are generated from the message schemas, independently of the broker's encoder.

use std::io::ErrorKind;
use std::ops::RangeInclusive;

use corelog_tests::harness::broker::Options;
use corelog_tests::harness::by_tier;
use corelog_tests::harness::client::{Client, decode};
use corelog_wire::api::api_versions::ApiVersionsRequest;
use corelog_wire::api_key::ApiKey;

use corelog_wire_testing::{Entry, entries, generate};

/// Random bodies per API version.
const FULL_BODIES: u64 = 6;
/// Approximate number of truncation points per body.
const CUTS_MAX: usize = 24;
/// Overrides the generated `max_wait_ms` of Fetch requests.
const FETCH_WAIT_MS: i32 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Responded,
    /// The connection stayed open without a response, as for acks=0.
    NoResponse,
    Closed,
}

/// Random input for the message generator.
fn choices(seed: u64) -> Vec<u8> {
    let mut random = corelog_tests::sim::random::Random::new(seed);
    (0..256).flat_map(|_| random.next_u64().to_le_bytes()).collect()
}

fn frame(api: ApiKey, version: i16, id: i32, body: &[u8]) -> Vec<u8> {
    let mut frame = vec![0; 4];
    frame.extend(api.key().to_be_bytes());
    frame.extend(version.to_be_bytes());
    frame.extend(id.to_be_bytes());
    frame.extend([0, 4]);
    frame.extend(b"test");
    if version >= api.flexible_from() {
        frame.push(0);
    }
    frame.extend(body);
    let length = i32::try_from(frame.len() - 4).expect("in range");
    frame[..4].copy_from_slice(&length.to_be_bytes());
    frame
}

/// Sends a request followed by an ApiVersions sentinel.
fn exchange(client: &mut Client, api: ApiKey, version: i16, body: &[u8], response: &Entry) -> Outcome {
    const ID: i32 = 7;
    const NEXT: i32 = 8;
    let mut bytes = frame(api, version, ID, body);
    bytes.extend(frame(ApiKey::ApiVersions, 0, NEXT, &[]));
    if client.send_bytes(&bytes).is_err() {
        return Outcome::Closed;
    }
    let mut outcome = Outcome::NoResponse;
    loop {
        let frame = match client.receive() {
            Ok(frame) => frame,
            Err(error) => {
                let hangs = matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock);
                assert!(!hangs, "{api} version {version}: no response to {body:?}");
                return Outcome::Closed;
            }
        };
        let (id, rest) = frame.split_first_chunk().expect("a correlation id");
        match i32::from_be_bytes(*id) {
            ID => {
                assert_eq!(outcome, Outcome::NoResponse, "{api} version {version}: duplicate response");
                // ApiVersions always uses response header v0.
                let has_tags = version >= api.flexible_from() && api != ApiKey::ApiVersions;
                let rest = &rest[usize::from(has_tags)..];
                let left = (response.decode)(rest, version).expect("decode response");
                assert_eq!(left, 0, "{api} version {version}: {rest:?}");
                outcome = Outcome::Responded;
            }
            NEXT => return outcome,
            other => panic!("{api} version {version}: unexpected correlation ID {other}"),
        }
    }
}

fn shorten_wait(api: ApiKey, version: i16, body: &mut [u8]) {
    let at = if version >= 15 { 0 } else { 4 };
    if api == ApiKey::Fetch
        && let Some(wait) = body.get_mut(at..at + 4)
    {
        wait.copy_from_slice(&FETCH_WAIT_MS.to_be_bytes());
    }
}

#[test]
fn every_api_version_responds_or_closes() {
    let mut broker = Options::new().start();
    let all = entries();
    let message = |api: ApiKey, is_request| {
        let mut found = all.iter().filter(|entry| entry.api.served == Some(api) && entry.is_request == is_request);
        found.next().expect("the messages of every API are listed")
    };
    let connect = || Client::connect(broker.address()).expect("connect");
    let mut client = connect();
    let mut sent = 0_u64;
    let mut complete = 0_u64;
    let mut responded = 0_u64;
    for api in ApiKey::ALL.iter().copied() {
        let request = message(api, true);
        let response = message(api, false);
        for version in api.advertised_min()..=api.max_version() {
            let mut exchange = |body: &[u8]| {
                sent += 1;
                let outcome = exchange(&mut client, api, version, body, response);
                if outcome == Outcome::Closed {
                    client = connect();
                }
                outcome
            };
            if version < api.min_version() {
                // Advertised for compatibility with old clients, but not supported.
                assert_eq!(exchange(&[]), Outcome::Closed, "{api} version {version}");
                continue;
            }
            let empty = exchange(&[]);
            let mut minimal = generate(request, version, &[], false);
            shorten_wait(api, version, &mut minimal);
            let expected = if minimal.is_empty() { Outcome::Responded } else { Outcome::Closed };
            assert_eq!(empty, expected, "{api} version {version} without a body");
            assert_eq!(exchange(&minimal), Outcome::Responded, "{api} version {version}: {minimal:?}");

            for seed in 0..FULL_BODIES {
                let truncate = seed < by_tier(1, 2, FULL_BODIES);
                let seed = seed << 32 | (api.key() as u64) << 16 | version as u64;
                let unknown_tags = seed % 2 == 1 && version >= api.flexible_from();
                let mut full = generate(request, version, &choices(seed), unknown_tags);
                shorten_wait(api, version, &mut full);
                responded += u64::from(exchange(&full) == Outcome::Responded);
                complete += 1;
                let step = (full.len() / CUTS_MAX).max(1);
                if truncate {
                    for cut in (0..full.len()).step_by(step) {
                        exchange(&full[..cut]);
                    }
                }
            }
        }
    }
    assert!(sent > by_tier(2_000, 2_000, 5_000), "{sent} requests were sent");
    // A failed Produce with acks=0 closes the connection instead of responding.
    assert!(responded * 20 > complete * 19, "{responded} of {complete} complete requests got a response");
    drop(client);
    assert!(broker.stop().success(), "{}", broker.stderr());
    assert!(!broker.stderr().contains("panicked"), "{}", broker.stderr());
}

/// The features of Kafka 4.4.0 with static voters, from its ApiVersions v4 response: name, supported levels and
/// finalized level.
const KAFKA_FEATURES: [(&str, RangeInclusive<i16>, Option<i16>); 7] = [
    ("eligible.leader.replicas.version", 0..=1, Some(1)),
    ("group.version", 0..=1, Some(1)),
    ("kraft.version", 0..=1, None),
    ("metadata.version", 7..=33, Some(33)),
    ("share.version", 0..=2, Some(2)),
    ("streams.version", 0..=1, Some(1)),
    ("transaction.version", 0..=2, Some(2)),
];

#[test]
fn features_are_those_of_kafka_4_4_0() {
    let broker = Options::new().start();
    let request = ApiVersionsRequest { client_software_name: "a", client_software_version: "1", ..Default::default() };
    let reply = Client::connect(broker.address()).unwrap().exchange(4, &request).unwrap();
    let (_, ours) = decode::<ApiVersionsRequest<'_>>(&reply, 4).unwrap();

    let mut features = Vec::new();
    for supported in ours.supported_features {
        let finalized = ours.finalized_features.iter().find(|it| it.name == supported.name);
        let levels = supported.min_version..=supported.max_version;
        features.push((supported.name, levels, finalized.map(|it| it.max_version_level)));
    }
    features.sort_by_key(|(name, ..)| *name);
    assert_eq!(features, KAFKA_FEATURES);
}
