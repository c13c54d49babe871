//! What the simulated clients do: each is a whole [`Client`] with a role.
//!
//! A role is stepped after every event of its client and when its own time has come; it takes what the client has for it,
//! tells the [`History`], and gives the client more to do. It never asks the broker behind the client's back. Some write their
//! requests themselves, since a client that does everything right never makes them.

mod admin;
mod batch;
mod duplicate_producer;
mod limiter;
mod member;
mod pipelined_producer;
mod producer;
mod reader;
mod session_reader;
mod single_member_group;
mod time_seeker;
mod topic_creation_racer;
mod topic_setup;

use std::time::Duration;

use corelog_client::client::Client;

use super::history::History;
use super::random::Random;

pub use admin::Admin;
pub use duplicate_producer::Repeater;
pub use limiter::Limiter;
pub use member::Member;
pub use pipelined_producer::Streamer;
pub use producer::{Producer, ProducerPlan};
pub use reader::Reader;
pub use session_reader::SessionReader;
pub use single_member_group::Loner;
pub use time_seeker::TimeSeeker;
pub use topic_creation_racer::Scout;
pub use topic_setup::{FoundedTopic, Founder};

/// What a role has to do with.
pub struct Scene<'a> {
    /// The time since the simulation began.
    pub now: Duration,
    /// The client's clock, in milliseconds since 1970.
    pub wall_ms: i64,
    /// The client.
    pub client: &'a mut Client,
    /// What was promised.
    pub history: &'a mut History,
    /// The role's own randomness.
    pub random: &'a mut Random,
}

/// What a client does.
pub enum Role {
    /// Writes.
    Producer(Producer),
    /// Reads partitions by itself.
    Reader(Reader),
    /// Reads as a member of a group.
    Member(Member),
    /// Creates, changes and deletes.
    Admin(Admin),
    /// Creates what everybody needs.
    Founder(Founder),
    /// Writes batches twice, or too early.
    Repeater(Repeater),
    /// Writes without waiting for answers.
    Streamer(Streamer),
    /// Reads in one fetch session.
    SessionReader(SessionReader),
    /// Is the only member of a group.
    Loner(Loner),
    /// Uses topics that are not there yet for everybody.
    Scout(Scout),
    /// Asks for records by time.
    TimeSeeker(TimeSeeker),
    /// Sets quotas.
    Limiter(Limiter),
}

impl Role {
    /// Does what there is to do.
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

    /// When it wants to be stepped though nothing happened.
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

    /// Begins nothing new from now on; what is under way comes to its end.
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

    /// Looks whether it has seen all that it should, once it waits for nothing.
    pub fn audit(&self, history: &mut History) {
        if let Self::Reader(role) = self {
            role.audit(history);
        }
    }

    /// What it still waits for, if it is not done.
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
