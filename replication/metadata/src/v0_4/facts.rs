//! Release 0.4.0 stores facts as per-broker configs whose key starts with `#`. Those without a broker belong to broker -1.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::str::FromStr;

use crate::facts::{BranchPoint, Fact, OfflineReplicas};
use crate::ids::{BrokerEpoch, BrokerId, DirectoryId, Incarnation, MetadataOffset, PartitionIndex};
use crate::limits;
use crate::record::MetadataRecord;

const CLUSTER: BrokerId = BrokerId(-1);
/// Offline replicas are split over keys that have a number appended, from 0.
const OFFLINE_PREFIX: &str = "#offline.replicas.";
const OFFLINE_REPLICAS_PER_KEY: usize = 500;

/// Replaces facts with the configs of release 0.4.0.
#[must_use]
pub fn downgrade(records: &[MetadataRecord]) -> Vec<MetadataRecord> {
    let mut downgraded = Vec::new();
    for record in records {
        match record {
            MetadataRecord::Fact(fact) => downgraded.extend(to_configs(fact)),
            other => downgraded.push(other.clone()),
        }
    }
    downgraded
}

/// Reverses [`downgrade`]. A config that no release writes stays a config, which has no effect and is logged as unknown.
pub(crate) fn upgrade(records: Vec<MetadataRecord>) -> Vec<MetadataRecord> {
    let mut upgraded = Vec::new();
    for record in records {
        let MetadataRecord::PerBrokerConfig { broker_id, key, value } = &record else {
            upgraded.push(record);
            continue;
        };
        match to_fact(*broker_id, key, value.as_deref()) {
            Some(Fact::OfflineReplicas(id, part)) if !key.ends_with(".0") => {
                // A snapshot may have parts that an earlier registration has left.
                if let Some(MetadataRecord::Fact(Fact::OfflineReplicas(first_id, Some(first)))) = upgraded.last_mut()
                    && let Some(part) = part
                    && (*first_id, first.registration) == (id, part.registration)
                {
                    first.replicas.extend(part.replicas);
                }
            }
            Some(fact) => upgraded.push(MetadataRecord::Fact(fact)),
            None => upgraded.push(record),
        }
    }
    upgraded
}

fn to_configs(fact: &Fact) -> Vec<MetadataRecord> {
    fn config(broker_id: BrokerId, key: &str, value: Option<impl ToString>) -> MetadataRecord {
        MetadataRecord::PerBrokerConfig { broker_id, key: key.into(), value: value.map(|value| value.to_string()) }
    }

    let record = match fact.clone() {
        Fact::CordonedLogDirs(id, dirs) => config(id, "#cordoned.log.dirs", dirs),
        Fact::LogDirCount(id, count) => config(id, "#log.dirs", count),
        Fact::InterBrokerListener(id, name) => config(id, "#inter.broker.listener.name", name),
        Fact::OffsetsFactor(id, factor) => config(id, "#offsets.topic.replication.factor", factor),
        Fact::TransactionStateFactor(id, factor) => config(id, "#transaction.state.log.replication.factor", factor),
        Fact::ShareStateFactor(id, factor) => config(id, "#share.coordinator.state.topic.replication.factor", factor),
        Fact::Demotion(id, reason) => config(id, "#demoted", reason),
        Fact::NumPartitions(count) => config(CLUSTER, "#num.partitions", count),
        Fact::DefaultReplicationFactor(factor) => config(CLUSTER, "#default.replication.factor", factor),
        Fact::DeleteTopics(is_enabled) => config(CLUSTER, "#delete.topic.enable", is_enabled),
        Fact::StoreIdentity(key) => config(CLUSTER, "#remote.storage.identity", key),
        Fact::Pin((topic_id, index), sources) => {
            let list = join(sources, " ", |(id, epoch)| format!("{id}:{epoch}"));
            config(CLUSTER, &format!("#pinned.{topic_id}.{index}"), list)
        }
        Fact::BranchPoints(points) => {
            let list = join(points, ",", |it| format!("{}:{}:{}:{}", it.offset, it.term, it.wall_ms, it.is_forced));
            config(CLUSTER, "#branch.points", list)
        }
        Fact::KafkaFeatures(levels) => {
            config(CLUSTER, "#kafka.features", join(levels, ",", |(name, level)| format!("{name}={level}")))
        }
        // Published only once all nodes are upgraded.
        Fact::Unrepaired(..) => return Vec::new(),
        Fact::OfflineReplicas(id, offline) => {
            let parts = offline.as_ref().map(offline_parts).unwrap_or_default();
            let numbers = 0..limits::OFFLINE_REPLICAS_MAX / OFFLINE_REPLICAS_PER_KEY;
            return numbers.map(|number| config(id, &format!("{OFFLINE_PREFIX}{number}"), parts.get(number))).collect();
        }
    };
    [record].into()
}

fn join<L: IntoIterator>(list: Option<L>, separator: &str, text: impl Fn(L::Item) -> String) -> Option<String> {
    Some(list?.into_iter().map(text).collect::<Vec<_>>().join(separator))
}

fn offline_parts(offline: &OfflineReplicas) -> Vec<String> {
    let (directory_id, incarnation) = offline.registration;
    let registration = format!("{:032x}/{incarnation}", u128::from_be_bytes(directory_id.0));
    let replicas = offline.replicas.iter().map(|((id, index), identity)| format!("{id}:{index}:{identity}"));
    let replicas: Vec<_> = replicas.collect();
    replicas.chunks(OFFLINE_REPLICAS_PER_KEY).map(|part| format!("{registration} {}", part.join(" "))).collect()
}

fn to_fact(id: BrokerId, key: &str, value: Option<&str>) -> Option<Fact> {
    Some(match key {
        "#cordoned.log.dirs" => Fact::CordonedLogDirs(id, optional(value, parse)?),
        "#log.dirs" => Fact::LogDirCount(id, optional(value, parse)?),
        "#inter.broker.listener.name" => Fact::InterBrokerListener(id, optional(value, parse)?),
        "#offsets.topic.replication.factor" => Fact::OffsetsFactor(id, optional(value, parse)?),
        "#transaction.state.log.replication.factor" => Fact::TransactionStateFactor(id, optional(value, parse)?),
        "#share.coordinator.state.topic.replication.factor" => Fact::ShareStateFactor(id, optional(value, parse)?),
        "#demoted" => Fact::Demotion(id, optional(value, parse)?),
        _ if key.starts_with(OFFLINE_PREFIX) => Fact::OfflineReplicas(id, optional(value, parse_offline)?),
        _ if id != CLUSTER => return None,
        "#num.partitions" => Fact::NumPartitions(optional(value, parse)?),
        "#default.replication.factor" => Fact::DefaultReplicationFactor(optional(value, parse)?),
        "#delete.topic.enable" => Fact::DeleteTopics(optional(value, parse)?),
        "#remote.storage.identity" => Fact::StoreIdentity(optional(value, parse)?),
        "#branch.points" => Fact::BranchPoints(list(value, ',', parse_branch_point)?),
        "#kafka.features" => Fact::KafkaFeatures(list(value, ',', |level| pair(level, '='))?),
        _ => {
            let (topic_id, index) = pair(key.strip_prefix("#pinned.")?, '.')?;
            let source = |text: &str| pair(text, ':').map(|(id, epoch)| (BrokerId(id), BrokerEpoch(epoch)));
            Fact::Pin((topic_id, PartitionIndex(index)), list(value, ' ', source)?)
        }
    })
}

/// Returns `None` if the value is present and malformed.
fn optional<T>(value: Option<&str>, parse: impl Fn(&str) -> Option<T>) -> Option<Option<T>> {
    value.map_or(Some(None), |text| parse(text).map(Some))
}

fn list<T, L: FromIterator<T>>(value: Option<&str>, separator: char, item: fn(&str) -> Option<T>) -> Option<Option<L>> {
    optional(value, |text| text.split_terminator(separator).map(item).collect())
}

fn parse<T: FromStr>(text: &str) -> Option<T> {
    text.parse().ok()
}

fn pair<A: FromStr, B: FromStr>(text: &str, separator: char) -> Option<(A, B)> {
    let (first, second) = text.split_once(separator)?;
    Some((parse(first)?, parse(second)?))
}

fn parse_branch_point(text: &str) -> Option<BranchPoint> {
    let mut fields = text.split(':');
    Some(BranchPoint {
        offset: MetadataOffset(parse(fields.next()?)?),
        term: parse(fields.next()?)?,
        wall_ms: parse(fields.next()?)?,
        is_forced: parse(fields.next()?)?,
    })
}

fn parse_offline(text: &str) -> Option<OfflineReplicas> {
    let mut words = text.split(' ');
    let (directory, incarnation) = words.next()?.split_once('/')?;
    let directory_id = DirectoryId(u128::from_str_radix(directory, 16).ok()?.to_be_bytes());

    let mut replicas = BTreeMap::new();
    for word in words {
        let (partition, identity) = word.rsplit_once(':')?;
        replicas.insert(pair(partition, ':')?, parse(identity)?);
    }
    Some(OfflineReplicas { registration: (directory_id, Incarnation(parse(incarnation)?)), replicas })
}
