//! Simulated workloads. Each is a [`Role`] that drives a real [`Client`].
//!
//! A role is stepped after each client event and at its own deadline. It reports results to the [`History`] and issues
//! new requests, always through the client. Some roles encode requests that a correct client would never send.

mod admin;
mod batch;
mod duplicate_producer;
mod member;
mod pipelined_producer;
mod producer;
mod quota_admin;
mod reader;
mod session_reader;
mod single_member_group;
mod timestamp_lookup;
mod topic_creation_racer;
mod topic_setup;

use std::time::Duration;

use corelog_client::client::Client;

use super::history::History;
use super::random::Random;

pub use admin::Admin;
pub use duplicate_producer::Repeater;
pub use member::Member;
pub use pipelined_producer::Streamer;
pub use producer::{Producer, ProducerPlan};
pub use quota_admin::Limiter;
pub use reader::Reader;
pub use session_reader::SessionReader;
pub use single_member_group::Loner;
pub use timestamp_lookup::TimeSeeker;
pub use topic_creation_racer::Scout;
pub use topic_setup::{FoundedTopic, Founder};

/// The environment of a workload step.
pub struct Scene<'a> {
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
    Founder(Founder),
    /// Sends duplicates and sequence gaps.
    Repeater(Repeater),
    /// Pipelines Produce requests.
    Streamer(Streamer),
    /// Reads in one fetch session.
    SessionReader(SessionReader),
    /// Tests session expiry and generation fencing.
    Loner(Loner),
    /// Uses topics while they are being created.
    Scout(Scout),
    /// Looks up offsets by timestamp.
    TimeSeeker(TimeSeeker),
    /// Sets quotas.
    Limiter(Limiter),
}

impl Role {
    /// Handles client events and issues the requests that are due.
    pub fn step(&mut self, scene: &mut Scene<'_>) {
        match self {
            Self::Producer(role) => role.step(scene),
            Self::Reader(role) => role.step(scene),
            Self::Member(role) => role.step(scene),
            Self::Admin(role) => role.step(scene),
            Self::Founder(role) => role.step(scene),
            Self::Repeater(role) => role.step(scene),
            Self::Streamer(role) => role.step(scene),
            Self::SessionReader(role) => role.step(scene),
            Self::Loner(role) => role.step(scene),
            Self::Scout(role) => role.step(scene),
            Self::TimeSeeker(role) => role.step(scene),
            Self::Limiter(role) => role.step(scene),
        }
    }

    /// Returns the role's next deadline.
    pub fn next_at(&self) -> Option<Duration> {
        match self {
            Self::Producer(role) => role.next_at(),
            Self::Reader(role) => role.next_at(),
            Self::Member(role) => role.next_at(),
            Self::Admin(role) => role.next_at(),
            Self::Founder(_) => None,
            Self::Repeater(role) => role.next_at(),
            Self::Streamer(role) => role.next_at(),
            Self::SessionReader(role) => role.next_at(),
            Self::Loner(role) => role.next_at(),
            Self::Scout(role) => role.next_at(),
            Self::TimeSeeker(role) => role.next_at(),
            Self::Limiter(role) => role.next_at(),
        }
    }

    /// Stops starting new work.
    pub fn finish(&mut self) {
        match self {
            Self::Producer(role) => role.finish(),
            Self::Reader(role) => role.finish(),
            Self::Member(_) | Self::Founder(_) | Self::Scout(_) | Self::Limiter(_) => {}
            Self::SessionReader(role) => role.finish(),
            Self::Repeater(role) => role.finish(),
            Self::Streamer(role) => role.finish(),
            Self::Loner(role) => role.finish(),
            Self::TimeSeeker(role) => role.finish(),
            Self::Admin(role) => role.finish(),
        }
    }

    /// Runs the final checks of a finished role.
    pub fn audit(&self, history: &mut History) {
        if let Self::Reader(role) = self {
            role.audit(history);
        }
    }

    /// Describes outstanding work, or returns `None` if the role is done.
    pub fn waits_for(&self, client: &Client, history: &History) -> Option<String> {
        match self {
            Self::Producer(_) if !client.is_drained() => Some("records are not delivered".to_owned()),
            Self::Producer(_) => None,
            Self::Reader(role) => role.waits_for(history),
            Self::Member(role) => role.waits_for(client, history),
            Self::Admin(role) => role.waits_for(),
            Self::Founder(role) => role.waits_for(),
            Self::Repeater(role) => role.waits_for(),
            Self::Streamer(role) => role.waits_for(),
            Self::Limiter(role) => role.waits_for(),
            Self::SessionReader(role) => role.waits_for(history),
            Self::Loner(_) | Self::Scout(_) | Self::TimeSeeker(_) => None,
        }
    }
}
