//! Workload that keeps moving replicas between the log directories of a single broker.

use std::time::Duration;

use corelog_client::call::{Call, CallId};
use corelog_wire::api::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use super::WorkloadContext;

/// The log directories of the broker.
pub const LOG_DIRS: [&str; 3] = ["/a", "/b", "/c"];

/// Maximum interval between requests.
const PAUSE_US_MAX: usize = 1_500_000;

/// Sends AlterReplicaLogDirs requests. The checks of the other workloads show whether the moves do harm.
pub struct Mover {
    next_at: Option<Duration>,
    call: Option<CallId>,
    is_finished: bool,
}

impl Default for Mover {
    fn default() -> Self {
        Self { next_at: Some(Duration::ZERO), call: None, is_finished: false }
    }
}

impl Mover {
    pub(super) fn next_at(&self) -> Option<Duration> {
        self.next_at
    }

    pub(super) fn finish(&mut self) {
        self.is_finished = true;
        self.next_at = None;
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        if let Some(result) = self.call.and_then(|id| cx.client.take_response(id)) {
            self.call = None;
            if let Ok(response) = result {
                let response = response.decode::<AlterReplicaLogDirsResponse<'_>>().expect("a valid response");
                let mut errors = response.results.iter().flat_map(|topic| topic.partitions).map(|it| it.error_code);
                if let Some(error) = errors.find(|it| !it.is_none() && *it != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) {
                    cx.history.fail(format!("AlterReplicaLogDirs failed: {error}"));
                }
            }
            if !self.is_finished {
                self.next_at = Some(cx.now + Duration::from_micros(cx.random.below(PAUSE_US_MAX) as u64));
            }
        }

        if self.next_at.take_if(|at| *at <= cx.now).is_some() {
            let mut topics: Vec<_> = cx.history.topics().map(|(rules, count)| (rules.name.clone(), count)).collect();
            topics.push(("__consumer_offsets".to_owned(), 3));
            let (topic, count) = cx.random.one_of(&topics).clone();
            let partition = cx.random.below(count.max(1) as usize) as i32;
            let path = *cx.random.one_of(&LOG_DIRS);
            self.call = Some(cx.client.call(cx.now, move_replica(topic, partition, path)));
        }
    }
}

fn move_replica(topic: String, partition: i32, path: &'static str) -> Call {
    Call::new(ApiKey::AlterReplicaLogDirs, move |header| {
        let partitions = [partition];
        let topics = [AlterReplicaLogDirTopic { name: &topic, partitions: (&partitions).into() }];
        let dirs = [AlterReplicaLogDir { path, topics: (&topics).into() }];
        encode_request(header, &AlterReplicaLogDirsRequest { dirs: (&dirs).into() })
    })
}
