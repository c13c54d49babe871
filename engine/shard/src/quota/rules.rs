//! Resolves a client's quota with Kafka's precedence rules (KIP-55).

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};

pub(crate) use corelog_base::metrics::QuotaKind as Kind;
use corelog_metadata::controller::{
    CONSUMER_BYTE_RATE, CONTROLLER_MUTATION_RATE, PRODUCER_BYTE_RATE, REQUEST_PERCENTAGE,
};
use corelog_metadata::{QuotaEntity, QuotaLimit, QuotaName};

/// Returns the key with which a quota is configured.
pub(crate) fn config_key(kind: Kind) -> &'static str {
    match kind {
        Kind::Produce => PRODUCER_BYTE_RATE,
        Kind::Fetch => CONSUMER_BYTE_RATE,
        Kind::Request => REQUEST_PERCENTAGE,
        Kind::Mutation => CONTROLLER_MUTATION_RATE,
    }
}

/// Scope over which usage is summed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Level {
    /// All connections of the user with the same client id.
    UserClient,
    /// All connections with the same client id, of any user.
    Client,
    /// All clients of the user.
    User,
}

/// Configured user and client quotas.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rules {
    limits: BTreeMap<QuotaEntity, [Option<f64>; 4]>,
    /// Number of quotas per type, cached because the reactor checks it on every event.
    counts: [usize; 4],
}

impl Rules {
    /// Returns `true` if any quota is configured.
    pub(crate) fn has_any(&self) -> bool {
        !self.limits.is_empty()
    }

    /// Returns `true` if any quota of this type is configured.
    pub(crate) fn has(&self, kind: Kind) -> bool {
        self.counts[kind as usize] > 0
    }

    /// Replaces the quotas of `entity`. IP quotas are skipped; the listener enforces them.
    pub(crate) fn set(&mut self, entity: &QuotaEntity, limits: &BTreeMap<String, QuotaLimit>) {
        if entity.ip.is_some() {
            return;
        }

        let by_kind = Kind::ALL.map(|kind| limits.get(config_key(kind)).map(|limit| limit.value()));
        let before = if by_kind.iter().any(Option::is_some) {
            self.limits.insert(entity.clone(), by_kind)
        } else {
            self.limits.remove(entity)
        };

        for (kind, count) in self.counts.iter_mut().enumerate() {
            *count += usize::from(by_kind[kind].is_some());
            *count -= usize::from(before.is_some_and(|before| before[kind].is_some()));
        }
    }

    /// Returns the scope and limit of the most specific quota that matches a user name and client id.
    pub(crate) fn client_limit(&self, kind: Kind, user: &str, client: &str) -> Option<(Level, f64)> {
        let principal = || Some(QuotaName::Named(user.to_string()));
        let default = || Some(QuotaName::Default);
        let get = |user: Option<QuotaName>, client_id: Option<QuotaName>| {
            self.limits.get(&QuotaEntity { user, client_id, ip: None })?[kind as usize]
        };
        let user_limit = |user| Some((Level::User, get(user, None)?));
        if client.is_empty() {
            // Only user quotas apply to an empty client id.
            return user_limit(principal()).or_else(|| user_limit(default()));
        }

        let named = || Some(QuotaName::Named(client.to_string()));
        let client_limit = |user: Option<QuotaName>, client| {
            Some((if user.is_some() { Level::UserClient } else { Level::Client }, get(user, client)?))
        };
        client_limit(principal(), named())
            .or_else(|| client_limit(principal(), default()))
            .or_else(|| user_limit(principal()))
            .or_else(|| client_limit(default(), named()))
            .or_else(|| client_limit(default(), default()))
            .or_else(|| user_limit(default()))
            .or_else(|| client_limit(None, named()))
            .or_else(|| client_limit(None, default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USER: &str = "alice";

    #[test]
    fn precedence_matches_kafka() {
        let name = |name: &str| Some(QuotaName::Named(name.to_string()));
        let default = || Some(QuotaName::Default);
        let entity = |user: Option<QuotaName>, client_id: Option<QuotaName>| QuotaEntity { user, client_id, ip: None };
        // In increasing precedence.
        let all = [
            (entity(None, default()), Level::Client),
            (entity(None, name("c")), Level::Client),
            (entity(default(), None), Level::User),
            (entity(default(), default()), Level::UserClient),
            (entity(default(), name("c")), Level::UserClient),
            (entity(name(USER), None), Level::User),
            (entity(name(USER), default()), Level::UserClient),
            (entity(name(USER), name("c")), Level::UserClient),
        ];
        let mut rules = Rules::default();
        assert!(!rules.has_any());
        for (value, (entity, level)) in all.iter().enumerate() {
            let limit = QuotaLimit::new(value as f64 + 1.0);
            rules.set(entity, &[(PRODUCER_BYTE_RATE.to_string(), limit)].into());
            assert_eq!(rules.client_limit(Kind::Produce, USER, "c"), Some((*level, value as f64 + 1.0)), "{entity:?}");
            assert_eq!(rules.client_limit(Kind::Fetch, USER, "c"), None);
        }
        assert_eq!(
            rules.client_limit(Kind::Produce, USER, "d"),
            Some((Level::UserClient, 7.0)),
            "the user's default for clients"
        );
        assert_eq!(rules.client_limit(Kind::Produce, USER, ""), Some((Level::User, 6.0)), "empty client id");
        assert!(rules.has(Kind::Produce) && !rules.has(Kind::Request));
        for (entity, _) in all.iter().rev() {
            assert!(rules.has(Kind::Produce));
            rules.set(entity, &BTreeMap::new());
        }
        assert!(!rules.has_any() && !rules.has(Kind::Produce));
    }

    #[test]
    fn other_users_and_ips_do_not_match() {
        let mut rules = Rules::default();
        let limits = BTreeMap::from([(PRODUCER_BYTE_RATE.to_string(), QuotaLimit::new(1.0))]);
        rules.set(&QuotaEntity { user: Some(QuotaName::Named("other".to_string())), ..Default::default() }, &limits);
        rules.set(&QuotaEntity { ip: Some(QuotaName::Default), ..Default::default() }, &limits);
        assert_eq!(rules.client_limit(Kind::Produce, USER, "c"), None);
    }
}
