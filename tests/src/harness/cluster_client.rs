//! A blocking client for tests of a cluster. It follows leadership changes, and panics on errors and timeouts.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use corelog_client::admin::{self, NewTopic, PartitionDescription};
use corelog_client::client::ClientConfig;
use corelog_client::consumer::{Position, ReadEvent};
use corelog_client::driver::Driver;
use corelog_client::producer::EnqueueError;
use corelog_client::security::Security;
use corelog_client::{cluster_admin, groups};
use corelog_wire::record_batch::NewRecord;

use super::{WAIT_MAX, poll};

/// Time after which a request to a paused or isolated broker is sent elsewhere.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Pause between two Metadata requests of a wait.
const DESCRIBE_INTERVAL: Duration = Duration::from_millis(50);

/// A producer, consumer and admin client.
pub struct ClusterClient(pub Driver);

impl ClusterClient {
    /// Creates a client for a comma-separated list of bootstrap servers.
    pub fn new(bootstrap: &str) -> Self {
        Self::secured(bootstrap, Security::default())
    }

    /// Like [`Self::new`], for listeners with TLS or SASL.
    pub fn secured(bootstrap: &str, security: Security) -> Self {
        let addresses = bootstrap.split(',').map(|address| address.parse().expect("HOST:PORT")).collect();
        Self(Driver::new(ClientConfig { request_timeout: REQUEST_TIMEOUT, security, ..ClientConfig::new(addresses) }))
    }

    /// Creates a topic whose `min.insync.replicas` is a majority of its replicas.
    pub fn create_topic(&mut self, name: &str, partitions: i32, replicas: i16) {
        self.create_topic_with_min_isr(name, partitions, replicas, replicas / 2 + 1);
    }

    /// Creates a topic with the given `min.insync.replicas`.
    pub fn create_topic_with_min_isr(&mut self, name: &str, partitions: i32, replicas: i16, min_isr: i16) {
        let topic = NewTopic {
            name: name.to_owned(),
            partitions: Some(partitions),
            replication_factor: Some(replicas),
            configs: vec![("min.insync.replicas".to_owned(), min_isr.to_string())],
        };
        let response = self.0.call(admin::create_topics(vec![topic], false)).expect("CreateTopics");
        let created = admin::decode_create_topics(&response).expect("a valid response");
        assert!(created[0].result.is_ok(), "{created:?}");
    }

    /// Waits until the broker list is `ids`.
    #[track_caller]
    pub fn wait_for_brokers(&mut self, ids: &[i32]) {
        let mut last = Vec::new();
        let found = poll(WAIT_MAX, || {
            self.0.poll(DESCRIBE_INTERVAL);
            let response = self.0.call(admin::describe_cluster()).ok()?;
            let cluster = admin::decode_describe_cluster(&response).expect("a valid response").ok()?;
            last = cluster.brokers.iter().map(|broker| broker.id).collect();
            (last == ids).then_some(())
        });
        assert!(found.is_some(), "the brokers are {last:?} instead of {ids:?}");
    }

    /// Waits until the voters of the metadata quorum are `ids` and have a leader. Returns the leader.
    #[track_caller]
    pub fn wait_for_voters(&mut self, ids: &[i32]) -> i32 {
        let mut last = None;
        let leader = poll(WAIT_MAX, || {
            self.0.poll(DESCRIBE_INTERVAL);
            let response = self.0.call(cluster_admin::describe_quorum()).ok()?;
            let quorum = last.insert(cluster_admin::decode_describe_quorum(&response).expect("a valid response"));
            let quorum = quorum.as_ref().ok()?;
            let voters = quorum.members.iter().filter(|member| member.is_voter).map(|member| &member.id);
            if voters.eq(ids) { quorum.leader } else { None }
        });
        leader.unwrap_or_else(|| panic!("the voters are not {ids:?}: {last:#?}"))
    }

    /// Waits until `condition` holds for every partition of `topic`, and returns the partitions.
    #[track_caller]
    pub fn wait_for_partitions(
        &mut self,
        topic: &str,
        condition: impl Fn(&PartitionDescription) -> bool,
    ) -> Vec<PartitionDescription> {
        let mut last = Vec::new();
        let found = poll(WAIT_MAX, || {
            self.0.poll(DESCRIBE_INTERVAL);
            let response = self.0.call(admin::describe_topics(Some(vec![topic.to_owned()]))).ok()?;
            last = admin::decode_describe_topics(&response).expect("a valid response").pop()?.partitions;
            (!last.is_empty() && last.iter().all(&condition)).then_some(())
        });
        assert!(found.is_some(), "timed out waiting for the partitions of {topic}: {last:#?}");
        last
    }

    /// Waits until every partition of `topic` has a leader and `count` replicas, all in sync.
    #[track_caller]
    pub fn wait_in_sync(&mut self, topic: &str, count: usize) -> Vec<PartitionDescription> {
        self.wait_for_partitions(topic, |it| it.leader.is_some() && it.replicas.len() == count && it.isr.len() == count)
    }

    /// Produces idempotently with `acks=all` and waits for the acknowledgements.
    pub fn produce(&mut self, topic: &str, partition: i32, values: &[String]) {
        for value in values {
            let record = NewRecord { timestamp: -1, key: None, value: Some(value.as_bytes()), headers: &[] };
            let queued = poll(WAIT_MAX, || {
                let (client, now) = self.0.client_mut();
                let result = client.produce(now, topic, Some(partition), &record, 0);
                assert_ne!(result, Err(EnqueueError::UnknownPartition));
                result.inspect_err(|_| self.0.poll(DESCRIBE_INTERVAL)).ok()
            });
            queued.expect("the record is queued");
        }
        let mut acknowledged = 0;
        while acknowledged < values.len() {
            let delivery = self.0.until(WAIT_MAX, |client| client.take_delivery()).expect("a delivery report");
            assert!(delivery.result.is_ok(), "{delivery:?}");
            acknowledged += delivery.tokens.len();
        }
    }

    /// Reads a partition from offset 0 up to its high watermark, once that is at least `count`.
    pub fn read(&mut self, topic: &str, partition: i32, count: usize) -> Vec<String> {
        self.0.client_mut().0.assign(topic, partition, Position::Offset(0));
        let mut values = Vec::new();
        let done = self.0.until(WAIT_MAX, |client| {
            while let Some(event) = client.take_read() {
                let ReadEvent::Fetched(fetched) = event else { panic!("{event:?}") };
                let visited = fetched.records(|record| {
                    assert_eq!(record.offset, values.len() as i64, "offsets are contiguous");
                    values.push(String::from_utf8_lossy(record.value.unwrap_or_default()).into_owned());
                    ControlFlow::<()>::Continue(())
                });
                assert!(visited.is_ok(), "{visited:?}");
                if values.len() >= count && fetched.is_at_end() {
                    return Some(());
                }
            }
            None
        });
        assert!(done.is_some(), "read only {} of {count} records from {topic}-{partition}", values.len());
        self.0.client_mut().0.unassign(topic, partition);
        values
    }

    /// Returns the committed offsets of a group that consumes one topic, as pairs of partition and offset.
    pub fn committed_offsets(&mut self, group: &str) -> Vec<(i32, i64)> {
        let group: Arc<str> = group.into();
        let call = |coordinator| groups::committed_offsets(coordinator, group.clone());
        let offsets =
            groups::call_coordinator(&mut self.0, &group, WAIT_MAX, call, groups::decode_committed_offsets, |it| {
                it.error
            });
        let offsets = offsets.expect("OffsetFetch");
        assert!(offsets.error.is_none(), "{offsets:?}");
        offsets.partitions.iter().map(|it| (it.partition, it.offset)).collect()
    }
}
