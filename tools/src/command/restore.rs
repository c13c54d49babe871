//! `corelog restore`: rebuilds tiered topics from their object store.
//!
//! It reads only manifests and group offsets. It creates each topic with `corelog.remote.restore.from`, which makes the
//! leaders take over the segments where they are. Every step can be repeated, so an interrupted run is simply run again.

mod backup;

use std::collections::BTreeMap;
use std::sync::Arc;

use clap::Args;
use corelog_client::admin::{self, ConfigChange, NewTopic, Resource};
use corelog_client::call::{Call, Target};
use corelog_client::consumer::Position;
use corelog_client::driver::Driver;
use corelog_client::groups::{self, PartitionResult};
use corelog_client::offsets::offsets;
use corelog_wire::api::describe_configs::{BROKER_RESOURCE, TOPIC_RESOURCE};
use corelog_wire::api::incremental_alter_configs::DELETE_OPERATION;
use corelog_wire::error_code::ErrorCode;

use self::backup::{Backup, SavedTopic};
use crate::connect::Connect;
use crate::exit::{CLIENT_HELP, Failure};
use crate::output::{Table, notice, show};
use crate::size;

const SOURCE_KEY: &str = "corelog.remote.restore.from";
const ENABLE_KEY: &str = "corelog.remote.restore.enable";

/// Overrides that name brokers of the old cluster, or that do not apply to the new topic.
const DROPPED_KEYS: [&str; 3] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas", SOURCE_KEY];

#[derive(Debug, Args)]
#[command(after_help = format!(
    "The brokers need the same URL in corelog.remote.storage.url, and {ENABLE_KEY}=true.\n\
     docs/disaster-recovery.md has the procedure.\n\n\
     Examples:\n  corelog restore --from s3://bucket/prefix --dry-run\n  \
     corelog restore --from s3://bucket/prefix --topic orders\n\n{CLIENT_HELP}"
))]
pub(crate) struct Restore {
    /// The object store: s3://BUCKET/PREFIX or file:///DIRECTORY
    #[arg(long, value_name = "URL")]
    from: String,
    /// Restore only the topic with this name or id; may be repeated [default: all]
    #[arg(long, value_name = "NAME")]
    topic: Vec<String>,
    /// Replicas of each partition [default: as before]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..))]
    replication_factor: Option<i16>,
    /// Restore topics of which older segments are missing; reads of those offsets fail
    #[arg(long)]
    accept_loss: bool,
    /// Only list what the store has; no cluster is needed
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: Connect,
}

impl Restore {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let backup = Backup::read(&self.from, &self.topic, self.accept_loss)?;
        if !self.dry_run {
            let mut driver = self.connect.connect()?;
            self.check_brokers(&mut driver)?;
            for topic in &backup.topics {
                self.restore(&mut driver, topic)?;
            }
        }

        let mut table = Table::new(&["TOPIC", "ID", "PARTITIONS", "OFFSETS", "SIZE", "GROUPS"]);
        for topic in &backup.topics {
            let manifests = || topic.manifests.values();
            table.row([
                topic.newest().topic.clone(),
                topic.id.to_string(),
                topic.partition_count().to_string(),
                manifests().map(|it| it.end() - it.start).sum::<i64>().to_string(),
                size::show(manifests().flat_map(|it| &it.segments).map(|segment| segment.bytes).sum()),
                topic.groups.len().to_string(),
            ]);
        }
        show(|out| out.table(&table))
    }

    /// Fails unless every broker reads the same store, in which a partition would otherwise seem to be empty.
    fn check_brokers(&self, driver: &mut Driver) -> Result<(), Failure> {
        let cluster =
            request(driver, admin::describe_cluster(), admin::decode_describe_cluster)?.map_err(Failure::new)?;
        for broker in cluster.brokers {
            let resource = Resource { kind: BROKER_RESOURCE, name: broker.id.to_string() };
            let configs = describe(driver, Target::Broker(broker.id), resource)?;
            for (key, wanted) in [("corelog.remote.storage.url", self.from.as_str()), (ENABLE_KEY, "true")] {
                if configs.get(key).map(|value| value.trim_end_matches('/')) != Some(wanted.trim_end_matches('/')) {
                    return Err(Failure::new(format!("broker {} must be started with {key}={wanted}", broker.id)));
                }
            }
        }
        Ok(())
    }

    fn restore(&self, driver: &mut Driver, topic: &SavedTopic) -> Result<(), Failure> {
        let name = &topic.newest().topic;
        let resource = Resource { kind: TOPIC_RESOURCE, name: name.clone() };
        if !self.create(driver, topic)?
            && describe(driver, Target::Any, resource.clone())?.get(SOURCE_KEY) != Some(&topic.id.to_string())
        {
            return self.skip_existing(driver, topic);
        }

        // A partition responds once it has taken over its segments.
        let partitions: Vec<i32> = (0..topic.partition_count()).collect();
        let ends =
            offsets(driver, name, &partitions, Position::End, false, self.connect.timeout()).map_err(|error| {
                Failure::new(format!(
                    "topic {name} is not restored yet ({error}); see the brokers' logs, and run this again"
                ))
            })?;
        if let Some((partition, manifest)) = topic.manifests.iter().find(|(partition, it)| ends[*partition] < it.end())
        {
            let message = format!("{name}-{partition} ends at {} instead of {}", ends[partition], manifest.end());
            return Err(Failure::new(format!(
                "{message}; delete the topic, and check that all brokers see the same store"
            )));
        }

        for (group, committed) in &topic.groups {
            // A group may have been ahead of the uploads.
            let known = committed
                .iter()
                .filter_map(|(partition, offset)| Some((*partition, *offset.min(ends.get(partition)?))));
            self.commit(driver, &group.as_str().into(), name, known.collect())?;
        }

        let change = ConfigChange { name: SOURCE_KEY.into(), operation: DELETE_OPERATION, value: None };
        let call = admin::alter_configs(vec![(resource, vec![change])], false);
        for (_, result) in request(driver, call, admin::decode_alter_configs)? {
            result.map_err(|error| Failure::new(format!("cannot complete the restore of topic {name}: {error}")))?;
        }
        Ok(())
    }

    /// Fails unless an existing topic can be the result of an earlier run. A client may have created it automatically.
    fn skip_existing(&self, driver: &mut Driver, topic: &SavedTopic) -> Result<(), Failure> {
        let name = &topic.newest().topic;
        let resource = Resource { kind: TOPIC_RESOURCE, name: name.clone() };
        let configs = describe(driver, Target::Any, resource)?;
        let mut is_restored = configs.get("remote.storage.enable").is_some_and(|value| value == "true");
        if is_restored {
            let partitions: Vec<i32> = topic.manifests.keys().copied().collect();
            let ends = offsets(driver, name, &partitions, Position::End, false, self.connect.timeout());
            let ends =
                ends.map_err(|error| Failure::new(format!("topic {name} exists, but is unreadable: {error}")))?;
            is_restored = topic.manifests.iter().all(|(partition, manifest)| ends[partition] >= manifest.end());
        }

        if !is_restored {
            return Err(Failure::new(format!(
                "topic {name} exists without the saved records; stop its clients, delete it, and run this again"
            )));
        }
        notice(format_args!("skipping topic {name}: it exists"));
        Ok(())
    }

    /// Creates the topic. Returns false if it exists.
    fn create(&self, driver: &mut Driver, topic: &SavedTopic) -> Result<bool, Failure> {
        let saved = topic.newest();
        let mut configs: BTreeMap<_, _> = saved.configs.iter().cloned().collect();
        configs.retain(|key, _| !DROPPED_KEYS.contains(&key.as_str()));
        configs.insert("remote.storage.enable".into(), "true".into());
        configs.insert(SOURCE_KEY.into(), topic.id.to_string());

        let new = NewTopic {
            name: saved.topic.clone(),
            partitions: Some(topic.partition_count()),
            replication_factor: self.replication_factor.or(i16::try_from(saved.replication_factor).ok()),
            configs: configs.into_iter().collect(),
        };
        let results = request(driver, admin::create_topics(vec![new], false), admin::decode_create_topics)?;
        match results.into_iter().find_map(|created| created.result.err()) {
            None => Ok(true),
            Some(error) if error.error == ErrorCode::TOPIC_ALREADY_EXISTS => Ok(false),
            Some(error) => Err(Failure::new(format!("cannot create topic {}: {error}", saved.topic))),
        }
    }

    fn commit(
        &self,
        driver: &mut Driver,
        group: &Arc<str>,
        topic: &str,
        offsets: Vec<(i32, i64)>,
    ) -> Result<(), Failure> {
        let first_error = |results: &Vec<PartitionResult>| {
            results.iter().find_map(|(.., done)| done.err()).unwrap_or(ErrorCode::NONE)
        };
        let call = |broker| groups::commit_offsets(broker, group.clone(), vec![(topic.into(), offsets.clone())]);
        let timeout = self.connect.timeout();
        let results =
            groups::call_coordinator(driver, group, timeout, call, groups::decode_commit_offsets, first_error);
        let reason = match results.as_ref().map(first_error) {
            Ok(ErrorCode::NONE) => return Ok(()),
            Ok(ErrorCode::UNKNOWN_MEMBER_ID) => "it has members; stop them".to_owned(),
            Ok(error) => error.to_string(),
            Err(error) => error.to_string(),
        };
        Err(Failure::new(format!("cannot restore the offsets of group {group}: {reason}")))
    }
}

fn request<T, E: ToString>(
    driver: &mut Driver,
    call: Call,
    decode: impl Fn(&corelog_client::connection::Response) -> Result<T, E>,
) -> Result<T, Failure> {
    decode(&driver.call(call).map_err(Failure::new)?).map_err(Failure::new)
}

/// Returns the configs of a resource that have a value.
fn describe(driver: &mut Driver, target: Target, resource: Resource) -> Result<BTreeMap<String, String>, Failure> {
    let mut values = BTreeMap::new();
    let call = admin::describe_configs(vec![resource], None, false).to(target);
    for (_, result) in request(driver, call, admin::decode_describe_configs)? {
        values.extend(result.map_err(Failure::new)?.into_iter().filter_map(|entry| Some((entry.name, entry.value?))));
    }
    Ok(values)
}
