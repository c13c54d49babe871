//! AlterClientQuotas validation and DescribeClientQuotas filters (KIP-13, KIP-124, KIP-257, KIP-546, KIP-599, KIP-612).
//!
//! Each entity is altered atomically and independently of the others.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use corelog_wire::error_code::ErrorCode;

use super::Rejection;
use crate::{MetadataRecord, QuotaEntity, QuotaLimit, QuotaName, encoding, limits};

/// Quota key: produced bytes per second.
pub const PRODUCER_BYTE_RATE: &str = "producer_byte_rate";
/// Quota key: fetched bytes per second.
pub const CONSUMER_BYTE_RATE: &str = "consumer_byte_rate";
/// Quota key: request handling time, as a percentage of one core.
pub const REQUEST_PERCENTAGE: &str = "request_percentage";
/// Quota key: partitions created or deleted per second.
pub const CONTROLLER_MUTATION_RATE: &str = "controller_mutation_rate";
/// Quota key: new connections per second from one IP address.
pub const CONNECTION_CREATION_RATE: &str = "connection_creation_rate";

const USER: &str = "user";
const CLIENT_ID: &str = "client-id";
const IP: &str = "ip";

/// The result of altering one entity's quotas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlteredQuotas {
    /// The records to propose as one log entry. Empty if nothing changes.
    pub records: Vec<MetadataRecord>,
    /// The entity.
    pub entity: QuotaEntity,
    /// All of the entity's quotas after the change.
    pub limits: BTreeMap<String, QuotaLimit>,
}

/// Builds an entity from `(entity type, name)` pairs.
///
/// # Errors
/// INVALID_REQUEST for an invalid type, name or combination.
pub fn quota_entity(parts: &[(&str, Option<&str>)]) -> Result<QuotaEntity, Rejection> {
    let mut entity = QuotaEntity::default();
    for (kind, name) in parts {
        let part = match *kind {
            USER => &mut entity.user,
            CLIENT_ID => &mut entity.client_id,
            IP => &mut entity.ip,
            other => return Err(invalid(format!("Unhandled client quota entity type: {other}"))),
        };
        if part.replace(QuotaName::from_option(*name)).is_some() {
            return Err(invalid(format!("Invalid client quota entity, duplicate entity entry {kind}")));
        }
        if *name == Some("") {
            return Err(invalid(format!("Empty {kind} not supported")));
        }
    }
    match &entity {
        QuotaEntity { user: None, client_id: None, ip: None } => Err(invalid("Invalid empty client quota entity")),
        QuotaEntity { user: None, client_id: None, ip: Some(QuotaName::Named(ip)) }
            if ip.parse::<IpAddr>().is_err() =>
        {
            Err(invalid(format!("{ip} is not a valid IP address.")))
        }
        QuotaEntity { user: None, client_id: None, ip: Some(_) } | QuotaEntity { ip: None, .. } => Ok(entity),
        _ => Err(invalid("Invalid quota entity combination: an IP entity cannot be combined with User or ClientId.")),
    }
}

/// Returns the entity's `(entity type, name)` pairs. A `None` name denotes the default entity.
pub fn quota_entity_parts(entity: &QuotaEntity) -> impl Iterator<Item = (&'static str, Option<&str>)> {
    let parts = [(USER, &entity.user), (CLIENT_ID, &entity.client_id), (IP, &entity.ip)];
    parts.into_iter().filter_map(|(kind, name)| Some((kind, name.as_ref()?.as_option())))
}

/// Applies `changes` to the entity's current quotas, `before`. `entities` is the number of entities with quotas,
/// including those added earlier in the same request.
///
/// # Errors
/// INVALID_REQUEST for an invalid or duplicate quota. POLICY_VIOLATION for too many entities or overlong names.
pub fn alter_client_quotas(
    entities: usize,
    entity: &QuotaEntity,
    before: &BTreeMap<String, QuotaLimit>,
    changes: &[(&str, Option<f64>)],
) -> Result<AlteredQuotas, Rejection> {
    let mut limits = before.clone();
    let mut seen = BTreeSet::new();
    for (key, value) in changes {
        if !seen.insert(*key) {
            return Err(invalid(format!("Duplicate quota key {key}")));
        }
        match value {
            Some(value) => {
                check_limit(entity, key, *value)?;
                limits.insert(key.to_string(), QuotaLimit::new(*value));
            }
            None => {
                limits.remove(*key);
            }
        }
    }

    let keys: BTreeSet<&String> = before.keys().chain(limits.keys()).collect();
    let changed = keys.into_iter().filter(|key| before.get(*key) != limits.get(*key));
    let record = |key: &String| MetadataRecord::ClientQuota {
        entity: entity.clone(),
        key: key.clone(),
        value: limits.get(key).copied(),
    };
    let records: Vec<_> = changed.map(record).collect();

    if before.is_empty() && !limits.is_empty() && entities >= limits::QUOTA_ENTITIES_MAX {
        let message = format!("The limit of {} quota entities is reached.", limits::QUOTA_ENTITIES_MAX);
        return Err(Rejection::new(ErrorCode::POLICY_VIOLATION, message));
    }
    let name_bytes: usize = quota_entity_parts(entity).filter_map(|(_, name)| name).map(str::len).sum();
    if limits.len() * name_bytes > limits::RESOURCE_CONFIG_BYTES_MAX {
        let message = format!("The quota entity's names are too long ({name_bytes} bytes).");
        return Err(Rejection::new(ErrorCode::POLICY_VIOLATION, message));
    }

    if !records.is_empty() {
        encoding::encode(&records)?;
    }
    Ok(AlteredQuotas { records, entity: entity.clone(), limits })
}

fn check_limit(entity: &QuotaEntity, key: &str, value: f64) -> Result<(), Rejection> {
    // Kafka types these quotas as LONG, DOUBLE and INT respectively.
    let integer_max = match (key, entity.ip.is_some()) {
        (PRODUCER_BYTE_RATE | CONSUMER_BYTE_RATE, false) => Some(i64::MAX as f64),
        (REQUEST_PERCENTAGE | CONTROLLER_MUTATION_RATE, false) => None,
        (CONNECTION_CREATION_RATE, true) => Some(f64::from(i32::MAX)),
        _ => return Err(invalid(format!("Invalid configuration key {key}"))),
    };
    if value.is_nan() {
        return Err(invalid(format!("Quota {key} must be a finite number")));
    }
    if value <= 0.0 {
        return Err(invalid(format!("Quota {key} must be greater than 0")));
    }
    match integer_max {
        Some(max) if value > max => Err(invalid(format!("Proposed value for {key} is too large (maximum {max})."))),
        Some(_) if value % 1.0 > 1e-6 => Err(invalid(format!("{key} cannot be a fractional value."))),
        _ => Ok(()),
    }
}

/// The match type of a filter component.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaMatch<'a> {
    /// Matches this name exactly; `None` matches the default entity.
    Name(Option<&'a str>),
    /// Matches any name, including the default.
    Any,
}

/// A DescribeClientQuotas filter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuotaFilter<'a> {
    components: BTreeMap<&'a str, QuotaMatch<'a>>,
    strict: bool,
}

impl<'a> QuotaFilter<'a> {
    /// Creates a filter. A strict filter excludes entities that have additional components.
    ///
    /// # Errors
    /// INVALID_REQUEST for conflicting components, UNSUPPORTED_VERSION for an unknown entity type.
    pub fn new(
        components: impl IntoIterator<Item = (&'a str, QuotaMatch<'a>)>,
        strict: bool,
    ) -> Result<Self, Rejection> {
        let mut filter = Self { components: BTreeMap::new(), strict };
        for (kind, wanted) in components {
            if kind.is_empty() {
                return Err(invalid("Invalid empty entity type."));
            }
            if filter.components.insert(kind, wanted).is_some() {
                return Err(invalid(format!("Entity type {kind} cannot appear more than once.")));
            }
            if ![USER, CLIENT_ID, IP].contains(&kind) {
                return Err(Rejection::new(ErrorCode::UNSUPPORTED_VERSION, format!("Unsupported entity type {kind}")));
            }
        }
        if filter.components.contains_key(IP) && filter.components.len() > 1 {
            return Err(invalid(
                "Invalid entity filter component combination: IP cannot be used with user or clientId.",
            ));
        }
        Ok(filter)
    }

    /// Returns whether `entity` passes the filter.
    #[must_use]
    pub fn matches(&self, entity: &QuotaEntity) -> bool {
        if self.strict && quota_entity_parts(entity).count() != self.components.len() {
            return false;
        }
        self.components.iter().all(|(wanted_kind, wanted)| {
            let part = quota_entity_parts(entity).find(|(kind, _)| kind == wanted_kind);
            match (part, wanted) {
                (None, _) => false,
                (Some(_), QuotaMatch::Any) => true,
                (Some((_, name)), QuotaMatch::Name(wanted)) => name == *wanted,
            }
        })
    }
}

fn invalid(message: impl Into<String>) -> Rejection {
    Rejection::new(ErrorCode::INVALID_REQUEST, message)
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::MetadataImage;

    fn entity(parts: &[(&str, Option<&str>)]) -> Result<QuotaEntity, ErrorCode> {
        quota_entity(parts).map_err(|rejection| rejection.code)
    }

    #[test]
    fn validates_entities() {
        for good in [
            &[("user", Some("u"))][..],
            &[("user", None)],
            &[("client-id", Some("c")), ("user", Some("u"))],
            &[("client-id", None), ("user", None)],
            &[("ip", None)],
            &[("ip", Some("10.1.2.3"))],
            &[("ip", Some("::1"))],
        ] {
            let entity = entity(good).unwrap();
            assert!(entity.is_valid());
            let mut parts: Vec<_> = quota_entity_parts(&entity).collect();
            parts.sort_unstable();
            assert_eq!(parts, good);
        }
        for bad in [
            &[][..],
            &[("group", Some("g"))],
            &[("user", Some(""))],
            &[("user", Some("u")), ("user", Some("v"))],
            &[("user", Some("u")), ("ip", Some("::1"))],
            &[("client-id", None), ("ip", None)],
            &[("ip", Some("example.invalid"))],
        ] {
            assert_eq!(entity(bad), Err(ErrorCode::INVALID_REQUEST), "{bad:?}");
        }
    }

    #[test]
    fn validates_quota_values() {
        let client = entity(&[("client-id", Some("c"))]).unwrap();
        let ip = entity(&[("ip", None)]).unwrap();
        let code = |entity: &QuotaEntity, key: &str, value: f64| {
            let altered = alter_client_quotas(0, entity, &BTreeMap::new(), &[(key, Some(value))]);
            altered.map_or_else(|rejection| rejection.code, |_| ErrorCode::NONE)
        };
        for (key, value) in [
            (PRODUCER_BYTE_RATE, 1.0),
            (CONSUMER_BYTE_RATE, 9e18),
            (REQUEST_PERCENTAGE, 0.5),
            (CONTROLLER_MUTATION_RATE, 1.5),
        ] {
            assert_eq!(code(&client, key, value), ErrorCode::NONE, "{key}");
            assert_eq!(code(&ip, key, value), ErrorCode::INVALID_REQUEST, "{key}");
        }
        assert_eq!(code(&ip, CONNECTION_CREATION_RATE, 7.0), ErrorCode::NONE);
        for (entity, key, value) in [
            (&client, CONNECTION_CREATION_RATE, 7.0),
            (&client, "bytes", 7.0),
            (&client, PRODUCER_BYTE_RATE, 0.0),
            (&client, PRODUCER_BYTE_RATE, -1.0),
            (&client, PRODUCER_BYTE_RATE, 1.5),
            (&client, PRODUCER_BYTE_RATE, 1e19),
            (&client, REQUEST_PERCENTAGE, f64::NAN),
            (&ip, CONNECTION_CREATION_RATE, 3e9),
        ] {
            assert_eq!(code(entity, key, value), ErrorCode::INVALID_REQUEST, "{key} {value}");
        }
    }

    #[test]
    fn only_differences_are_proposed() {
        let client = entity(&[("client-id", Some("c"))]).unwrap();
        let limit = |key: &str, value: f64| (key.to_string(), QuotaLimit::new(value));
        let before = BTreeMap::from([limit(PRODUCER_BYTE_RATE, 5.0), limit(REQUEST_PERCENTAGE, 7.0)]);
        let changes = [
            (PRODUCER_BYTE_RATE, Some(5.0)),
            (REQUEST_PERCENTAGE, None),
            (CONSUMER_BYTE_RATE, Some(9.0)),
            ("nothing", None),
        ];
        let altered = alter_client_quotas(2, &client, &before, &changes).unwrap();
        let record = |key: &str, value: Option<f64>| MetadataRecord::ClientQuota {
            entity: client.clone(),
            key: key.to_string(),
            value: value.map(QuotaLimit::new),
        };
        assert_eq!(altered.records, vec![record(CONSUMER_BYTE_RATE, Some(9.0)), record(REQUEST_PERCENTAGE, None)]);
        assert_eq!(altered.limits, BTreeMap::from([limit(PRODUCER_BYTE_RATE, 5.0), limit(CONSUMER_BYTE_RATE, 9.0)]));
        let twice = [(PRODUCER_BYTE_RATE, Some(5.0)), (PRODUCER_BYTE_RATE, None)];
        let code = alter_client_quotas(2, &client, &before, &twice).unwrap_err().code;
        assert_eq!(code, ErrorCode::INVALID_REQUEST);
    }

    #[test]
    fn limits_entity_count_and_name_length() {
        let mut image = MetadataImage::default();
        let named = |name: usize| entity(&[("client-id", Some(&name.to_string()))]).unwrap();
        let changes = [(PRODUCER_BYTE_RATE, Some(5.0))];
        let alter = |image: &MetadataImage, entity: &QuotaEntity| {
            let before = image.quotas().get(entity).cloned().unwrap_or_default();
            alter_client_quotas(image.quotas().len(), entity, &before, &changes).map_err(|rejection| rejection.code)
        };
        for name in 0..limits::QUOTA_ENTITIES_MAX {
            let altered = alter(&image, &named(name)).unwrap();
            image.apply(image.offset().next(), 1, &altered.records).unwrap();
        }
        assert_eq!(alter(&image, &named(usize::MAX)), Err(ErrorCode::POLICY_VIOLATION));
        assert!(alter(&image, &named(0)).is_ok());
        let long = entity(&[("user", Some(&"u".repeat(limits::RESOURCE_CONFIG_BYTES_MAX + 1)))]).unwrap();
        assert_eq!(alter(&MetadataImage::default(), &long), Err(ErrorCode::POLICY_VIOLATION));
    }

    #[test]
    fn filters_entities() {
        let entities: Vec<QuotaEntity> = [
            &[("user", Some("u"))][..],
            &[("user", None)],
            &[("client-id", Some("c")), ("user", Some("u"))],
            &[("client-id", None)],
            &[("ip", Some("::1"))],
        ]
        .iter()
        .map(|parts| entity(parts).unwrap())
        .collect();
        let matching = |components: &[(&'static str, QuotaMatch<'static>)], strict: bool| {
            let filter = QuotaFilter::new(components.iter().copied(), strict).map_err(|rejection| rejection.code)?;
            Ok((0..5).filter(|index| filter.matches(&entities[*index])).collect::<Vec<usize>>())
        };
        use QuotaMatch::{Any, Name};
        assert_eq!(matching(&[], false), Ok(vec![0, 1, 2, 3, 4]));
        assert_eq!(matching(&[], true), Ok(vec![]));
        assert_eq!(matching(&[("user", Any)], false), Ok(vec![0, 1, 2]));
        assert_eq!(matching(&[("user", Any)], true), Ok(vec![0, 1]));
        assert_eq!(matching(&[("user", Name(None))], false), Ok(vec![1]));
        assert_eq!(matching(&[("user", Name(Some("u")))], false), Ok(vec![0, 2]));
        assert_eq!(matching(&[("user", Name(Some("u"))), ("client-id", Any)], true), Ok(vec![2]));
        assert_eq!(matching(&[("ip", Any)], true), Ok(vec![4]));
        assert_eq!(matching(&[("", Any)], true), Err(ErrorCode::INVALID_REQUEST));
        assert_eq!(matching(&[("user", Any), ("user", Any)], true), Err(ErrorCode::INVALID_REQUEST));
        assert_eq!(matching(&[("user", Any), ("ip", Any)], true), Err(ErrorCode::INVALID_REQUEST));
        assert_eq!(matching(&[("group", Any)], true), Err(ErrorCode::UNSUPPORTED_VERSION));
    }
}
