//! Simulated workloads. Each is a [`Role`] that drives a real [`Client`].
//!
//! A role is stepped after each client event and at its own deadline. It reports results to the [`History`] and issues
//! new requests, always through the client. Some roles encode requests that a correct client would never send.

mod acl_prober;
mod admin;
mod batch;
mod conditional_producer;
mod duplicate_producer;
mod epoch_producer;
mod final_producer;
mod importer;
mod key_deleter;
mod member;
mod mover;
mod observer;
mod operator;
mod pipelined_producer;
mod plain_producer;
mod producer;
mod queues;
mod quota_admin;
mod reader;
mod schedules;
mod session_reader;
mod single_member_group;
mod timestamp_lookup;
mod topic_creation_racer;
mod topic_setup;
mod transactions;

use std::time::Duration;

use corelog_client::client::Client;

use super::history::History;
use super::random::Random;

pub use acl_prober::{AclProber, PROBER};
pub use admin::Admin;
pub use conditional_producer::ConditionalProducer;
pub use duplicate_producer::DuplicateProducer;
pub use epoch_producer::{EpochProducer, EpochProducerPlan};
pub use final_producer::FinalProducer;
pub use importer::Importer;
pub use key_deleter::{KeyDeleter, TOMBSTONE_TOPIC};
pub use member::Member;
pub use mover::{LOG_DIRS, Mover};
pub use observer::{OBSERVED_GROUP, Observer};
pub use operator::{Operation, Operator};
pub use pipelined_producer::PipelinedProducer;
pub use plain_producer::{PlainProducer, PlainProducerPlan};
pub use producer::{Producer, ProducerPlan};
pub use queues::{QueueMember, QueueObserver};
pub use quota_admin::QuotaAdmin;
pub use reader::Reader;
pub use schedules::{ScheduleAdmin, ScheduleProducer};
pub use session_reader::SessionReader;
pub use single_member_group::SingleMemberGroup;
pub use timestamp_lookup::TimestampLookup;
pub use topic_creation_racer::TopicCreationRacer;
pub use topic_setup::{TopicSetup, TopicSpec};
pub use transactions::{PLAIN_TOPIC, TRIMMED_TOPIC, TransactionObserver, TransactionPlan, TransactionalProducer};

/// The environment of a workload step.
pub struct WorkloadContext<'a> {
    /// The time since the simulation began.
    pub now: Duration,
    /// The client's clock, in milliseconds since 1970.
    pub wall_ms: i64,
    /// The client.
    pub client: &'a mut Client,
    /// Receives and checks observations.
    pub history: &'a mut History,
    /// The role's random stream.
    pub random: &'a mut Random,
}

/// A client's workload.
pub enum Role {
    /// Produces records.
    Producer(Producer),
    /// Consumes manually assigned partitions.
    Reader(Reader),
    /// Reads as a member of a group.
    Member(Member),
    /// Sends admin requests.
    Admin(Admin),
    /// Creates the initial topics.
    TopicSetup(TopicSetup),
    /// Competes for offsets with conditional batches.
    ConditionalProducer(ConditionalProducer),
    /// Sends duplicates and sequence gaps.
    DuplicateProducer(DuplicateProducer),
    /// Raises its epoch after sequence errors.
    EpochProducer(EpochProducer),
    /// Pipelines Produce requests.
    PipelinedProducer(PipelinedProducer),
    /// Pipelines and retries without idempotence.
    PlainProducer(PlainProducer),
    /// Reads in one fetch session.
    SessionReader(SessionReader),
    /// Tests session expiry and generation fencing.
    SingleMemberGroup(SingleMemberGroup),
    /// Uses topics while they are being created.
    TopicCreationRacer(TopicCreationRacer),
    /// Looks up offsets by timestamp.
    TimestampLookup(TimestampLookup),
    /// Moves replicas between log directories.
    Mover(Mover),
    /// Sets quotas.
    QuotaAdmin(QuotaAdmin),
    /// Revokes its own access to a topic.
    AclProber(AclProber),
    /// Administers a cluster.
    Operator(Operator),
    /// Checks the responses of a cluster's leaders, followers and coordinator.
    Observer(Observer),
    /// Writes to every partition once.
    FinalProducer(FinalProducer),
    /// Processes records as a member of a share group.
    QueueMember(Box<QueueMember>),
    /// Sets up share groups and reads their dead letters.
    QueueObserver(QueueObserver),
    /// Schedules, replaces and cancels records.
    ScheduleProducer(ScheduleProducer),
    /// Creates and changes the schedule, and waits for its deliveries.
    ScheduleAdmin(ScheduleAdmin),
    /// Imports a topic and checks the copy.
    Importer(Importer),
    /// Overwrites, adds and deletes keys.
    KeyDeleter(KeyDeleter),
    /// Runs transactions.
    TransactionalProducer(TransactionalProducer),
    /// Delivers late requests and checks the effects of transactions.
    TransactionObserver(TransactionObserver),
}

impl Role {
    /// Handles client events and issues the requests that are due.
    pub fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        match self {
            Self::Producer(role) => role.step(cx),
            Self::Reader(role) => role.step(cx),
            Self::Member(role) => role.step(cx),
            Self::Admin(role) => role.step(cx),
            Self::TopicSetup(role) => role.step(cx),
            Self::ConditionalProducer(role) => role.step(cx),
            Self::DuplicateProducer(role) => role.step(cx),
            Self::EpochProducer(role) => role.step(cx),
            Self::PipelinedProducer(role) => role.step(cx),
            Self::PlainProducer(role) => role.step(cx),
            Self::SessionReader(role) => role.step(cx),
            Self::SingleMemberGroup(role) => role.step(cx),
            Self::TopicCreationRacer(role) => role.step(cx),
            Self::TimestampLookup(role) => role.step(cx),
            Self::QuotaAdmin(role) => role.step(cx),
            Self::Mover(role) => role.step(cx),
            Self::Operator(role) => role.step(cx),
            Self::AclProber(role) => role.step(cx),
            Self::Importer(role) => role.step(cx),
            Self::ScheduleProducer(role) => role.step(cx),
            Self::ScheduleAdmin(role) => role.step(cx),
            Self::KeyDeleter(role) => role.step(cx),
            Self::Observer(role) => role.step(cx),
            Self::FinalProducer(role) => role.step(cx),
            Self::QueueMember(role) => role.step(cx),
            Self::QueueObserver(role) => role.step(cx),
            Self::TransactionalProducer(role) => role.step(cx),
            Self::TransactionObserver(role) => role.step(cx),
        }
    }

    /// Returns the role's next deadline.
    pub fn next_at(&self) -> Option<Duration> {
        match self {
            Self::Producer(role) => role.next_at(),
            Self::Reader(role) => role.next_at(),
            Self::Member(role) => role.next_at(),
            Self::Admin(role) => role.next_at(),
            Self::TopicSetup(_) | Self::FinalProducer(_) => None,
            Self::Operator(role) => role.next_at(),
            Self::AclProber(role) => role.next_at(),
            Self::Importer(role) => role.next_at(),
            Self::ScheduleProducer(role) => role.next_at(),
            Self::ScheduleAdmin(role) => role.next_at(),
            Self::KeyDeleter(role) => role.next_at(),
            Self::Observer(role) => role.next_at(),
            Self::QueueMember(role) => role.next_at(),
            Self::QueueObserver(role) => role.next_at(),
            Self::TransactionalProducer(role) => role.next_at(),
            Self::TransactionObserver(role) => role.next_at(),
            Self::ConditionalProducer(role) => role.next_at(),
            Self::DuplicateProducer(role) => role.next_at(),
            Self::EpochProducer(role) => role.next_at(),
            Self::PipelinedProducer(role) => role.next_at(),
            Self::PlainProducer(role) => role.next_at(),
            Self::SessionReader(role) => role.next_at(),
            Self::SingleMemberGroup(role) => role.next_at(),
            Self::TopicCreationRacer(role) => role.next_at(),
            Self::TimestampLookup(role) => role.next_at(),
            Self::QuotaAdmin(role) => role.next_at(),
            Self::Mover(role) => role.next_at(),
        }
    }

    /// Stops starting new work.
    pub fn finish(&mut self) {
        match self {
            Self::Producer(role) => role.finish(),
            Self::Reader(role) => role.finish(),
            Self::Member(_) | Self::TopicSetup(_) | Self::TopicCreationRacer(_) | Self::QuotaAdmin(_) => {}
            Self::SessionReader(role) => role.finish(),
            Self::ConditionalProducer(role) => role.finish(),
            Self::DuplicateProducer(role) => role.finish(),
            Self::EpochProducer(role) => role.finish(),
            Self::PipelinedProducer(role) => role.finish(),
            Self::PlainProducer(role) => role.finish(),
            Self::SingleMemberGroup(role) => role.finish(),
            Self::TimestampLookup(role) => role.finish(),
            Self::Admin(role) => role.finish(),
            Self::Mover(role) => role.finish(),
            Self::AclProber(role) => role.finish(),
            Self::Importer(role) => role.finish(),
            Self::ScheduleProducer(role) => role.finish(),
            Self::ScheduleAdmin(role) => role.finish(),
            Self::KeyDeleter(role) => role.finish(),
            Self::Observer(role) => role.finish(),
            Self::QueueMember(role) => role.finish(),
            Self::TransactionalProducer(role) => role.finish(),
            Self::TransactionObserver(role) => role.finish(),
            Self::Operator(_) | Self::FinalProducer(_) | Self::QueueObserver(_) => {}
        }
    }

    /// Runs the final checks of a finished role.
    pub fn audit(&self, history: &mut History) {
        match self {
            Self::Reader(role) => role.audit(history),
            Self::TransactionObserver(role) => role.audit(history),
            _ => {}
        }
    }

    /// Describes outstanding work, or returns `None` if the role is done.
    pub fn pending_work(&self, client: &Client, history: &History) -> Option<String> {
        match self {
            Self::Producer(_) if !client.is_drained() => Some("records are not delivered".to_owned()),
            Self::Producer(_) | Self::Observer(_) | Self::AclProber(_) | Self::QueueObserver(_) => None,
            Self::Operator(role) => role.pending_work(),
            Self::Importer(role) => role.pending_work(),
            Self::ScheduleProducer(role) => role.pending_work(),
            Self::ScheduleAdmin(role) => role.pending_work(history),
            Self::KeyDeleter(_) | Self::Mover(_) => None,
            Self::FinalProducer(role) => role.pending_work(),
            Self::QueueMember(role) => role.pending_work(history),
            Self::TransactionalProducer(role) => role.pending_work(),
            Self::TransactionObserver(role) => role.pending_work(),
            Self::Reader(role) => role.pending_work(history),
            Self::Member(role) => role.pending_work(client, history),
            Self::Admin(role) => role.pending_work(),
            Self::TopicSetup(role) => role.pending_work(),
            Self::ConditionalProducer(role) => role.pending_work(),
            Self::DuplicateProducer(role) => role.pending_work(),
            Self::EpochProducer(role) => role.pending_work(),
            Self::PipelinedProducer(role) => role.pending_work(),
            Self::PlainProducer(role) => role.pending_work(history),
            Self::QuotaAdmin(role) => role.pending_work(),
            Self::SessionReader(role) => role.pending_work(history),
            Self::SingleMemberGroup(_) | Self::TopicCreationRacer(_) | Self::TimestampLookup(_) => None,
        }
    }
}
