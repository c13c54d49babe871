//! Request counts, sizes, errors and throttle times by API, and latency from receipt of the frame until the response is
//! queued for sending.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;

use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::{ErrorCode, ErrorCounts};

use super::Histogram;
use crate::types::Instant;

/// Upper bound (exclusive) on API versions.
pub const VERSIONS_MAX: usize = 24;
/// Upper bound (exclusive) on API keys.
const KEYS: usize = 128;
/// Index of an unsupported API.
const NONE: u8 = u8::MAX;

/// Maps an API key to its index in [`ApiKey::ALL`].
const API_INDEXES: [u8; KEYS] = {
    let mut indexes = [NONE; KEYS];
    let mut index = 0;
    while index < ApiKey::ALL.len() {
        let api = ApiKey::ALL[index];
        assert!(api.max_version() < VERSIONS_MAX as i16);
        indexes[api.key() as usize] = index as u8;
        index += 1;
    }
    assert!(ApiKey::ALL.len() < NONE as usize);
    indexes
};

/// API, version, size and arrival time of a request whose header is not yet validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Received {
    at: Instant,
    bytes: u32,
    index: u8,
    version: u8,
}

impl Received {
    /// Reads the API key and version from the start of `frame`.
    #[inline]
    pub fn new(frame: &[u8], at: Instant) -> Self {
        let Some([key, key_low, version, version_low]) = frame.first_chunk().copied() else {
            return Self { at, bytes: 0, index: NONE, version: 0 };
        };
        let key = usize::from(u16::from_be_bytes([key, key_low]));
        let version = u16::from_be_bytes([version, version_low]);
        Self {
            at,
            bytes: frame.len() as u32,
            index: API_INDEXES.get(key).copied().unwrap_or(NONE),
            version: u8::try_from(version).unwrap_or(u8::MAX),
        }
    }
}

/// Request statistics of one API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApiStats {
    /// Completed requests, indexed by version.
    pub versions: [u64; VERSIONS_MAX],
    /// Latency in microseconds.
    pub latency: Histogram,
    /// Request size in bytes, without the length prefix.
    pub bytes: Histogram,
    /// Throttle time in milliseconds.
    pub throttle: Histogram,
    /// Occurrences of [`ErrorCode::NONE`] in responses.
    successes: u64,
    /// Occurrences of the other codes.
    failures: BTreeMap<ErrorCode, u64>,
}

impl ApiStats {
    /// Iterates over the error codes that occurred in responses, including [`ErrorCode::NONE`], with their counts.
    pub fn errors(&self) -> impl Iterator<Item = (ErrorCode, u64)> {
        let successes = if self.successes > 0 { Some((ErrorCode::NONE, self.successes)) } else { None };
        successes.into_iter().chain(self.failures.iter().map(|(code, count)| (*code, *count)))
    }

    #[cold]
    fn record_failures(&mut self, code: ErrorCode, count: u64) {
        *self.failures.entry(code).or_default() += count;
    }
}

/// Request statistics of all APIs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestStats {
    /// In the order of [`ApiKey::ALL`].
    apis: Box<[ApiStats]>,
}

impl Default for RequestStats {
    fn default() -> Self {
        Self { apis: ApiKey::ALL.iter().map(|_| ApiStats::default()).collect() }
    }
}

impl RequestStats {
    /// Records a completed request.
    #[inline]
    pub fn record(&mut self, request: Received, now: Instant) {
        let Some(api) = self.apis.get_mut(usize::from(request.index)) else { return };
        // ApiVersions gets a response even for an unknown version.
        if let Some(version) = api.versions.get_mut(usize::from(request.version)) {
            *version += 1;
        }
        api.latency.record(now.saturating_duration_since(request.at).0);
        api.bytes.record(request.bytes.into());
    }

    /// Records the error codes and the throttle time of a response.
    #[inline]
    pub fn record_response(&mut self, api: ApiKey, errors: &ErrorCounts, throttle_ms: u32) {
        let api = &mut self.apis[usize::from(API_INDEXES[api.key() as usize])];
        api.throttle.record(throttle_ms.into());
        api.successes += u64::from(errors.none);
        for &(code, count) in &errors.others {
            api.record_failures(code, count.into());
        }
    }

    /// Adds the statistics of another shard.
    pub fn add(&mut self, other: &Self) {
        for (ours, theirs) in self.apis.iter_mut().zip(&other.apis) {
            for (ours, theirs) in ours.versions.iter_mut().zip(&theirs.versions) {
                *ours += theirs;
            }
            ours.latency.add(&theirs.latency);
            ours.bytes.add(&theirs.bytes);
            ours.throttle.add(&theirs.throttle);
            ours.successes += theirs.successes;
            for (code, count) in &theirs.failures {
                ours.record_failures(*code, *count);
            }
        }
    }

    /// Iterates over the APIs with at least one request.
    pub fn iter(&self) -> impl Iterator<Item = (ApiKey, &ApiStats)> {
        let all = ApiKey::ALL.iter().copied().zip(&self.apis);
        all.filter(|(_, stats)| stats.latency.count() > 0 || stats.throttle.count() > 0)
    }

    /// Returns the statistics of `api`.
    pub fn get(&self, api: ApiKey) -> &ApiStats {
        &self.apis[usize::from(API_INDEXES[api.key() as usize])]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(key: i16, version: i16) -> [u8; 4] {
        let [a, b] = key.to_be_bytes();
        let [c, d] = version.to_be_bytes();
        [a, b, c, d]
    }

    #[test]
    fn counts_by_api_and_version() {
        let mut requests = RequestStats::default();
        for (frame, now) in [
            (&frame(0, 9)[..], 1_500),
            (&frame(0, 13), 1_100),
            (&frame(18, 3), 1_000),
            (&frame(18, 99), 1_000),
            (&frame(18, -1), 1_000),
            (&frame(0, 9), 900),
            (&frame(127, 0), 1_000),
            (&frame(-1, 0), 1_000),
            (&frame(0, 9)[..3], 1_000),
            (&[], 1_000),
        ] {
            requests.record(Received::new(frame, Instant(1_000)), Instant(now));
        }
        let counted: alloc::vec::Vec<_> = requests
            .iter()
            .map(|(api, stats)| (api, stats.latency.count(), stats.versions.iter().sum::<u64>()))
            .collect();
        assert_eq!(counted, [(ApiKey::Produce, 3, 3), (ApiKey::ApiVersions, 3, 1)]);
        let produce = requests.get(ApiKey::Produce);
        assert_eq!((produce.versions[9], produce.versions[13], produce.latency.sum_us()), (2, 1, 600));
        assert_eq!(produce.bytes.sum_us(), 12);
        requests.record_response(ApiKey::Produce, &ErrorCounts { none: 3, others: alloc::vec![(ErrorCode(6), 1)] }, 7);
        let mut twice = requests.clone();
        twice.add(&requests);
        let produce = twice.get(ApiKey::Produce);
        assert_eq!((produce.versions[9], produce.bytes.sum_us(), produce.throttle.sum_us()), (4, 24, 14));
        assert!(produce.errors().eq([(ErrorCode::NONE, 6), (ErrorCode(6), 2)]));
    }
}
