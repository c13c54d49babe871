//! Share group workloads: members with random outcomes, and an observer that sets the groups up and reads dead letters.

use std::ops::ControlFlow;
use std::time::Duration;

use corelog_base::config::ShareOrder;
use corelog_client::admin::{self, ConfigChange, NewTopic, Resource};
use corelog_client::call::{Call, CallId};
use corelog_client::consumer::{Position, ReadEvent};
use corelog_client::share::{Acknowledgement, Acquired, ShareConfig, ShareConsumer, ShareEvent};
use corelog_wire::api::describe_configs::GROUP_RESOURCE;
use corelog_wire::api::incremental_alter_configs::SET_OPERATION;
use corelog_wire::api::share_fetch::{ACCEPT, REJECT, RELEASE, RENEW};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::Record;

use super::super::history::{DEAD_LETTER_TOPIC, DELIVERY_LIMIT, History, QueueRules};
use super::super::trace;
use super::WorkloadContext;

/// `share.record.lock.duration.ms`.
const LOCK_MS: usize = 1_000;
const SETUP_INTERVAL: Duration = Duration::from_millis(50);

/// A member of a share group. It does not fetch while it holds records, so each of its acknowledgements is sent in the
/// session that acquired the records.
pub struct QueueMember {
    rules: QueueRules,
    number: u32,
    consumer: ShareConsumer,
    /// Records with the time at which their processing ends.
    held: Vec<(Duration, Acquired)>,
    /// Polls for the end of the setup.
    start_at: Option<Duration>,
    is_finishing: bool,
}

impl QueueMember {
    /// Creates a member with a unique `number`, which also selects its fetch settings.
    pub fn new(rules: QueueRules, number: u32) -> Self {
        let config = ShareConfig {
            max_records: [1, 7, 500][number as usize % 3],
            is_record_limit: number.is_multiple_of(2),
            wait_max: Duration::from_millis(300),
            ..ShareConfig::new(&rules.name, &rules.name, number.into())
        };
        Self {
            rules,
            number,
            consumer: ShareConsumer::new(config),
            held: Vec::new(),
            start_at: Some(Duration::ZERO),
            is_finishing: false,
        }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        self.start_at.or_else(|| self.held.iter().map(|(at, _)| *at).chain(self.consumer.deadline()).min())
    }

    pub(super) fn finish(&mut self) {
        self.is_finishing = true;
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        self.start_at = (!cx.history.queues.is_ready).then_some(cx.now + SETUP_INTERVAL);
        if self.start_at.is_some() {
            return;
        }
        let queue = self.rules.name.clone();
        let member = self.number;
        while let Some(event) = self.consumer.take_event(cx.now, cx.client) {
            match event {
                ShareEvent::Acquired(acquired) => {
                    trace::record(cx.now.as_micros() as u64, || {
                        format!("{queue} {member}: {:?} {:?}", acquired.source, acquired.ranges)
                    });
                    cx.history.acquired(&self.rules, member, &acquired, cx.now);
                    self.check_records(cx, &acquired);
                    let longest_ms = if self.is_finishing {
                        1
                    } else {
                        *cx.random.one_of(&[1, 1, 1, 1, 20, 20, 200, 200, 2 * LOCK_MS])
                    };
                    self.held
                        .push((cx.now + Duration::from_micros(cx.random.below(1_000 * longest_ms) as u64), acquired));
                }
                ShareEvent::Acknowledged(source, all, code) => {
                    trace::record(cx.now.as_micros() as u64, || {
                        format!("{queue} {member}: {source:?} {all:?}: {code}")
                    });
                    for sent in all {
                        cx.history.acknowledgement_result((&queue, source.partition), member, sent, code, cx.now);
                    }
                }
                ShareEvent::Failed(error) => cx.history.fail_queue(&queue, &format!("member failed: {error}")),
            }
        }
        for (_, acquired) in self.held.extract_if(.., |(at, _)| *at <= cx.now).collect::<Vec<_>>() {
            self.process(cx, acquired);
        }
        self.consumer.set_paused(!self.held.is_empty());
        self.consumer.send(cx.now, cx.client);
    }

    /// Checks that the response contains exactly the acquired records.
    fn check_records(&self, cx: &mut WorkloadContext<'_>, acquired: &Acquired) {
        let mut offsets = acquired.ranges.iter().flat_map(|range| range.first_offset..=range.last_offset);
        let flow = acquired.records(|record| match offsets.next() == Some(record.offset) {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(record.offset),
        });
        if flow != Ok(ControlFlow::Continue(())) || offsets.next().is_some() {
            cx.history
                .fail_queue(&self.rules.name, &format!("the records do not match {:?}: {flow:?}", acquired.ranges));
        }
    }

    /// Renews all locks, or acknowledges each run of records with a random type.
    fn process(&mut self, cx: &mut WorkloadContext<'_>, acquired: Acquired) {
        let renews = !self.is_finishing && cx.random.chance(5);
        for range in &acquired.ranges {
            let mut first = range.first_offset;
            while first <= range.last_offset {
                let last = range.last_offset.min(first + *cx.random.one_of(&[0, 2, 1_000]));
                let kind = match cx.random.below(10) {
                    _ if renews => RENEW,
                    0..3 if !self.is_finishing => RELEASE,
                    3 => REJECT,
                    _ => ACCEPT,
                };
                let sent = Acknowledgement { first, last, kind };
                cx.history.acknowledging(&self.rules.name, acquired.source.partition, self.number, sent);
                self.consumer.acknowledge(acquired.source, sent);
                first = last + 1;
            }
        }
        if renews {
            self.held.push((cx.now + Duration::from_millis(LOCK_MS as u64 / 2), acquired));
        }
    }

    pub(super) fn pending_work(&self, history: &History) -> Option<String> {
        history.unfinished_record(&self.rules.name)
    }
}

/// Creates the dead-letter topic, configures the groups, and then reads the dead letters.
pub struct QueueObserver {
    queues: Vec<QueueRules>,
    has_topic: bool,
    call: Option<CallId>,
    /// The time of the next setup request.
    next_at: Option<Duration>,
}

impl QueueObserver {
    /// Creates the observer of `queues`.
    pub fn new(queues: Vec<QueueRules>) -> Self {
        Self { queues, has_topic: false, call: None, next_at: Some(Duration::ZERO) }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        if self.call.is_none() { self.next_at } else { None }
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        if let Some(result) = self.call.and_then(|id| cx.client.take_response(id)) {
            self.call = None;
            self.next_at = Some(cx.now + SETUP_INTERVAL);
            if !self.has_topic {
                let created = result.ok().and_then(|response| admin::decode_create_topics(&response).ok()?.pop());
                self.has_topic = created
                    .is_some_and(|it| it.result.err().is_none_or(|it| it.error == ErrorCode::TOPIC_ALREADY_EXISTS));
            } else if result
                .is_ok_and(|it| admin::decode_alter_configs(&it).is_ok_and(|all| all.iter().all(|it| it.1.is_ok())))
            {
                self.next_at = None;
                cx.history.queues.is_ready = true;
                cx.client.assign(DEAD_LETTER_TOPIC, 0, Position::Beginning);
            }
        }
        if self.next_at().is_some_and(|at| at <= cx.now) {
            let call = self.request(cx.history.is_cluster);
            self.call = Some(cx.client.call(cx.now, call));
        }
        while let Some(event) = cx.client.take_read() {
            match event {
                ReadEvent::Fetched(fetched) => {
                    // Another reader reports corrupt batches.
                    let _ = fetched.records(|record| {
                        if check_dead_letter(cx.history, record).is_none() {
                            cx.history.fail(format!("dead letter {} has malformed headers", record.offset));
                        }
                        ControlFlow::<()>::Continue(())
                    });
                }
                ReadEvent::Failed { .. } => cx.client.assign(DEAD_LETTER_TOPIC, 0, Position::Beginning),
            }
        }
    }

    fn request(&self, is_cluster: bool) -> Call {
        if !self.has_topic {
            let configs = vec![("errors.deadletterqueue.group.enable".to_owned(), "true".to_owned())];
            let name = DEAD_LETTER_TOPIC.to_owned();
            let replication_factor = is_cluster.then_some(3);
            return admin::create_topics(
                vec![NewTopic { name, partitions: Some(1), replication_factor, configs }],
                false,
            );
        }
        let configs = |rules: &QueueRules| {
            let order = match rules.order {
                ShareOrder::None => "false",
                ShareOrder::Partition => "true",
                ShareOrder::Key => "key",
            };
            let settings = [
                ("share.auto.offset.reset", "earliest".to_owned()),
                ("share.delivery.count.limit", DELIVERY_LIMIT.to_string()),
                ("share.record.lock.duration.ms", LOCK_MS.to_string()),
                ("share.partition.max.record.locks", "100".to_owned()),
                ("errors.deadletterqueue.topic.name", DEAD_LETTER_TOPIC.to_owned()),
                ("errors.deadletterqueue.copy.record.enable", "true".to_owned()),
                ("corelog.share.ordered", order.to_owned()),
                ("corelog.share.retry.backoff.ms", rules.backoff_ms.to_string()),
            ];
            let changes = settings.map(|(name, value)| ConfigChange {
                name: name.to_owned(),
                operation: SET_OPERATION,
                value: Some(value),
            });
            (Resource { kind: GROUP_RESOURCE, name: rules.name.clone() }, changes.into())
        };
        admin::alter_configs(self.queues.iter().map(configs).collect(), false)
    }
}

fn check_dead_letter(history: &mut History, record: &Record<'_>) -> Option<()> {
    let header = |name: &str| {
        let (_, value) =
            { record.headers }.find(|(key, _)| key.strip_prefix(b"__dlq.errors.") == Some(name.as_bytes()))?;
        str::from_utf8(value?).ok()
    };
    let partition = header("partition")?.parse().ok()?;
    let offset = header("offset")?.parse().ok()?;
    history.dead_lettered(header("group")?, partition, offset, header("delivery.count")?.parse().ok()?);
    Some(())
}
