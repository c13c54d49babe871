//! Finds hanging transactions, like `kafka-transactions find-hanging` (KIP-664).
//!
//! A transaction hangs if it is open in a partition, has been idle for [`IDLE_TIME_MIN`], and no coordinator has that partition in
//! a transaction of its producer. Aborting any other one breaks its atomicity, so the search fails if it lacks evidence.

use std::collections::BTreeSet;
use std::time::{Duration, Instant, SystemTime};

use corelog_client::admin::{self, ApiError};
use corelog_client::call::Call;
use corelog_client::cluster_admin::TopicPartition;
use corelog_client::connection::Response;
use corelog_client::transactions::{self, Reply};
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::import::ACTIVE_CONFIG;

use crate::command::cluster::admin::{Admin, ENTRIES_PER_REQUEST};
use crate::command::cluster::survey::Survey;
use crate::exit::Failure;
use crate::requests::topic_resource;

/// The default of `transaction.max.timeout.ms`.
const IDLE_TIME_MIN: Duration = Duration::from_secs(15 * 60);
/// No request starts after this time.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(10);
/// Partitions per DescribeProducers request, whose response lists all their producers.
const DESCRIBED_PER_REQUEST: usize = 100;
/// The number of idle transactions that are compared with their coordinators, oldest first.
const SUSPECTS_MAX: usize = 100;

const STATE_TOPIC: &str = "__transaction_state";

/// A transaction that is open in a partition.
#[derive(PartialEq, Eq)]
pub(super) struct OpenTransaction {
    partition: TopicPartition,
    producer_id: i64,
    start_offset: i64,
    last_timestamp_ms: i64,
}

impl std::fmt::Display for OpenTransaction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { partition: (topic, index), producer_id, start_offset, .. } = self;
        write!(
            f,
            "a hanging transaction of producer {producer_id} blocks read_committed consumers of {topic}-{index}; run \
             `corelog txn abort --topic {topic} --partition {index} --start-offset {start_offset}`"
        )
    }
}

/// Returns the hanging transactions in the partitions whose leaders work.
pub(super) fn find(admin: &mut Admin, survey: &Survey) -> Result<Vec<OpenTransaction>, Failure> {
    let mut search = Search { admin, survey, deadline: Instant::now() + SEARCH_TIME_MAX };
    let mut suspects = search.idle_transactions(&survey.partitions.keys().collect())?;
    suspects.sort_by_key(|it| it.last_timestamp_ms);
    suspects.truncate(SUSPECTS_MAX);

    // One pass misses a coordinator that moves to a broker which has already responded.
    search.remove_coordinated(&mut suspects)?;
    search.remove_coordinated(&mut suspects)?;
    search.remove_migrating(&mut suspects)?;

    // Producers choose the timestamps, so a suspect may have been live, and have ended before its coordinator responded.
    let still_open = search.idle_transactions(&suspects.iter().map(|it| &it.partition).collect())?;
    suspects.retain(|it| still_open.contains(it));
    Ok(suspects)
}

struct Search<'a> {
    admin: &'a mut Admin,
    survey: &'a Survey,
    deadline: Instant,
}

impl Search<'_> {
    fn request<T>(
        &mut self,
        action: &str,
        build: impl Fn() -> Call,
        decode: impl Fn(&Response) -> Result<Reply<T>, DecodeError>,
    ) -> Result<T, Failure> {
        if Instant::now() >= self.deadline {
            return Err(Failure::new(format!("the search took over {SEARCH_TIME_MAX:?}")));
        }
        self.admin.request(action, build, |it| Ok(decode(it)?.map_err(|error| ApiError { error, message: None })))
    }

    fn idle_transactions(&mut self, partitions: &BTreeSet<&TopicPartition>) -> Result<Vec<OpenTransaction>, Failure> {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let idle_before_ms = now.saturating_sub(IDLE_TIME_MIN).as_millis() as i64;

        let mut idle = Vec::new();
        for leader in self.survey.working_brokers() {
            let led =
                self.survey.partitions.iter().filter(|(key, it)| it.leader == Some(leader) && partitions.contains(key));
            let led: Vec<_> = led.map(|(key, _)| key.clone()).collect();

            for chunk in self.unstable_partitions(leader, &led)?.chunks(DESCRIBED_PER_REQUEST) {
                let build = || transactions::describe_producers_on(leader, chunk);
                let open = self.request("describe producers", build, transactions::decode_open_transactions)?;
                for (partition, producer) in open.into_iter().filter(|(_, it)| it.last_timestamp < idle_before_ms) {
                    idle.push(OpenTransaction {
                        partition,
                        producer_id: producer.producer_id,
                        start_offset: producer.current_txn_start_offset,
                        last_timestamp_ms: producer.last_timestamp,
                    });
                }
            }
        }
        Ok(idle)
    }

    /// Returns the partitions whose last stable offset is below the high watermark. The cost is independent of their producers.
    fn unstable_partitions(&mut self, leader: i32, led: &[TopicPartition]) -> Result<Vec<TopicPartition>, Failure> {
        let mut unstable = Vec::new();
        for chunk in led.chunks(ENTRIES_PER_REQUEST) {
            let mut end_offsets = |read_committed| {
                let build = || transactions::list_end_offsets(leader, chunk, read_committed);
                self.request("list offsets", build, |response| transactions::decode_end_offsets(response).map(Ok))
            };

            let high_watermarks = end_offsets(false)?;
            for (partition, stable) in end_offsets(true)? {
                if high_watermarks.get(&partition).is_some_and(|end| stable < *end) {
                    unstable.push(partition);
                }
            }
        }
        Ok(unstable)
    }

    /// Removes the transactions that a coordinator will end.
    fn remove_coordinated(&mut self, suspects: &mut Vec<OpenTransaction>) -> Result<(), Failure> {
        if suspects.is_empty() {
            return Ok(());
        }
        let brokers = self.survey.working_brokers();
        self.check_coordinators_visible(&brokers)?;

        let producer_ids: Vec<i64> = suspects.iter().map(|it| it.producer_id).collect();
        for broker in brokers {
            let build = || transactions::list_transactions_of(broker, producer_ids.clone());
            for listed in self.request("list transactions", build, transactions::decode_list_transactions)? {
                let build = || transactions::describe_transaction(broker, listed.id.as_str().into());
                let current =
                    self.request("describe a transaction", build, transactions::decode_describe_transaction)?;
                suspects
                    .retain(|it| it.producer_id != listed.producer_id || !current.partitions.contains(&it.partition));
            }
        }
        Ok(())
    }

    /// Fails if ListTransactions on `brokers` would silently omit transactional ids.
    fn check_coordinators_visible(&mut self, brokers: &[i32]) -> Result<(), Failure> {
        let mut coordinators = self.survey.partitions.iter().filter(|((topic, _), _)| topic == STATE_TOPIC);
        if !coordinators.all(|(_, state)| state.leader.is_some_and(|id| brokers.contains(&id))) {
            return Err(Failure::new("a transaction coordinator is unavailable"));
        }

        // Only an ACL for all transactional ids matches this one.
        let build = || transactions::describe_transaction(brokers[0], "*".into());
        self.request("describe all transactional ids", build, |response| {
            Ok(match transactions::decode_describe_transaction(response)? {
                Err(denied @ ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED) => Err(denied),
                Ok(_) | Err(_) => Ok(()),
            })
        })
    }

    /// Removes the transactions that `corelog migrate` is copying. Their coordinators are in the source cluster.
    fn remove_migrating(&mut self, suspects: &mut Vec<OpenTransaction>) -> Result<(), Failure> {
        let topics: BTreeSet<_> = suspects.iter().map(|it| topic_resource(&it.partition.0)).collect();
        if topics.is_empty() {
            return Ok(());
        }

        let build =
            || admin::describe_configs(topics.iter().cloned().collect(), Some(vec![ACTIVE_CONFIG.into()]), false);
        let decode = |response: &Response| admin::decode_describe_configs(response).map(Ok);
        for (topic, settings) in self.request("read the topic settings", build, decode)? {
            let settings =
                settings.map_err(|error| Failure::new(format!("cannot read the topic settings: {error}")))?;
            if settings.iter().any(|it| it.name == ACTIVE_CONFIG && it.value.as_deref() == Some("true")) {
                suspects.retain(|it| it.partition.0 != topic.name);
            }
        }
        Ok(())
    }
}
