//! Tests of cross-shard usage reports, client eviction and request time accounting.

use alloc::format;

use corelog_base::metrics::QUOTA_STATS_MAX;
use corelog_base::types::Instant;
use corelog_metadata::QuotaName;
use corelog_metadata::controller::{
    CONSUMER_BYTE_RATE, CONTROLLER_MUTATION_RATE, PRODUCER_BYTE_RATE, REQUEST_PERCENTAGE,
};

use super::*;

const ANONYMOUS: &Principal = &Principal::Anonymous;

fn quotas(shards: u32) -> Quotas {
    Quotas::new(&MetadataImage::default(), &BrokerConfig::default(), shards)
}

/// Sets the default user quota or the default client quota.
fn limit(quotas: &mut Quotas, per_user: bool, key: &str, value: f64) {
    let entity = match per_user {
        true => QuotaEntity { user: Some(QuotaName::Default), ..Default::default() },
        false => QuotaEntity { client_id: Some(QuotaName::Default), ..Default::default() },
    };
    quotas.set(&entity, &[(key.to_string(), QuotaLimit::new(value))].into());
}

#[test]
fn nothing_is_tracked_without_quotas() {
    let mut quotas = quotas(2);
    assert_eq!(quotas.client(ANONYMOUS, Some("a"), 0), Client::UNTRACKED);
    quotas.record(Client::UNTRACKED, Kind::Produce, 1e9, Instant::ZERO);
    assert_eq!(quotas.throttle_ms(Client::UNTRACKED, Kind::Produce, Instant::ZERO), 0);
    assert_eq!((quotas.len(), quotas.next_deadline(), quotas.measures_time()), (0, None, false));
    assert_eq!(quotas.charge_mutations(Client::UNTRACKED, 7, true, Instant::ZERO), MutationDecision::default());
}

#[test]
fn limits_are_node_wide() {
    for per_user in [false, true] {
        let mut local = quotas(2);
        let mut remote = quotas(2);
        for shard in [&mut local, &mut remote] {
            limit(shard, per_user, PRODUCER_BYTE_RATE, 1_000.0);
        }
        let now = Instant(5_000_000);
        let a = local.client(ANONYMOUS, Some("a"), now.as_millis());
        let b = remote.client(ANONYMOUS, Some("a"), now.as_millis());
        local.record(a, Kind::Produce, 8_000.0, now);
        remote.record(b, Kind::Produce, 8_000.0, now);
        assert_eq!((local.throttle_ms(a, Kind::Produce, now), remote.throttle_ms(b, Kind::Produce, now)), (0, 0));
        assert_eq!(local.next_deadline(), Some(now + EXCHANGE_INTERVAL));
        assert!(local.poll_report(now).is_none(), "not yet");
        let used = local.poll_report(now + EXCHANGE_INTERVAL).unwrap();
        assert_eq!(local.next_deadline(), None, "once");
        remote.handle_report(&used, now + EXCHANGE_INTERVAL);
        let throttle_ms = remote.throttle_ms(b, Kind::Produce, now + EXCHANGE_INTERVAL);
        assert_eq!(throttle_ms, 5_900, "16,000 bytes, of which 10.1 s allow 10,100");
        let back = remote.poll_report(now + EXCHANGE_INTERVAL).unwrap();
        local.handle_report(&back, now + EXCHANGE_INTERVAL);
        assert_eq!(
            local.throttle_ms(a, Kind::Produce, now + EXCHANGE_INTERVAL),
            5_900,
            "reported usage is not echoed back"
        );
    }
}

#[test]
fn usage_is_summed_over_the_entity_of_the_quota() {
    let default = || Some(QuotaName::Default);
    // Whether alice's client `a` exhausts the quota of her client `b`, and of bob's client `a`.
    for (user, client_id, expected) in
        [(default(), None, [true, false]), (None, default(), [false, true]), (default(), default(), [false, false])]
    {
        let entity = QuotaEntity { user, client_id, ip: None };
        let now = Instant::ZERO;
        let mut local = quotas(2);
        let mut remote = quotas(2);
        for shard in [&mut local, &mut remote] {
            shard.set(&entity, &[(PRODUCER_BYTE_RATE.to_string(), QuotaLimit::new(1_000.0))].into());
        }
        let client = local.client(&Principal::User("alice".into()), Some("a"), 0);
        local.record(client, Kind::Produce, 1e6, now);
        remote.handle_report(&local.poll_report(now + EXCHANGE_INTERVAL).unwrap(), now);
        for shard in [&mut local, &mut remote] {
            let throttled = [("alice", "a"), ("alice", "b"), ("bob", "a"), ("alic", "ea")].map(|(user, client_id)| {
                let client = shard.client(&Principal::User(user.into()), Some(client_id), 0);
                shard.throttle_ms(client, Kind::Produce, now) > 0
            });
            assert_eq!(throttled, [true, expected[0], expected[1], false], "{entity:?}");
        }
    }
}

#[test]
fn changing_client_ids_do_not_evict_the_usage_of_their_user() {
    let mut quotas = quotas(1);
    limit(&mut quotas, true, PRODUCER_BYTE_RATE, 1_000.0);
    let first = quotas.client(ANONYMOUS, Some("first"), 0);
    quotas.record(first, Kind::Produce, 1e6, Instant::ZERO);
    for number in 0..2 * limits::QUOTA_CLIENTS_MAX as u64 {
        let client = quotas.client(ANONYMOUS, Some(&format!("c{number}")), number / 100);
        assert!(quotas.throttle_ms(client, Kind::Produce, Instant(number * 10)) > 0, "{number}");
    }
}

#[test]
fn changes_apply_immediately() {
    let mut quotas = quotas(1);
    limit(&mut quotas, false, CONSUMER_BYTE_RATE, 1_000.0);
    let client = quotas.client(ANONYMOUS, Some("a"), 0);
    quotas.record(client, Kind::Fetch, 20_000.0, Instant::ZERO);
    assert_eq!(quotas.throttle_ms(client, Kind::Fetch, Instant::ZERO), 10_000);
    assert_eq!(quotas.fetch_bytes_max(client), Some(10_000));
    limit(&mut quotas, false, CONSUMER_BYTE_RATE, 4_000.0);
    let client = quotas.client(ANONYMOUS, Some("a"), 0);
    assert_eq!(quotas.throttle_ms(client, Kind::Fetch, Instant::ZERO), 0);
    let entity = QuotaEntity { client_id: Some(QuotaName::Default), ..Default::default() };
    quotas.set(&entity, &BTreeMap::new());
    assert_eq!(quotas.client(ANONYMOUS, Some("a"), 0), Client::UNTRACKED);
}

#[test]
fn tracked_clients_are_bounded() {
    let mut quotas = quotas(1);
    limit(&mut quotas, false, PRODUCER_BYTE_RATE, 1_000.0);
    let first = quotas.client(ANONYMOUS, Some("first"), 0);
    quotas.record(first, Kind::Produce, 1e6, Instant::ZERO);
    for number in 0..limits::QUOTA_CLIENTS_MAX {
        quotas.client(ANONYMOUS, Some(&format!("c{number}")), 2_000 + number as u64);
    }
    assert_eq!(quotas.len(), limits::QUOTA_CLIENTS_MAX);
    assert_eq!(quotas.throttle_ms(first, Kind::Produce, Instant(2_000_000)), 0, "evicted handle has no quota");
    let again = quotas.client(ANONYMOUS, Some("first"), 20_000);
    assert_ne!(again, first);
    quotas.client(ANONYMOUS, Some("late"), 20_000 + IDLE_MS);
    assert_eq!(quotas.len(), limits::QUOTA_CLIENTS_MAX);
}

#[test]
fn client_id_memory_is_bounded() {
    let mut quotas = quotas(1);
    limit(&mut quotas, false, PRODUCER_BYTE_RATE, 1_000.0);
    let longest = i16::MAX as usize;
    let name = |number: usize| format!("{number:0longest$}");
    let max_clients = limits::QUOTA_NAMES_BYTES_MAX / (longest + "_ANONYMOUS".len());
    for number in 0..2 * max_clients {
        let client = quotas.client(ANONYMOUS, Some(&name(number)), number as u64);
        quotas.record(client, Kind::Produce, 1e6, Instant(number as u64 * 1_000));
        assert!(quotas.throttle_ms(client, Kind::Produce, Instant(number as u64 * 1_000)) > 0);
        assert!(quotas.len() <= max_clients);
    }
    assert_eq!(quotas.len(), max_clients);
}

#[test]
fn request_time_is_split_among_clients() {
    let mut quotas = quotas(1);
    limit(&mut quotas, false, REQUEST_PERCENTAGE, 1.0);
    assert!(quotas.measures_time());
    let a = quotas.client(ANONYMOUS, Some("a"), 0);
    let b = quotas.client(ANONYMOUS, Some("b"), 0);
    quotas.dispatched(a);
    quotas.charge_request_time(Micros(90_000), Instant::ZERO);
    assert_eq!(quotas.throttle_ms(a, Kind::Request, Instant::ZERO), 0, "0.9 percent of ten seconds");
    quotas.dispatched(a);
    quotas.dispatched(b);
    quotas.charge_request_time(Micros(60_000), Instant::ZERO);
    assert_eq!(quotas.throttle_ms(a, Kind::Request, Instant::ZERO), 1_000, "a window at most");
    assert_eq!(quotas.throttle_ms(b, Kind::Request, Instant::ZERO), 0);
    quotas.charge_request_time(Micros(1_000_000), Instant::ZERO);
    assert_eq!(quotas.throttle_ms(b, Kind::Request, Instant::ZERO), 0, "time without requests is not charged");
}

fn stats(quotas: &Quotas, kind: Kind, seconds: u64) -> Vec<QuotaStats> {
    let mut metrics = MetricsSnapshot::default();
    quotas.collect_stats(Instant(seconds * 1_000_000), &mut metrics);
    metrics.quotas[kind as usize].clone()
}

/// Charges produced bytes, and returns the log line that this causes.
fn produce(quotas: &mut Quotas, client_id: &str, bytes: f64, seconds: u64) -> Option<String> {
    let now = Instant(seconds * 1_000_000);
    let client = quotas.client(ANONYMOUS, Some(client_id), now.as_millis());
    quotas.record(client, Kind::Produce, bytes, now);
    quotas.throttle_ms(client, Kind::Produce, now);
    quotas.poll_log_line()
}

#[test]
fn stats_name_the_scope_of_the_quota_and_last_as_long_as_the_throttle() {
    for (per_user, user, client_id) in [(true, "ANONYMOUS", ""), (false, "", "a")] {
        let expected =
            |rate, throttle_ms| [QuotaStats { user: user.into(), client_id: client_id.into(), rate, throttle_ms }];
        let mut quotas = quotas(1);
        limit(&mut quotas, per_user, PRODUCER_BYTE_RATE, 1_000.0);
        produce(&mut quotas, "a", 5_000.0, 0);
        assert_eq!(stats(&quotas, Kind::Produce, 0), expected(500.0, 0.0));
        produce(&mut quotas, "a", 105_000.0, 0);
        assert_eq!(stats(&quotas, Kind::Produce, 0), expected(11_000.0, 100_000.0));
        assert_eq!(stats(&quotas, Kind::Produce, 99), expected(0.0, 100_000.0));
        assert_eq!(stats(&quotas, Kind::Produce, 100), []);

        limit(&mut quotas, per_user, CONTROLLER_MUTATION_RATE, 1.0);
        let client = quotas.client(ANONYMOUS, Some("a"), 0);
        quotas.charge_mutations(client, 20, false, Instant::ZERO);
        assert_eq!(stats(&quotas, Kind::Mutation, 0), expected(2.0, 9_000.0));
    }
}

#[test]
fn log_lines_and_stats_are_bounded() {
    let mut quotas = quotas(1);
    limit(&mut quotas, false, PRODUCER_BYTE_RATE, 1_000.0);
    let line = produce(&mut quotas, "a\n", 12_000.0, 0).unwrap();
    assert!(line.contains(r#""ANONYMOUS" with client id "a\n" for 2000 ms: producer_byte_rate=1000 "#), "{line}");
    assert_eq!([59, 60].map(|seconds| produce(&mut quotas, "a\n", 1e6, seconds).is_some()), [false, true]);

    let lines = (0..2 * QUOTA_STATS_MAX).filter_map(|number| produce(&mut quotas, &format!("{number}"), 12_000.0, 120));
    assert_eq!(lines.count(), throttles::LOG_LINES_MAX);
    let listed = stats(&quotas, Kind::Produce, 120);
    assert!(listed.len() == QUOTA_STATS_MAX && listed.iter().any(|it| it.client_id == "a\n"));
}
