//! AlterReplicaLogDirs handler (KIP-113). Replicas are not moved while the broker runs: with one log directory, a move to
//! it is a no-op, and with several, every move is rejected.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_wire::api::alter_replica_log_dirs::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};

/// If a partition is listed under several directories, the last one determines its result.
pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    respond(request_cx, |path, topic, index| check_path(cx, path).and_then(|()| check_replica(cx, topic, index)))
}

pub(crate) fn deny(request_cx: &RequestContext<'_>) -> Result<HandlerResult, RequestError> {
    respond(request_cx, |_, _, _| Err(ErrorCode::CLUSTER_AUTHORIZATION_FAILED))
}

/// `check` gets the directory, topic and partition of each entry.
fn respond(
    request_cx: &RequestContext<'_>,
    check: impl Fn(&str, &str, i32) -> Result<(), ErrorCode>,
) -> Result<HandlerResult, RequestError> {
    let request: AlterReplicaLogDirsRequest<'_> = request_cx.decode()?;
    let topics = || request.dirs.iter().flat_map(|dir| dir.topics.iter().map(move |topic| (dir.path, topic)));
    request_cx.check_entries(topics().map(|(_, topic)| 1 + topic.partitions.len()).sum())?;

    let mut found: BTreeMap<&str, BTreeMap<i32, ErrorCode>> = BTreeMap::new();
    for (path, topic) in topics() {
        let partitions = found.entry(topic.name).or_default();
        for index in topic.partitions {
            partitions.insert(index, check(path, topic.name, index).err().unwrap_or(ErrorCode::NONE));
        }
    }

    let rows: Vec<(&str, Vec<_>)> = found
        .into_iter()
        .map(|(name, partitions)| {
            let row = |(partition_index, error_code)| AlterReplicaLogDirPartitionResult { partition_index, error_code };
            (name, partitions.into_iter().map(row).collect())
        })
        .collect();
    let results: Vec<_> = rows
        .iter()
        .map(|(topic_name, partitions)| AlterReplicaLogDirTopicResult { topic_name, partitions: partitions.into() })
        .collect();
    Ok(request_cx.to.respond(&AlterReplicaLogDirsResponse { results: (&results).into(), ..Default::default() }))
}

fn check_path(cx: &Context<'_>, path: &str) -> Result<(), ErrorCode> {
    match (cx.config.has_log_dir(path), cx.config.log_dir_count()) {
        (false, _) => Err(ErrorCode::LOG_DIR_NOT_FOUND),
        (true, 1) => Ok(()),
        (true, _) => Err(ErrorCode::INVALID_REPLICA_ASSIGNMENT),
    }
}

fn check_replica(cx: &Context<'_>, topic: &str, index: i32) -> Result<(), ErrorCode> {
    let topic = cx.metadata.image().topic_by_name(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let assignment = topic.partition(PartitionIndex(index)).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    if !assignment.replicas.contains(&BrokerId(cx.config.node_id)) {
        return Err(ErrorCode::REPLICA_NOT_AVAILABLE);
    }
    Ok(())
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
            let mut host = TestBroker::with_shards(shards, |config| config.data_dir = DIRECTORY.to_string());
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
        let mut host = TestBroker::with(|config| config.data_dir = DIRECTORY.to_string());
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
