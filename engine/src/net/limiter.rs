//! Connection limits: count and creation rate, in total, per listener and per address (KIP-402, KIP-612).
//!
//! One limiter serves the whole node. A connection counts until its permit is dropped, and changed limits affect only
//! new connections. A rate limit delays a connection by a bounded time or rejects it; rejected connections consume no
//! rate. Reactors update limits and drop permits without locking.

use std::collections::HashMap;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use corelog_base::config::{ConnectionBounds, ListenerBounds};
use corelog_base::types::ListenerId;

use crate::runtime::slot::Slot;

/// Burst allowance, as a time span at the configured rate.
const BURST_US: u64 = 1_000_000;

/// Longest delay before a connection is rejected instead. Below the usual client timeout of ten seconds.
const DELAY_US_MAX: u64 = 5_000_000;

/// Addresses with tracked rates. When the table is full of active entries, others are subject only to the total rate.
const ADDRESSES_MAX: usize = 10_000;

/// Minimum interval between prunings of the rate table.
const PRUNE_INTERVAL_US: u64 = 1_000_000;

/// Minimum size of the count table before addresses without connections are pruned.
const PRUNE_THRESHOLD_MIN: usize = 1024;

/// Handle for passing new limits to the limiter. Clones refer to the same limiter; only one thread may set at a time.
#[derive(Clone, Debug, Default)]
pub struct ConnectionQuota(Arc<Slot<Bounds>>);

#[derive(Debug)]
struct Bounds {
    total_max: usize,
    per_ip_max: usize,
    by_address: HashMap<IpAddr, usize>,
    /// Overrides given by host name, as resolved so far.
    resolved: Arc<Slot<Vec<(IpAddr, usize)>>>,
    rate_max: usize,
    ip_rate_max: Option<u32>,
    ip_rates: HashMap<IpAddr, u32>,
    listeners: Vec<ListenerBounds>,
}

/// The limit that a new connection exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejection {
    /// `max.connections`, or the open file limit.
    #[error("the limit of {0} connections is reached")]
    Total(usize),
    /// `listener.name.<name>.max.connections`.
    #[error("the limit of {0} connections on this listener is reached")]
    Listener(usize),
    /// `max.connections.per.ip` or its override.
    #[error("the limit of {0} connections from this address is reached")]
    Address(usize),
    /// `max.connection.creation.rate`, or the address's `connection_creation_rate` quota.
    #[error("the connection creation rate is exceeded")]
    Rate,
}

/// Counts one connection against the limits until dropped.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    /// The counters of the node, the listener and the address.
    counters: [Arc<AtomicUsize>; 3],
}

impl ConnectionPermit {
    fn new(counters: [&Arc<AtomicUsize>; 3]) -> Self {
        Self {
            counters: counters.map(|open| {
                open.fetch_add(1, Ordering::Relaxed);
                Arc::clone(open)
            }),
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        for open in &self.counters {
            open.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl ConnectionQuota {
    /// Replaces the limits. Overrides given by host name apply once a background thread has resolved them.
    pub fn set(&self, bounds: &ConnectionBounds) {
        let addresses = |text: &str| text.parse::<IpAddr>().ok();
        let (literals, names): (Vec<_>, Vec<_>) =
            bounds.per_ip_overrides.iter().cloned().partition(|(host, _)| addresses(host).is_some());
        let by_address = literals.iter().filter_map(|(host, max)| Some((addresses(host)?.to_canonical(), *max)));
        let resolved = Arc::new(Slot::default());
        self.0.replace(Some(Box::new(Bounds {
            total_max: bounds.total_max,
            per_ip_max: bounds.per_ip_max,
            by_address: by_address.collect(),
            resolved: Arc::clone(&resolved),
            rate_max: bounds.rate_max,
            ip_rate_max: bounds.ip_rates.iter().find(|(ip, _)| ip.is_none()).map(|(_, rate)| *rate),
            ip_rates: (bounds.ip_rates.iter())
                .filter_map(|(ip, rate)| Some((ip.as_ref()?.to_canonical(), *rate)))
                .collect(),
            listeners: bounds.listeners.clone(),
        })));
        if !names.is_empty() {
            let thread = thread::Builder::new().name("resolver".to_owned()).spawn(move || resolve(&names, &resolved));
            if let Err(error) = thread {
                tracing::warn!("max.connections.per.ip.overrides: cannot start the resolver thread: {error}");
            }
        }
    }
}

/// Resolves host names, publishing the accumulated result after each.
fn resolve(names: &[(String, usize)], resolved: &Slot<Vec<(IpAddr, usize)>>) {
    let mut known = Vec::new();
    for (name, max) in names {
        match (name.as_str(), 0).to_socket_addrs() {
            Ok(found) => {
                known.extend(found.map(|address| (address.ip().to_canonical(), *max)));
                resolved.replace(Some(Box::new(known.clone())));
            }
            Err(error) => tracing::warn!("max.connections.per.ip.overrides: cannot resolve {name}: {error}"),
        }
    }
}

/// The connections of one listener.
#[derive(Default)]
struct ListenerUsage {
    open: Arc<AtomicUsize>,
    /// Theoretical arrival time of the next connection.
    next_us: u64,
}

/// Admits and counts the connections of a node.
pub(crate) struct ConnectionLimiter {
    quota: ConnectionQuota,
    /// Hard limit, independent of the configured ones.
    capacity: usize,
    /// `None` until limits are first set.
    bounds: Option<Box<Bounds>>,
    open: Arc<AtomicUsize>,
    /// Indexed by [`ListenerId`].
    by_listener: Vec<ListenerUsage>,
    by_address: HashMap<IpAddr, Arc<AtomicUsize>>,
    /// Size of `by_address` that triggers pruning.
    prune_at: usize,
    /// Theoretical arrival time of the next connection (generic cell rate algorithm).
    next_us: u64,
    /// The same for each rate-limited address.
    next_by_address_us: HashMap<IpAddr, u64>,
    /// Earliest time of the next pruning of `next_by_address_us`.
    prune_at_us: u64,
}

impl ConnectionLimiter {
    pub(crate) fn new(quota: ConnectionQuota, capacity: usize) -> Self {
        Self {
            quota,
            capacity,
            bounds: None,
            open: Arc::default(),
            by_listener: (0..=u8::MAX).map(|_| ListenerUsage::default()).collect(),
            by_address: HashMap::new(),
            prune_at: PRUNE_THRESHOLD_MIN,
            next_us: 0,
            next_by_address_us: HashMap::new(),
            prune_at_us: 0,
        }
    }

    /// Admits a connection from `address`, returning its permit and the time at which to start serving it.
    pub(crate) fn admit(
        &mut self,
        listener: ListenerId,
        address: IpAddr,
        now_us: u64,
    ) -> Result<(ConnectionPermit, u64), Rejection> {
        let address = address.to_canonical();
        self.apply_updates();

        let index = usize::from(listener.0);
        let own = self.bounds.as_ref().and_then(|bounds| bounds.listeners.get(index)).copied().unwrap_or_default();
        let total_max = match &self.bounds {
            Some(bounds) if !own.is_protected => bounds.total_max.min(self.capacity),
            Some(_) | None => self.capacity,
        };
        if self.open.load(Ordering::Relaxed) >= total_max {
            return Err(Rejection::Total(total_max));
        }
        if let Some(max) = own.total_max
            && self.by_listener[index].open.load(Ordering::Relaxed) >= max
        {
            return Err(Rejection::Listener(max));
        }

        let mut serve_at_us = now_us;
        if let Some(bounds) = &self.bounds {
            let max = bounds.by_address.get(&address).copied().unwrap_or(bounds.per_ip_max);
            if self.by_address.get(&address).map_or(0, |open| open.load(Ordering::Relaxed)) >= max {
                return Err(Rejection::Address(max));
            }
            let rates = Rates {
                node: if own.is_protected { None } else { Some(bounds.rate_max as u64) },
                listener: own.rate_max.map(|rate| rate as u64),
                address: bounds.ip_rates.get(&address).copied().or(bounds.ip_rate_max).map(u64::from),
            };
            serve_at_us = self.reserve(index, address, rates, now_us).ok_or(Rejection::Rate)?;
        }
        if self.by_address.len() >= self.prune_at {
            self.by_address.retain(|_, open| open.load(Ordering::Relaxed) > 0);
            self.prune_at = PRUNE_THRESHOLD_MIN.max(2 * self.by_address.len());
        }
        let counters = [&self.open, &self.by_listener[index].open, self.by_address.entry(address).or_default()];
        Ok((ConnectionPermit::new(counters), serve_at_us))
    }

    /// Applies pending limit updates.
    fn apply_updates(&mut self) {
        if let Some(bounds) = self.quota.0.take() {
            self.bounds = Some(bounds);
            self.next_by_address_us.clear();
        }
        if let Some(bounds) = &mut self.bounds
            && let Some(found) = bounds.resolved.take()
        {
            bounds.by_address.extend(*found);
        }
    }

    /// Reserves the earliest time that all rates allow. Returns `None` if the delay would be too long.
    fn reserve(&mut self, listener: usize, address: IpAddr, rates: Rates, now_us: u64) -> Option<u64> {
        if self.next_by_address_us.len() >= ADDRESSES_MAX && now_us >= self.prune_at_us {
            self.prune_at_us = now_us + PRUNE_INTERVAL_US;
            self.next_by_address_us.retain(|_, next_us| *next_us > now_us);
        }
        let global = rates.node.map(|rate| Reservation::next(self.next_us, rate, now_us));
        let usage = &mut self.by_listener[listener];
        let per_listener = rates.listener.map(|rate| Reservation::next(usage.next_us, rate, now_us));
        let known_us = self.next_by_address_us.get(&address).copied();
        let is_tracked = known_us.is_some() || self.next_by_address_us.len() < ADDRESSES_MAX;
        let per_address = match rates.address {
            Some(rate) if is_tracked => Some(Reservation::next(known_us.unwrap_or(0), rate, now_us)),
            _ => None,
        };

        let at_us =
            [&global, &per_listener, &per_address].into_iter().flatten().map(|it| it.at_us).fold(now_us, u64::max);
        if at_us - now_us > DELAY_US_MAX {
            return None;
        }

        if let Some(reservation) = global {
            self.next_us = reservation.next_us;
        }
        if let Some(reservation) = per_listener {
            usage.next_us = reservation.next_us;
        }
        if let Some(reservation) = per_address {
            self.next_by_address_us.insert(address, reservation.next_us);
        }
        Some(at_us)
    }
}

/// The rate limits that apply to one connection, per second.
#[derive(Clone, Copy)]
struct Rates {
    node: Option<u64>,
    listener: Option<u64>,
    address: Option<u64>,
}

/// A reservation under a rate limit.
struct Reservation {
    /// When the connection may be served.
    at_us: u64,
    /// The updated theoretical arrival time.
    next_us: u64,
}

impl Reservation {
    /// Computes the next reservation from the theoretical arrival time `next_us`.
    fn next(next_us: u64, rate: u64, now_us: u64) -> Self {
        let rate_us = 1_000_000 / rate.max(1);
        let arrival_us = next_us.max(now_us);
        let at_us = arrival_us.saturating_sub(BURST_US.saturating_sub(rate_us)).max(now_us);
        Self { at_us, next_us: arrival_us.saturating_add(rate_us) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: usize = i32::MAX as usize;
    const FIRST: ListenerId = ListenerId(0);

    fn limiter(total_max: usize, per_ip_max: usize, overrides: &[(&str, usize)], rate_max: usize) -> ConnectionLimiter {
        with_bounds(&bounds(total_max, per_ip_max, overrides, rate_max))
    }

    fn with_bounds(bounds: &ConnectionBounds) -> ConnectionLimiter {
        let quota = ConnectionQuota::default();
        quota.set(bounds);
        ConnectionLimiter::new(quota, NONE)
    }

    fn bounds(total_max: usize, per_ip_max: usize, overrides: &[(&str, usize)], rate_max: usize) -> ConnectionBounds {
        let per_ip_overrides = overrides.iter().map(|(host, max)| (host.to_string(), *max)).collect();
        ConnectionBounds { total_max, per_ip_max, per_ip_overrides, rate_max, ..ConnectionBounds::default() }
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn dropped_permit_frees_capacity() {
        for mut limiter in [limiter(2, NONE, &[], NONE), ConnectionLimiter::new(ConnectionQuota::default(), 2)] {
            let first = limiter.admit(FIRST, ip("10.0.0.1"), 0).unwrap();
            let _second = limiter.admit(FIRST, ip("10.0.0.2"), 0).unwrap();
            assert_eq!(limiter.admit(FIRST, ip("10.0.0.3"), 0).unwrap_err(), Rejection::Total(2));
            drop(first);
            let _third = limiter.admit(FIRST, ip("10.0.0.3"), 0).unwrap();
            assert_eq!(limiter.admit(FIRST, ip("10.0.0.4"), 0).unwrap_err(), Rejection::Total(2));
        }
    }

    #[test]
    fn limits_apply_per_address() {
        let mut limiter = limiter(NONE, 1, &[("10.0.0.9", 2), ("10.0.0.8", 0)], NONE);
        let mut permits =
            vec![limiter.admit(FIRST, ip("10.0.0.1"), 0).unwrap(), limiter.admit(FIRST, ip("10.0.0.2"), 0).unwrap()];
        assert_eq!(limiter.admit(FIRST, ip("10.0.0.1"), 0).unwrap_err(), Rejection::Address(1));
        assert_eq!(
            limiter.admit(FIRST, ip("::ffff:10.0.0.1"), 0).unwrap_err(),
            Rejection::Address(1),
            "IPv4-mapped address"
        );
        assert_eq!(limiter.admit(FIRST, ip("10.0.0.8"), 0).unwrap_err(), Rejection::Address(0));
        permits.extend([
            limiter.admit(FIRST, ip("10.0.0.9"), 0).unwrap(),
            limiter.admit(FIRST, ip("10.0.0.9"), 0).unwrap(),
        ]);
        assert_eq!(limiter.admit(FIRST, ip("10.0.0.9"), 0).unwrap_err(), Rejection::Address(2));
        limiter.quota.set(&bounds(NONE, 3, &[], NONE));
        permits.push(limiter.admit(FIRST, ip("10.0.0.9"), 0).unwrap());
        assert_eq!(limiter.admit(FIRST, ip("10.0.0.9"), 0).unwrap_err(), Rejection::Address(3));
    }

    #[test]
    fn limits_apply_per_listener() {
        let limited = ListenerBounds { total_max: Some(1), ..ListenerBounds::default() };
        let protected = ListenerBounds { rate_max: Some(4), is_protected: true, ..ListenerBounds::default() };
        let listeners = vec![limited, ListenerBounds::default(), protected];
        let mut limiter = with_bounds(&ConnectionBounds { listeners, ..bounds(2, NONE, &[], 2) });
        let mut admit = |listener| limiter.admit(ListenerId(listener), ip("10.0.0.1"), 0);

        let _first = admit(0).unwrap();
        assert_eq!(admit(0).unwrap_err(), Rejection::Listener(1));
        let _second = admit(1).unwrap();
        assert_eq!(admit(1).unwrap_err(), Rejection::Total(2));

        // Both limits of the node are used up, and only the listener's own rate applies.
        assert_eq!([(); 5].map(|()| admit(2).unwrap().1), [0, 0, 0, 0, 250_000]);
    }

    #[test]
    fn idle_addresses_are_pruned() {
        let mut limiter = limiter(NONE, NONE, &[], NONE);
        let kept = limiter.admit(FIRST, ip("10.0.0.1"), 0).unwrap();
        for number in 0..10 * PRUNE_THRESHOLD_MIN as u32 {
            limiter.admit(FIRST, IpAddr::from(number.to_be_bytes()), 0).unwrap();
        }
        assert!(limiter.by_address.len() <= PRUNE_THRESHOLD_MIN && limiter.by_address.contains_key(&ip("10.0.0.1")));
        drop(kept);
        assert_eq!(limiter.open.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn host_names_are_resolved() {
        let mut limiter = limiter(NONE, NONE, &[], NONE);
        assert!(limiter.admit(FIRST, ip("127.0.0.1"), 0).is_ok());
        let resolved = Arc::clone(&limiter.bounds.as_ref().unwrap().resolved);
        let names = [("localhost".to_owned(), 0)];
        resolve(&names, &resolved);
        let local = ["127.0.0.1", "::1"].map(|text| limiter.admit(FIRST, ip(text), 0).err());
        assert!(local.contains(&Some(Rejection::Address(0))), "{local:?}");
        limiter.quota.set(&bounds(NONE, NONE, &[], NONE));
        resolve(&names, &resolved);
        assert!(limiter.admit(FIRST, ip("127.0.0.1"), 0).is_ok(), "stale lookup must be ignored");
    }

    #[test]
    fn connections_beyond_the_burst_are_delayed() {
        let mut limiter = limiter(NONE, NONE, &[], 10);
        let mut permits = Vec::new();
        let mut admit = |now_us| {
            let (permit, serve_at_us) = limiter.admit(FIRST, ip("10.0.0.1"), now_us).unwrap();
            permits.push(permit);
            serve_at_us
        };
        let start = 5_000_000;
        let times: Vec<u64> = (0..13).map(|_| admit(start) - start).collect();
        assert_eq!(times, [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 100_000, 200_000, 300_000]);
        assert_eq!(admit(start + 60_000_000), start + 60_000_000, "no delay after an idle period");
    }

    #[test]
    fn rates_apply_per_address() {
        let ip_rates = vec![(Some(ip("10.0.0.1")), 2), (None, 5)];
        let mut limiter = with_bounds(&ConnectionBounds { ip_rates, ..bounds(NONE, NONE, &[], NONE) });
        let start = 5_000_000;
        let mut permits = Vec::new();
        let mut admit = |address: &str| {
            let (permit, serve_at_us) = limiter.admit(FIRST, ip(address), start).unwrap();
            permits.push(permit);
            serve_at_us - start
        };
        assert_eq!([admit("10.0.0.1"), admit("::ffff:10.0.0.1"), admit("10.0.0.1")], [0, 0, 500_000]);
        let others: Vec<u64> = (0..6).map(|_| admit("10.0.0.2")).collect();
        assert_eq!(others, [0, 0, 0, 0, 0, 200_000]);
        assert_eq!(admit("10.0.0.3"), 0, "each address on its own");
    }

    #[test]
    fn rejected_connections_consume_no_rate() {
        for per_address in [false, true] {
            let rate_max = if per_address { NONE } else { 2 };
            let ip_rates = if per_address { vec![(None, 2)] } else { Vec::new() };
            let mut limiter = with_bounds(&ConnectionBounds { ip_rates, ..bounds(NONE, NONE, &[], rate_max) });
            let mut late_us = 0;
            let mut rejected = 0;
            for _ in 0..10_000 {
                match limiter.admit(FIRST, ip("10.0.0.1"), 7) {
                    Ok((_, serve_at_us)) => late_us = late_us.max(serve_at_us - 7),
                    Err(rejection) => {
                        assert_eq!(rejection, Rejection::Rate);
                        rejected += 1;
                    }
                }
            }
            assert_eq!((late_us, rejected), (DELAY_US_MAX, 10_000 - 12), "two per second plus a burst of two");
            let (_, serve_at_us) = limiter.admit(FIRST, ip("10.0.0.1"), 1_000_007).unwrap();
            assert_eq!(serve_at_us, DELAY_US_MAX + 500_007, "only admitted connections add delay");
        }
    }

    #[test]
    fn rate_table_is_bounded() {
        let mut limiter = with_bounds(&ConnectionBounds { ip_rates: vec![(None, 1)], ..bounds(NONE, NONE, &[], NONE) });
        let address = |number: u32| IpAddr::from(number.to_be_bytes());
        for number in 0..ADDRESSES_MAX as u32 + 50 {
            assert_eq!(limiter.admit(FIRST, address(number), 1).unwrap().1, 1);
        }
        assert_eq!(limiter.next_by_address_us.len(), ADDRESSES_MAX);
        assert_eq!(limiter.admit(FIRST, address(0), 1).unwrap().1, 1_000_001, "tracked addresses stay limited");
        limiter.admit(FIRST, address(u32::MAX), 1_000_001).unwrap();
        assert_eq!(limiter.next_by_address_us.len(), 2);
    }
}
