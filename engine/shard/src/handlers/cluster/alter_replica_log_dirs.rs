//! AlterReplicaLogDirs handler (KIP-113). Each shard starts the moves of its own replicas, and the response does not wait
//! for them. DescribeLogDirs shows their progress.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_wire::api::alter_replica_log_dirs::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::gather::Collector;
use crate::handlers::subrequest::PerShard;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::audit::Quoted;

/// Error codes by topic name and partition.
pub(crate) type MoveResults = BTreeMap<String, BTreeMap<i32, ErrorCode>>;

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let local = for_each_entry(request_cx, |path, topic, index| start_move(cx, request_cx, path, topic, index))?;
    let to = request_cx.to;
    if cx.config.log_dirs.count() == 1 {
        return Ok(respond(to, [local].into()));
    }

    let weight = request_cx.body.remaining() * 2;
    let shards = PerShard::new(cx, request_cx.is_subrequest, local);
    Ok(shards.respond_when_done(cx, weight, move |_, shards| respond(to, shards)))
}

pub(crate) fn deny(request_cx: &RequestContext<'_>) -> Result<HandlerResult, RequestError> {
    let results = for_each_entry(request_cx, |_, _, _| Err(ErrorCode::CLUSTER_AUTHORIZATION_FAILED))?;
    Ok(respond(request_cx.to, [results].into()))
}

/// Calls `run` with the directory, topic and index of each partition. Of several directories, the last one counts.
fn for_each_entry(
    request_cx: &RequestContext<'_>,
    mut run: impl FnMut(&str, &str, i32) -> Result<(), ErrorCode>,
) -> Result<MoveResults, RequestError> {
    let request: AlterReplicaLogDirsRequest<'_> = request_cx.decode()?;
    let topics = || request.dirs.iter().flat_map(|dir| dir.topics.iter().map(move |topic| (dir.path, topic)));
    request_cx.check_entries(topics().map(|(_, topic)| 1 + topic.partitions.len()).sum())?;

    let mut targets: BTreeMap<&str, BTreeMap<i32, &str>> = BTreeMap::new();
    for (path, topic) in topics() {
        targets.entry(topic.name).or_default().extend(topic.partitions.iter().map(|index| (index, path)));
    }

    let mut results = MoveResults::new();
    for (topic, partitions) in targets {
        let code = |(index, path)| (index, run(path, topic, index).err().unwrap_or(ErrorCode::NONE));
        results.insert(topic.into(), partitions.into_iter().map(code).collect());
    }
    Ok(results)
}

/// Validates one entry, and starts its move if this shard has the replica.
fn start_move(
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    path: &str,
    topic: &str,
    index: i32,
) -> Result<(), ErrorCode> {
    let log_dir = cx.config.log_dirs.number(path).ok_or(ErrorCode::LOG_DIR_NOT_FOUND)?;
    if cx.config.log_dirs.offline.contains(log_dir) {
        return Err(ErrorCode::KAFKA_STORAGE_ERROR);
    }
    if cx.config.log_dirs.is_cordoned(path) {
        return Err(ErrorCode::INVALID_REPLICA_ASSIGNMENT);
    }

    let topic = cx.metadata.image().topic_by_name(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let assignment = topic.partition(PartitionIndex(index)).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    if !assignment.replicas.contains(&BrokerId(cx.config.node_id)) {
        return Err(ErrorCode::REPLICA_NOT_AVAILABLE);
    }

    let Some(id) = cx.partitions.find(topic.id(), index) else { return Ok(()) };
    if cx.partitions.replica(id).is_in_offline_dir() {
        return Err(ErrorCode::KAFKA_STORAGE_ERROR);
    }

    let [topic, path] = [topic.name(), path].map(Quoted);
    request_cx.audit_change(cx, format_args!("action=move_replica topic={topic} partition={index} log_dir={path}"));
    cx.partitions.move_replica(id, log_dir);
    Ok(())
}

/// Responds with the first error that any shard has for each partition.
fn respond(to: ReplyTo, shards: Vec<MoveResults>) -> HandlerResult {
    let mut merged = MoveResults::new();
    for (topic, partitions) in shards.into_iter().flatten() {
        let codes = merged.entry(topic).or_default();
        for (index, code) in partitions {
            let first = codes.entry(index).or_insert(code);
            if first.is_none() {
                *first = code;
            }
        }
    }

    let row = |(&partition_index, &error_code)| AlterReplicaLogDirPartitionResult { partition_index, error_code };
    let rows: Vec<(&str, Vec<_>)> =
        merged.iter().map(|(name, codes)| (&**name, codes.iter().map(row).collect())).collect();
    let results: Vec<_> = rows
        .iter()
        .map(|(topic_name, partitions)| AlterReplicaLogDirTopicResult { topic_name, partitions: partitions.into() })
        .collect();
    to.respond(&AlterReplicaLogDirsResponse { results: (&results).into(), ..Default::default() })
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use corelog_wire::api::alter_replica_log_dirs::{AlterReplicaLogDir, AlterReplicaLogDirTopic};
    use corelog_wire::api_key::ApiKey;

    use super::*;
    use crate::server::testing::{TestBroker, decode, on_shard};

    const DIRECTORY: &str = "/data/corelog";

    #[test]
    fn all_versions_accept_only_current_dir() {
        for shards in [1, 3] {
            let mut host = TestBroker::with_shards(shards, |config| config.log_dirs.data_dir = DIRECTORY.to_string());
            host.create_topic("t", 3, &[]);
            let id = host.open(on_shard(shards as u16 - 1, 1));
            for version in 1..=2 {
                let here = [AlterReplicaLogDirTopic { name: "t", partitions: (&[0, 2, 3]).into() }];
                let unknown = [AlterReplicaLogDirTopic { name: "x", partitions: (&[0]).into() }];
                let there = [AlterReplicaLogDirTopic { name: "t", partitions: (&[1]).into() }];
                let dirs = [
                    AlterReplicaLogDir { path: DIRECTORY, topics: (&here).into() },
                    AlterReplicaLogDir { path: "/elsewhere", topics: (&there).into() },
                    AlterReplicaLogDir { path: DIRECTORY, topics: (&unknown).into() },
                ];
                let reply = host.round_trip(id, version, &AlterReplicaLogDirsRequest { dirs: (&dirs).into() });
                let response: AlterReplicaLogDirsResponse<'_> = decode(ApiKey::AlterReplicaLogDirs, version, &reply);
                let results: Vec<_> = response
                    .results
                    .iter()
                    .flat_map(|topic| topic.partitions.iter().map(move |it| (topic.topic_name, it)))
                    .map(|(topic, it)| (topic, it.partition_index, it.error_code))
                    .collect();
                let expected = [
                    ("t", 0, ErrorCode::NONE),
                    ("t", 1, ErrorCode::LOG_DIR_NOT_FOUND),
                    ("t", 2, ErrorCode::NONE),
                    ("t", 3, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
                    ("x", 0, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
                ];
                assert_eq!(results, expected);
            }
        }
    }

    #[test]
    fn remote_replica_is_not_available() {
        let mut host = TestBroker::with(|config| config.log_dirs.data_dir = DIRECTORY.to_string());
        host.create_topic("t", 1, &[]);
        host.config().node_id += 1;
        let id = host.open(1);
        let topics = [AlterReplicaLogDirTopic { name: "t", partitions: (&[0]).into() }];
        let dirs = [AlterReplicaLogDir { path: DIRECTORY, topics: (&topics).into() }];
        let reply = host.round_trip(id, 2, &AlterReplicaLogDirsRequest { dirs: (&dirs).into() });
        let response: AlterReplicaLogDirsResponse<'_> = decode(ApiKey::AlterReplicaLogDirs, 2, &reply);
        let topic = response.results.iter().next().unwrap();
        assert_eq!(topic.partitions.iter().next().unwrap().error_code, ErrorCode::REPLICA_NOT_AVAILABLE);
    }
}
