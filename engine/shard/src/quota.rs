//! Client quotas (KIP-13, KIP-55, KIP-124, KIP-599): usage tracking and throttle times.
//!
//! Each shard measures its own connections. To enforce limits node-wide, shards broadcast new usage every
//! [`EXCHANGE_INTERVAL`] and count reported usage as their own. A client can overshoot for one such interval; the excess is
//! then counted, so the average rate holds.
//!
//! Invariants:
//! - Nothing is tracked while no quota is configured.
//! - Tracked clients and their ids are bounded in size; the least recently used client is evicted first.
//! - Quota changes apply immediately.
//! - A client always makes progress, however low its quota.

mod rate;
mod rules;
mod throttles;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_base::config::BrokerConfig;
use corelog_base::limits;
use corelog_base::metrics::{MetricsSnapshot, QuotaStats};
use corelog_base::types::{Instant, Micros, Principal};
use corelog_metadata::{MetadataImage, QuotaEntity, QuotaLimit};
use rate::{Rate, TokenBucket, Windows};
pub(crate) use rules::Kind;
use rules::{Level, Rules, config_key};
use throttles::{ThrottleLog, Throttles};

use crate::clients::shortened;
use crate::security::audit::Quoted;

/// Delay before new usage is reported to the other shards.
pub(crate) const EXCHANGE_INTERVAL: Micros = Micros::from_millis(100);

/// Idle time after which a client may be evicted. Same as in Kafka.
const IDLE_MS: u64 = 3_600_000;

/// Granularity of the LRU timestamps.
const LAST_USED_MS: u64 = 1_000;

/// Number of quota types limited by a [`Rate`]: all but mutations.
const RATES: usize = 3;

/// Generational handle to a tracked client. After eviction it behaves like [`Self::UNTRACKED`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Client {
    index: u32,
    generation: u32,
}

impl Client {
    /// A client without quotas.
    pub(crate) const UNTRACKED: Self = Self { index: u32::MAX, generation: 0 };
}

/// Usage since the last report, indexed by quota type.
pub(crate) type Usage = [f64; RATES];

/// Usage that one shard reports to the others, by the key of each slot.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsageReport(Vec<(String, Usage)>);

/// Quota state of one shard.
#[derive(Debug)]
pub(crate) struct Quotas {
    rules: Rules,
    /// Incremented when the rules change.
    version: u64,
    windows: Windows,
    mutation_windows: Windows,
    clients: Vec<Slot>,
    free: Vec<u32>,
    names: BTreeMap<String, u32>,
    /// Total length of the keys of `names`.
    names_bytes: usize,
    by_last_used: BTreeSet<(u64, u32)>,
    /// Reusable buffer for a key of `names`.
    key: String,
    is_single_shard: bool,
    /// Time of the next usage report; `None` if there is no new usage.
    exchange_at: Option<Instant>,
    unreported: BTreeSet<u32>,
    /// Clients of the requests dispatched since request time was last charged.
    dispatched: Vec<Client>,
    log: ThrottleLog,
}

/// A pair of user and client id. With one of them empty, it holds the usage that all such pairs have in common.
#[derive(Debug)]
struct Slot {
    generation: u32,
    name: String,
    last_used_ms: u64,
    /// Version of the rules from which `limits` was resolved.
    version: u64,
    /// By quota type: the slot that holds the usage, and the limit.
    limits: [Option<(Client, f64)>; 4],
    meters: Meters,
    unreported: Usage,
}

impl Slot {
    /// Returns the user and the client id. See [`Quotas::find`] for their encoding.
    fn names(&self) -> (&str, &str) {
        let mut characters = self.name.chars();
        let user_bytes = characters.next().map_or(0, |length| length as usize);
        let names = characters.as_str();
        names.split_at_checked(user_bytes).unwrap_or((names, ""))
    }
}

/// The arrays are indexed by quota type.
#[derive(Debug, Default)]
struct Meters {
    rates: [Rate; 4],
    throttles: [Option<Box<Throttles>>; 4],
    mutations: TokenBucket,
}

impl Quotas {
    /// Loads the quotas in `image`.
    pub(crate) fn new(image: &MetadataImage, config: &BrokerConfig, shards: u32) -> Self {
        let mut quotas = Self {
            rules: Rules::default(),
            version: 1,
            windows: windows(config.quotas.client_windows),
            mutation_windows: windows(config.quotas.mutation_windows),
            clients: Vec::new(),
            free: Vec::new(),
            names: BTreeMap::new(),
            names_bytes: 0,
            by_last_used: BTreeSet::new(),
            key: String::new(),
            is_single_shard: shards == 1,
            exchange_at: None,
            unreported: BTreeSet::new(),
            dispatched: Vec::new(),
            log: ThrottleLog::default(),
        };
        for (entity, limits) in image.quotas() {
            quotas.rules.set(entity, limits);
        }
        quotas
    }

    /// Replaces the quotas of `entity`.
    pub(crate) fn set(&mut self, entity: &QuotaEntity, limits: &BTreeMap<String, QuotaLimit>) {
        self.rules.set(entity, limits);
        self.version += 1;
    }

    /// Looks up or starts tracking a user's client id. Returns [`Client::UNTRACKED`] if no quota is configured.
    #[inline]
    pub(crate) fn client(&mut self, principal: &Principal, client_id: Option<&str>, now_ms: u64) -> Client {
        if !self.rules.has_any() {
            return Client::UNTRACKED;
        }

        let user = principal.name();
        let client_id = client_id.unwrap_or_default();
        let (client, is_renewed) = self.find(user, client_id, now_ms);

        let slot = &self.clients[client.index as usize];
        let is_evicted = |(owner, _): &(Client, f64)| self.clients[owner.index as usize].generation != owner.generation;
        if is_renewed || slot.version != self.version || slot.limits.iter().flatten().any(is_evicted) {
            self.resolve_limits(client, user, client_id, now_ms);
        }
        client
    }

    /// Caches, for each quota type, the client's limit and the slot that holds its usage.
    fn resolve_limits(&mut self, client: Client, user: &str, client_id: &str, now_ms: u64) {
        let mut limits = [None; 4];
        for kind in Kind::ALL {
            let Some((level, limit)) = self.rules.client_limit(kind, user, client_id) else { continue };
            let owner = match level {
                Level::UserClient => client,
                Level::User => self.find(user, "", now_ms).0,
                Level::Client => self.find("", client_id, now_ms).0,
            };

            if owner != client {
                // It must outlast the pairs that refer to it, or a flood of client ids would reset a user's usage.
                self.set_last_used(owner, now_ms + 1);
            }
            limits[kind as usize] = Some((owner, limit));
        }

        // Tracking the owners may have evicted the client itself.
        let version = self.version;
        if let Some(slot) = self.slot(client) {
            slot.version = version;
            slot.limits = limits;
        }
    }

    /// Like [`Self::find_key`], for a pair of user and client id.
    fn find(&mut self, user: &str, client_id: &str, now_ms: u64) -> (Client, bool) {
        let mut key = core::mem::take(&mut self.key);
        key.clear();
        // The first character encodes the length of the user name, so that no two pairs have the same key.
        key.push(char::from_u32(user.len() as u32).unwrap_or(char::MAX));
        key.extend([user, client_id]);
        let found = self.find_key(&key, now_ms);
        self.key = key;
        found
    }

    /// Returns the slot with this key, and whether its time of last use has advanced.
    fn find_key(&mut self, key: &str, now_ms: u64) -> (Client, bool) {
        let index = match self.names.get(key) {
            Some(index) => *index,
            None => self.track(key, now_ms),
        };

        let slot = &mut self.clients[index as usize];
        let is_renewed = now_ms.saturating_sub(slot.last_used_ms) >= LAST_USED_MS;
        let client = Client { index, generation: slot.generation };
        if is_renewed {
            self.set_last_used(client, now_ms);
        }
        (client, is_renewed)
    }

    fn set_last_used(&mut self, client: Client, ms: u64) {
        let before = core::mem::replace(&mut self.clients[client.index as usize].last_used_ms, ms);
        self.by_last_used.remove(&(before, client.index));
        self.by_last_used.insert((ms, client.index));
    }

    /// Allocates a slot, evicting one idle client and as many others as needed to stay within the limits.
    fn track(&mut self, name: &str, now_ms: u64) -> u32 {
        if let Some((last_ms, oldest)) = self.by_last_used.first().copied()
            && now_ms.saturating_sub(last_ms) >= IDLE_MS
        {
            self.evict(oldest);
        }

        while let Some((_, oldest)) = self.by_last_used.first().copied()
            && !self.has_capacity(name)
        {
            self.evict(oldest);
        }

        let slot = Slot {
            generation: 0,
            name: name.to_string(),
            last_used_ms: now_ms,
            version: 0,
            limits: [None; 4],
            meters: Meters::default(),
            unreported: [0.0; RATES],
        };
        let index = match self.free.pop() {
            Some(index) => {
                let generation = self.clients[index as usize].generation;
                self.clients[index as usize] = Slot { generation, ..slot };
                index
            }
            None => {
                self.clients.push(slot);
                u32::try_from(self.clients.len() - 1).expect("client count fits in u32")
            }
        };

        self.names.insert(name.to_string(), index);
        self.names_bytes += name.len();
        self.by_last_used.insert((now_ms, index));
        index
    }

    fn has_capacity(&self, name: &str) -> bool {
        self.names.len() < limits::QUOTA_CLIENTS_MAX && self.names_bytes + name.len() <= limits::QUOTA_NAMES_BYTES_MAX
    }

    fn evict(&mut self, index: u32) {
        let slot = &mut self.clients[index as usize];
        self.by_last_used.remove(&(slot.last_used_ms, index));
        self.names.remove(&slot.name);
        self.names_bytes -= slot.name.len();
        slot.name = String::new();
        self.unreported.remove(&index);

        // Invalidate outstanding handles.
        slot.generation = slot.generation.wrapping_add(1);
        slot.meters = Meters::default();
        self.free.push(index);
    }

    fn slot(&mut self, client: Client) -> Option<&mut Slot> {
        self.clients.get_mut(client.index as usize).filter(|slot| slot.generation == client.generation)
    }

    /// Returns the index of the slot that holds the client's usage, and its limit.
    fn limit(&mut self, client: Client, kind: Kind) -> Option<(usize, f64)> {
        let (owner, limit) = self.slot(client)?.limits[kind as usize]?;
        self.slot(owner).map(|_| (owner.index as usize, limit))
    }

    /// Records usage. A negative `amount` is a refund.
    pub(crate) fn record(&mut self, client: Client, kind: Kind, amount: f64, now: Instant) {
        let Some((index, _)) = self.limit(client, kind) else { return };
        let slot = &mut self.clients[index];
        slot.meters.rates[kind as usize].record(self.windows, amount, now.as_millis());
        if !self.is_single_shard {
            slot.unreported[kind as usize] += amount;
            self.unreported.insert(index as u32);
            self.exchange_at.get_or_insert(now + EXCHANGE_INTERVAL);
        }
    }

    /// Records a Produce request. Returns the time in milliseconds until the client is within its quota again.
    #[inline]
    pub(crate) fn record_produce(&mut self, client: Client, bytes: usize, now: Instant) -> u32 {
        let Some((index, limit)) = self.limit(client, Kind::Produce) else { return 0 };
        self.record(client, Kind::Produce, bytes as f64, now);
        let rate = &mut self.clients[index].meters.rates[Kind::Produce as usize];
        rate.excess_ms(self.windows, limit, now.as_millis()).min(i32::MAX as u64) as u32
    }

    /// Returns the rate and limit that apply to `client`, if any.
    fn rate(&mut self, client: Client, kind: Kind) -> Option<(&mut Rate, f64)> {
        let (index, limit) = self.limit(client, kind)?;
        Some((&mut self.clients[index].meters.rates[kind as usize], limit))
    }

    /// Returns the throttle time for a response to the client, and records it; 0 if the client is within its quota.
    pub(crate) fn throttle_ms(&mut self, client: Client, kind: Kind, now: Instant) -> u32 {
        let windows = self.windows;
        let Some((rate, limit)) = self.rate(client, kind) else { return 0 };
        let excess_ms = rate.excess_ms(windows, limit, now.as_millis());
        let max_ms = if kind == Kind::Request { windows.length_ms } else { i32::MAX as u64 };
        let throttle_ms = u32::try_from(excess_ms.min(max_ms)).unwrap_or(i32::MAX as u32);
        if throttle_ms > 0 {
            self.record_throttle(client, kind, throttle_ms, now);
        }
        throttle_ms
    }

    #[cold]
    fn record_throttle(&mut self, client: Client, kind: Kind, throttle_ms: u32, now: Instant) {
        let (index, limit) = self.limit(client, kind).expect("a throttled client has a quota");
        let throttles = self.clients[index].meters.throttles[kind as usize].get_or_insert_default();
        throttles.record(now, throttle_ms);

        if self.log.admit(now, throttles) {
            let (user, client_id) = self.clients[client.index as usize].names();
            self.log.lines.push_back(format!(
                "throttling user {} with client id {} for {throttle_ms} ms: {}={limit} is exceeded; \
                 see `corelog client list --throttled`",
                Quoted(user),
                Quoted(client_id),
                config_key(kind),
            ));
        }
    }

    /// Returns the next log line about a throttled client.
    #[inline]
    pub(crate) fn poll_log_line(&mut self) -> Option<String> {
        self.log.lines.pop_front()
    }

    /// Adds the quotas that have recent usage or throttle times.
    pub(crate) fn collect_stats(&self, now: Instant, metrics: &mut MetricsSnapshot) {
        for kind in Kind::ALL {
            let windows = if kind == Kind::Mutation { self.mutation_windows } else { self.windows };
            let mut active = Vec::new();
            for slot in &self.clients {
                let rate = slot.meters.rates[kind as usize].per_second(windows, now.as_millis());
                let throttle_ms = slot.meters.throttles[kind as usize].as_ref().map_or(0.0, |it| it.mean_ms(now));
                if rate > 0.0 || throttle_ms > 0.0 {
                    let (user, client_id) = slot.names();
                    active.push(QuotaStats { user, client_id, rate, throttle_ms });
                }
            }

            metrics.quotas_omitted += QuotaStats::limit(&mut active);
            for QuotaStats { user, client_id, rate, throttle_ms } in active {
                let user = shortened(user).into();
                let client_id = shortened(client_id).into();
                metrics.quotas[kind as usize].push(QuotaStats { user, client_id, rate, throttle_ms });
            }
        }
    }

    /// Charges a fetch response of `bytes` and decides whether its records are sent.
    ///
    /// As in Kafka, a response over quota is refunded and sent empty. The exception is a client with no other usage: it
    /// gets the records and is throttled afterwards, because a batch larger than the whole allowance could otherwise
    /// never be fetched.
    pub(crate) fn charge_fetch(&mut self, client: Client, bytes: usize, now: Instant) -> FetchDecision {
        let request_ms = self.throttle_ms(client, Kind::Request, now);
        let windows = self.windows;
        let has_used = self.rate(client, Kind::Fetch).is_some_and(|(rate, _)| rate.is_used(windows, now.as_millis()));
        self.record(client, Kind::Fetch, bytes as f64, now);
        let fetch_ms = self.throttle_ms(client, Kind::Fetch, now);
        let throttle_ms = fetch_ms.max(request_ms);
        let is_sent = request_ms == 0 && (fetch_ms == 0 || !has_used);
        if !is_sent {
            self.record(client, Kind::Fetch, -(bytes as f64), now);
        }
        FetchDecision { is_sent, throttle_ms }
    }

    /// Returns the largest fetch response that the client's quota permits.
    pub(crate) fn fetch_bytes_max(&mut self, client: Client) -> Option<usize> {
        let (_, limit) = self.limit(client, Kind::Fetch)?;
        let windows = Windows { count: self.windows.count.saturating_sub(1), ..self.windows };
        Some((limit * windows.span_s()) as usize)
    }

    /// Charges the creation or deletion of `partitions`. If `strict`, rejects it while the quota is exhausted.
    pub(crate) fn charge_mutations(
        &mut self,
        client: Client,
        partitions: usize,
        strict: bool,
        now: Instant,
    ) -> MutationDecision {
        let Some((index, limit)) = self.limit(client, Kind::Mutation) else { return MutationDecision::default() };
        let windows = self.mutation_windows;
        let meters = &mut self.clients[index].meters;
        let (granted, wait_ms) = meters.mutations.take(windows, limit, partitions as f64, strict, now.as_millis());
        if granted {
            meters.rates[Kind::Mutation as usize].record(windows, partitions as f64, now.as_millis());
        }

        let throttle_ms = u32::try_from(wait_ms).unwrap_or(u32::MAX).min(i32::MAX as u32);
        if throttle_ms > 0 {
            self.record_throttle(client, Kind::Mutation, throttle_ms, now);
        }
        MutationDecision { rejected: !granted, throttle_ms }
    }

    /// Returns `true` if any `request_percentage` quota exists.
    pub(crate) fn measures_time(&self) -> bool {
        self.rules.has(Kind::Request)
    }

    /// Registers a request for the next [`Self::charge_request_time`].
    pub(crate) fn dispatched(&mut self, client: Client) {
        if client != Client::UNTRACKED && self.dispatched.len() < limits::REQUESTS_PER_ITERATION_MAX {
            self.dispatched.push(client);
        }
    }

    /// Divides `elapsed` evenly among the requests dispatched since the previous call.
    pub(crate) fn charge_request_time(&mut self, elapsed: Micros, now: Instant) {
        let dispatched = core::mem::take(&mut self.dispatched);
        let per_request_us = elapsed.0 as f64 / dispatched.len().max(1) as f64;

        // Convert microseconds to percent of a second.
        for client in &dispatched {
            self.record(*client, Kind::Request, per_request_us / 10_000.0, now);
        }

        // Keep the allocation.
        self.dispatched = dispatched;
        self.dispatched.clear();
    }

    /// Returns the monotonic time of the next usage report.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.exchange_at
    }

    /// Takes the usage report for the other shards, if it is due.
    pub(crate) fn poll_report(&mut self, now: Instant) -> Option<UsageReport> {
        self.exchange_at.take_if(|at| *at <= now)?;
        let mut clients = Vec::with_capacity(self.unreported.len());
        for index in core::mem::take(&mut self.unreported) {
            let slot = &mut self.clients[index as usize];
            clients.push((slot.name.clone(), core::mem::take(&mut slot.unreported)));
        }
        Some(UsageReport(clients))
    }

    /// Records the usage reported by another shard.
    pub(crate) fn handle_report(&mut self, report: &UsageReport, now: Instant) {
        let now_ms = now.as_millis();
        for (key, usage) in &report.0 {
            let index = self.find_key(key, now_ms).0.index as usize;
            let rates = self.clients[index].meters.rates.iter_mut();
            for (rate, amount) in rates.zip(usage).filter(|(_, amount)| **amount != 0.0) {
                rate.record(self.windows, *amount, now_ms);
            }
        }
    }

    /// Returns the number of tracked clients.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.names.len()
    }
}

/// Quota decision for a fetch response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FetchDecision {
    /// Whether the response includes its records.
    pub(crate) is_sent: bool,
    pub(crate) throttle_ms: u32,
}

/// Quota decision for creating or deleting partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MutationDecision {
    pub(crate) rejected: bool,
    pub(crate) throttle_ms: u32,
}

/// Converts and clamps the configured window count and length.
fn windows((count, length_s): (u32, u32)) -> Windows {
    Windows { count: count.clamp(1, limits::QUOTA_WINDOWS_MAX), length_ms: u64::from(length_s.max(1)) * 1_000 }
}

#[cfg(test)]
mod tests;
