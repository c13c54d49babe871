//! `corelog group`: consumer group administration.

mod delete;
mod describe;
mod list;
mod reset;
mod share;

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use corelog_base::config::nearest;
use corelog_client::admin::{self, TopicDescription};
use corelog_client::call::Call;
use corelog_client::connection::Response;
use corelog_client::consumer::Position;
use corelog_client::driver::Driver;
use corelog_client::groups::{self, CommittedOffsets, GroupDescription, ListedGroup, TopicRef};
use corelog_client::offsets::{Offsets, offsets};
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;

use crate::connect::Connect;
use crate::exit::{CLIENT_HELP, Failure};
use crate::output::notice;
use crate::requests::{describe_brokers, request};

/// Retry backoff while a coordinator is loading.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
#[command(after_help = format!(
    "Examples:\n  \
       corelog group list\n  \
       corelog group describe billing\n  \
       corelog group reset-offsets billing --topic orders --to earliest\n  \
       corelog group reset-offsets billing --topic orders --to earliest --execute\n  \
       corelog group delete billing\n\n\
     `corelog consume TOPIC --group GROUP` reads as a member of a group.\n\n{CLIENT_HELP}"
))]
pub(crate) struct Group {
    #[command(subcommand)]
    command: GroupCommand,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, Subcommand)]
enum GroupCommand {
    /// List groups (columns: group, state, type, protocol)
    List(list::List),
    /// Show offsets and lag (columns: topic, partition, committed offset, log end offset, lag, member, client, host,
    /// lag in seconds)
    Describe(describe::Describe),
    /// Reset committed offsets; a dry run without --execute
    ResetOffsets(reset::ResetOffsets),
    /// Delete empty groups and their committed offsets
    Delete(delete::Delete),
    /// Delete committed offsets of topics that the group is not subscribed to
    DeleteOffsets(delete::DeleteOffsets),
}

impl Group {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let mut group_admin =
            GroupAdmin { driver: self.connect.connect()?, timeout: self.connect.timeout(), json: self.json };
        match &self.command {
            GroupCommand::List(list) => list.run(&mut group_admin),
            GroupCommand::Describe(describe) => describe.run(&mut group_admin),
            GroupCommand::ResetOffsets(reset) => reset.run(&mut group_admin),
            GroupCommand::Delete(delete) => delete.run(&mut group_admin),
            GroupCommand::DeleteOffsets(delete) => delete.run(&mut group_admin),
        }
    }
}

/// A `--topic` argument: `orders` or `orders:0,3`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TopicAndPartitions {
    pub(super) topic: String,
    /// `None` selects all partitions.
    pub(super) partitions: Option<Vec<i32>>,
}

impl FromStr for TopicAndPartitions {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("\"{text}\" is not TOPIC or TOPIC:PARTITION,PARTITION, such as orders:0,3");
        if text.is_empty() || text.starts_with(':') {
            return Err(invalid());
        }
        let Some((topic, numbers)) = text.split_once(':') else {
            return Ok(Self { topic: text.to_owned(), partitions: None });
        };

        let mut partitions: Vec<i32> = Vec::new();
        for number in numbers.split(',') {
            let Ok(partition @ 0..) = number.parse() else { return Err(invalid()) };
            partitions.push(partition);
        }
        partitions.sort_unstable();
        partitions.dedup();
        Ok(Self { topic: topic.to_owned(), partitions: Some(partitions) })
    }
}

/// Admin client and options common to the group subcommands.
struct GroupAdmin {
    driver: Driver,
    timeout: Duration,
    json: bool,
}

impl GroupAdmin {
    /// Sends a request and decodes its response.
    fn request<T>(&mut self, call: Call, read: impl FnOnce(&Response) -> Result<T, DecodeError>) -> Result<T, Failure> {
        request(&mut self.driver, call, read)
    }

    /// Sends a request to the group's coordinator.
    fn request_coordinator<T>(
        &mut self,
        group: &Arc<str>,
        call: impl Fn(i32) -> Call,
        read: impl Fn(&Response) -> Result<T, DecodeError>,
        error: impl Fn(&T) -> ErrorCode,
    ) -> Result<T, Failure> {
        let response = groups::call_coordinator(&mut self.driver, group, self.timeout, call, read, error);
        response.map_err(|error| Failure::new(format!("group {group}: {error}")))
    }

    /// Lists the groups of all brokers, sorted by id and filtered by `states` unless that is empty.
    fn list(&mut self, states: &[String]) -> Result<Vec<ListedGroup>, Failure> {
        let brokers = describe_brokers(&mut self.driver)?;
        let deadline = Instant::now() + self.timeout;
        let mut all = Vec::new();
        for broker in brokers {
            all.extend(self.list_on(broker.id, states, deadline)?);
        }

        // Older brokers ignore the filter, and a group whose coordinator moves can be listed twice.
        all.retain(|group| states.is_empty() || states.contains(&group.state));
        all.sort();
        all.dedup_by(|a, b| a.id == b.id);
        Ok(all)
    }

    fn list_on(&mut self, broker: i32, states: &[String], deadline: Instant) -> Result<Vec<ListedGroup>, Failure> {
        loop {
            let call = groups::list_groups(broker, states.to_vec());
            let (error, listed) = self.request(call, groups::decode_list_groups)?;
            if error.is_none() {
                return Ok(listed);
            }
            if !error.is_retriable() || Instant::now() >= deadline {
                return Err(Failure::new(format!("cannot list groups on broker {broker}: {error}")));
            }
            self.driver.until(RETRY_BACKOFF, |_| None::<()>);
        }
    }

    /// Describes a group, or returns `None` if it does not exist. Members are not listed for unknown group types.
    fn describe(&mut self, group: &Arc<str>) -> Result<Option<GroupDescription>, Failure> {
        if let Some(classic) = self.describe_as(group, groups::describe_group, groups::decode_describe_group)? {
            return Ok(Some(classic));
        }

        // Each other type has its own request, and only the listing tells the type.
        let Some(listed) = self.list(&[])?.into_iter().find(|listed| *listed.id == **group) else { return Ok(None) };
        match &*listed.kind.to_lowercase() {
            "consumer" => {
                return self.describe_as(group, groups::describe_consumer_group, groups::decode_describe_modern_group);
            }
            "share" => {
                return self.describe_as(group, groups::describe_share_group, groups::decode_describe_modern_group);
            }
            "streams" => {
                return self.describe_as(group, groups::describe_streams_group, groups::decode_describe_streams_group);
            }
            "" | "classic" => {}
            _ if listed.state == "Empty" => {}
            kind => notice(format_args!("group {group} uses the {kind} protocol; its members are not shown")),
        }

        Ok(Some(GroupDescription {
            id: listed.id,
            error: ErrorCode::NONE,
            message: None,
            state: listed.state,
            protocol_type: listed.protocol_type,
            protocol: String::new(),
            epoch: None,
            members: Vec::new(),
        }))
    }

    /// Describes a group with the request for one group type. Returns `None` if there is no such group of that type.
    fn describe_as(
        &mut self,
        group: &Arc<str>,
        call: fn(i32, Arc<str>) -> Call,
        decode: fn(&Response) -> Result<Option<GroupDescription>, DecodeError>,
    ) -> Result<Option<GroupDescription>, Failure> {
        let error = |described: &Option<GroupDescription>| described.as_ref().map_or(ErrorCode::NONE, |it| it.error);
        let described = self.request_coordinator(group, |broker| call(broker, group.clone()), decode, error)?;
        let Some(described) = described else { return Ok(None) };

        match described.error {
            // Older versions of the response report a missing group as dead.
            ErrorCode::NONE if described.state != "Dead" => Ok(Some(described)),
            ErrorCode::NONE | ErrorCode::GROUP_ID_NOT_FOUND => Ok(None),
            error => {
                let detail = described.message.map_or(String::new(), |message| format!(": {message}"));
                Err(Failure::new(format!("cannot describe group {group}{detail} ({error})")))
            }
        }
    }

    /// Builds the error for an unknown group, suggesting a similar name.
    fn no_such_group(&mut self, group: &str) -> Failure {
        let listed = self.list(&[]).unwrap_or_default();
        let suggestion = nearest(group, listed.iter().map(|listed| listed.id.as_str()));
        let suggestion = suggestion.map_or(String::new(), |suggestion| format!("did you mean {suggestion}? "));
        Failure::new(format!("group {group} does not exist; {suggestion}see `corelog group list`"))
    }

    /// Fetches the committed offsets of a group, by topic.
    fn committed(&mut self, group: &Arc<str>) -> Result<BTreeMap<String, Offsets>, Failure> {
        let CommittedOffsets { error, partitions } = self.request_coordinator(
            group,
            |broker| groups::committed_offsets(broker, group.clone()),
            groups::decode_committed_offsets,
            |fetched| fetched.error,
        )?;
        if !error.is_none() && error != ErrorCode::GROUP_ID_NOT_FOUND {
            return Err(Failure::new(format!("cannot fetch offsets of group {group}: {error}")));
        }

        let mut committed: BTreeMap<String, Offsets> = BTreeMap::new();
        for entry in partitions {
            if let TopicRef::Name(topic) = entry.topic
                && entry.error.is_none()
                && entry.offset >= 0
            {
                committed.entry(topic).or_default().insert(entry.partition, entry.offset);
            }
        }
        Ok(committed)
    }

    /// Describes the given topics, omitting those that do not exist. Fails if one may not be described.
    fn topics(&mut self, names: Vec<String>) -> Result<BTreeMap<String, TopicDescription>, Failure> {
        if names.is_empty() {
            return Ok(BTreeMap::new());
        }

        let topics = self.request(admin::describe_topics(Some(names)), admin::decode_describe_topics)?;
        if let Some(topic) = topics.iter().find(|topic| topic.error == ErrorCode::TOPIC_AUTHORIZATION_FAILED) {
            return Err(Failure::new(format!("cannot describe topic {}: {}", topic.name, topic.error)));
        }

        let existing = topics.into_iter().filter(|topic| topic.error.is_none());
        Ok(existing.map(|topic| (topic.name.clone(), topic)).collect())
    }

    /// Resolves `position` to an offset in each partition.
    fn offsets(&mut self, topic: &str, partitions: &[i32], position: Position) -> Result<Offsets, Failure> {
        offsets(&mut self.driver, topic, partitions, position, false, self.timeout)
            .map_err(|error| Failure::new(format!("cannot list offsets of topic {topic}: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_topic_and_partitions() {
        let read = |text: &str| text.parse::<TopicAndPartitions>().map(|read| (read.topic, read.partitions));
        assert_eq!(read("orders"), Ok(("orders".to_owned(), None)));
        assert_eq!(read("orders:3,0,3"), Ok(("orders".to_owned(), Some(vec![0, 3]))));
        for text in ["", ":1", "orders:", "orders:a", "orders:-1", "orders:1,"] {
            assert!(read(text).unwrap_err().contains("such as orders:0,3"), "{text}");
        }
    }
}
