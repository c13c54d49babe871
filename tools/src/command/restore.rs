//! `corelog restore`: rebuilds tiered topics from their object store.
//!
//! It writes a plan for each partition to the store, and sets `corelog.remote.restore.from`, which makes the leaders take
//! over the segments where they are. It removes that key once the store shows the result. Every step can be repeated, so an
//! interrupted run is simply run again.

mod backup;
mod cluster;

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use corelog_client::admin::{NewTopic, TopicDescription};
use corelog_client::consumer::Position;
use corelog_tiering::backup::{Generations, SOURCE_KEY, SavedTopic};
use corelog_wire::api::list_offsets::EARLIEST_LOCAL_TIMESTAMP;
use corelog_wire::ids::TopicId;

use self::backup::{Groups, Store};
use self::cluster::{Cluster, Configs, ENABLE_KEY, unfinished};
use crate::connect::Connect;
use crate::exit::{CLIENT_HELP, Failure};
use crate::output::{Table, notice, show};
use crate::{size, units};

/// The interval at which the store is checked for the result.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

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
    /// Topic config that replaces the saved value; may be repeated
    #[arg(long, short = 'c', value_name = "KEY=VALUE", value_parser = units::setting)]
    config: Vec<(String, String)>,
    /// Restore topics with missing segments or partitions, or with records that expire at once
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
        let store = Store::open(&self.from)?;
        let all = store.topics(&self.topic)?;
        if all.is_empty() {
            return Err(Failure::new(format!("{} has no topics", self.from)));
        }

        let mut selected = Vec::new();
        for (generations, topic) in self.select(&store, &all)? {
            store.check_complete(topic, self.accept_loss)?;
            let groups = store.groups(generations, topic)?;
            selected.push(TopicRestore { options: &self, store: &store, generations, topic, groups });
        }

        if !self.dry_run {
            let mut cluster = Cluster::connect(&self.connect, &self.from)?;
            for restore in &selected {
                restore.run(&mut cluster)?;
            }
        }

        let mut table = Table::new(&["TOPIC", "ID", "PARTITIONS", "OFFSETS", "SIZE", "GROUPS"]);
        for TopicRestore { topic, groups, .. } in &selected {
            table.row([
                topic.settings().name.clone(),
                topic.id.to_string(),
                topic.partition_count().to_string(),
                topic.offset_count().to_string(),
                size::show(topic.manifests().flat_map(|(_, it)| &it.segments).map(|segment| segment.bytes).sum()),
                groups.len().to_string(),
            ]);
        }
        show(|out| out.table(&table))
    }

    /// Chooses one generation of each topic that is to be restored.
    fn select<'a>(
        &self,
        store: &Store,
        all: &'a BTreeMap<String, Generations>,
    ) -> Result<Vec<(&'a Generations, &'a SavedTopic)>, Failure> {
        for wanted in &self.topic {
            let is_id = all.values().flat_map(Generations::iter).any(|topic| topic.id.to_string() == *wanted);
            if !is_id && !all.contains_key(wanted) {
                return Err(store.lacks(wanted));
            }
        }

        let mut selected = Vec::new();
        for (name, generations) in all {
            let by_id: Vec<_> = generations.iter().filter(|topic| self.topic.contains(&topic.id.to_string())).collect();
            let chosen = match by_id[..] {
                [] if self.topic.is_empty() || self.topic.contains(name) => generations.latest(),
                [] => continue,
                [topic] => Some(topic),
                _ => None,
            };
            let Some(chosen) = chosen else {
                let option = |topic: &SavedTopic| format!("--topic={} ({} offsets)", topic.id, topic.offset_count());
                let options = generations.iter().map(option).collect::<Vec<_>>().join(", ");
                return Err(Failure::new(format!(
                    "the store has several topics {name} with different records; select one, here oldest first: {options}"
                )));
            };
            selected.push((generations, chosen));
        }
        Ok(selected)
    }
}

/// The restore of one topic.
struct TopicRestore<'a> {
    options: &'a Restore,
    store: &'a Store,
    generations: &'a Generations,
    /// The generation whose records the cluster must have in the end.
    topic: &'a SavedTopic,
    groups: Groups,
}

impl TopicRestore<'_> {
    fn name(&self) -> &str {
        &self.topic.settings().name
    }

    fn run(&self, cluster: &mut Cluster) -> Result<(), Failure> {
        let Some(existing) = cluster.topic(self.name())? else {
            let id = self.create(cluster)?;
            return self.finish(cluster, self.topic, id);
        };

        // The name proves nothing, since a client may have created the topic automatically.
        let overrides = cluster.overrides(self.name())?;
        let unfinished_from = overrides.get(SOURCE_KEY).and_then(|id| id.parse().ok());
        let source = self.generations.get(unfinished_from.unwrap_or(existing.id));
        let Some(source) = source.filter(|source| source.continues(self.topic) || existing.id == self.topic.id) else {
            return Err(Failure::new(format!(
                "topic {} exists without the saved records; stop its clients, delete it, and run this again",
                self.name()
            )));
        };

        if source.id == existing.id {
            self.take_over(cluster, source, &existing, overrides)?;
        } else {
            self.write_plans(source, existing.partitions.len() as i32)?;
        }
        self.finish(cluster, source, existing.id)
    }

    fn write_plans(&self, source: &SavedTopic, existing_partitions: i32) -> Result<(), Failure> {
        let count = source.partition_count().max(existing_partitions);
        self.store.write((0..count).map(|index| source.plan(index)).collect())
    }

    /// Returns the overrides that give the topic the effective configs of `source`, and start its restore.
    fn overrides(&self, cluster: &Cluster, source: &SavedTopic) -> Result<Configs, Failure> {
        let settings = source.settings();
        let mut configs = settings.inherited();
        let is_given = self.options.config.iter().any(|(key, _)| key == "retention.ms");
        if settings.defaults.is_none() && configs.contains_key("retention.ms") && !is_given {
            let name = self.name();
            notice(format_args!(
                "release 0.3.0 did not save the default retention of topic {name}; it is now unlimited"
            ));
        }

        configs.retain(|key, value| !cluster.is_default(key, value));
        configs.extend(settings.overrides.iter().filter(|(key, _)| !DROPPED_KEYS.contains(&key.as_str())).cloned());
        configs.extend(self.options.config.iter().cloned());
        configs.insert("remote.storage.enable".into(), "true".into());
        configs.insert(SOURCE_KEY.into(), source.id.to_string());

        let mut effective = settings.inherited();
        effective.extend(configs.clone());
        let expired = expired_offsets(source, &effective);
        if expired > 0 && !self.options.accept_loss {
            return Err(Failure::new(format!(
                "{expired} offsets of topic {} are older than its retention.ms, and would expire at once; keep them with \
                 --config retention.ms=-1, or allow that with --accept-loss",
                self.name()
            )));
        }
        Ok(configs)
    }

    fn create(&self, cluster: &mut Cluster) -> Result<TopicId, Failure> {
        let overrides = self.overrides(cluster, self.topic)?;
        self.write_plans(self.topic, 0)?;
        let saved_factor = i16::try_from(self.topic.settings().replication_factor).ok();
        cluster.create(NewTopic {
            name: self.name().into(),
            partitions: Some(self.topic.partition_count()),
            replication_factor: self.options.replication_factor.or(saved_factor),
            configs: overrides.into_iter().collect(),
        })
    }

    /// Fails if the cluster has other records at offsets that the store has too, because those would be replaced.
    fn check_local_records(
        &self,
        cluster: &mut Cluster,
        source: &SavedTopic,
        existing: &TopicDescription,
    ) -> Result<(), Failure> {
        let name = self.name();
        let count = existing.partitions.len() as i32;
        let local_starts = cluster.offsets(name, count, Position::Timestamp(EARLIEST_LOCAL_TIMESTAMP))?;
        let ends = cluster.offsets(name, count, Position::End)?;

        for (index, manifest) in source.manifests().filter(|(index, _)| *index < count) {
            // Two logs that have diverged differ from there on.
            let offset = ends[&index].min(manifest.end()) - 1;
            if offset < local_starts[&index] {
                continue;
            }

            let problem = if offset >= manifest.start {
                let local = cluster.batch_at(name, index, offset)?;
                if self.store.read(|reader| reader.batch_at(manifest, index, offset))? == local {
                    continue;
                }
                "has another record than the store"
            } else if self.options.accept_loss {
                continue;
            } else {
                "would lose a record that the store no longer has (--accept-loss allows that)"
            };
            return Err(Failure::new(format!(
                "at offset {offset}, {name}-{index} {problem}; to keep both, restore into another cluster"
            )));
        }
        Ok(())
    }

    /// Makes a cluster whose metadata may be older than the store continue the store's history of its own topic.
    fn take_over(
        &self,
        cluster: &mut Cluster,
        source: &SavedTopic,
        existing: &TopicDescription,
        old_overrides: Configs,
    ) -> Result<(), Failure> {
        self.check_local_records(cluster, source, existing)?;
        self.write_plans(source, existing.partitions.len() as i32)?;

        let overrides = self.overrides(cluster, source)?;
        let is_obsolete = |key: &String| !overrides.contains_key(key) && !DROPPED_KEYS.contains(&key.as_str());
        let obsolete = old_overrides.into_keys().filter(is_obsolete).collect();
        cluster.alter(self.name(), overrides, obsolete)?;

        if source.partition_count() > existing.partitions.len() as i32 {
            cluster.add_partitions(self.name(), source.partition_count())?;
        }
        Ok(())
    }

    /// Waits until topic `id` has taken over the records of `source`, verifies that, and ends the restore.
    fn finish(&self, cluster: &mut Cluster, source: &SavedTopic, id: TopicId) -> Result<(), Failure> {
        let name = self.name();
        self.store.write(self.generations.pins(source, id))?;

        let count = source.partition_count();
        for index in 0..count {
            wait(
                cluster.timeout,
                || self.store.read(|reader| reader.is_restored(id, index)),
                || unfinished(name, format_args!("partition {index} has written no manifest")),
            )?;
        }

        let timeout = cluster.timeout;
        let has_all_offsets = || {
            let ends = cluster.offsets(name, count, Position::End)?;
            Ok(source.manifests().all(|(index, manifest)| ends.get(&index) >= Some(&manifest.end())))
        };
        wait(timeout, has_all_offsets, || unfinished(name, "it ends before the saved records do"))?;

        // A cluster that continues its own topic keeps its own group offsets.
        if source.id != id {
            if !self.store.topic(id)?.continues(&self.store.topic(source.id)?) {
                return Err(Failure::new(format!(
                    "the store has more records of topic {name} than were restored; stop the old cluster, delete the new \
                     topic, and run this again"
                )));
            }
            for (group, offsets) in &self.groups {
                cluster.commit(group, name, offsets.clone().into_iter().collect())?;
            }
        }
        cluster.alter(name, Configs::new(), vec![SOURCE_KEY.into()])
    }
}

/// Counts the offsets that have outlived their retention since the topic was saved.
fn expired_offsets(topic: &SavedTopic, configs: &Configs) -> i64 {
    let Some(retention_ms) = configs.get("retention.ms").and_then(|value| value.parse().ok()) else { return 0 };
    if configs.get("cleanup.policy").is_some_and(String::is_empty) {
        return 0;
    }

    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let oldest_ms = now.saturating_sub(Duration::from_millis(retention_ms)).as_millis() as i64;

    let mut count = 0;
    for (_, manifest) in topic.manifests() {
        let expired = manifest.segments.iter().take_while(|it| {
            let newest_ms = if it.max_timestamp_ms >= 0 { it.max_timestamp_ms } else { it.uploaded_ms };
            newest_ms < oldest_ms
        });
        count += expired.last().map_or(0, |last| last.end_offset - manifest.start);
    }
    count
}

/// Polls until `is_done`. After `timeout`, returns the `failure`.
fn wait(
    timeout: Duration,
    mut is_done: impl FnMut() -> Result<bool, Failure>,
    failure: impl FnOnce() -> Failure,
) -> Result<(), Failure> {
    let deadline = Instant::now() + timeout;
    while !is_done()? {
        if Instant::now() >= deadline {
            return Err(failure());
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
