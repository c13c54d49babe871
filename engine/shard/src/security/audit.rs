//! The audit log: one line of `key=value` fields for each login, denial and administrative change.
//!
//! Invariants:
//! - Text that a client controls is quoted, escaped and truncated, so it cannot forge a field or a line.
//! - No line contains a password, a credential or the value of a broker config.
//! - Each kind of event has its own budget per [`WINDOW`], so a flood of one kind does not hide the others. Events
//!   beyond it are counted and reported as one line.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cell::RefCell;
use core::fmt::{self, Display};

use corelog_base::config::BrokerConfig;
use corelog_base::io::{Action, LogLevel};
use corelog_base::types::{Instant, Micros, Session};
use corelog_metadata::controller::quota_entity_parts;
use corelog_metadata::{ConfigResource, CredentialRecord, MetadataImage, MetadataRecord};
use corelog_wire::acl::{AclBinding, AclOperation};
use corelog_wire::api_key::ApiKey;
use corelog_wire::ids::TopicId;
use corelog_wire::sasl::Mechanism;

use super::authorizer::{Host, Resource, key_hash};

const WINDOW: Micros = Micros::from_secs(10);
/// The name of each kind of event, and the number of lines that a shard writes for it per window.
const KINDS: [(&str, u64); 4] = [("login", 10_000), ("login_failed", 1_000), ("denied", 1_000), ("change", 20_000)];
/// Characters after which a quoted value is cut off.
const QUOTED_CHARS_MAX: usize = 256;

/// An event to record.
#[derive(Clone, Copy)]
pub(crate) enum AuditEvent<'a> {
    /// The session's principal was authenticated by a SASL mechanism, or by a certificate (`SSL`).
    Login { mechanism: &'a str },
    /// `user` is the name that the client claimed, if it got that far.
    LoginFailed { mechanism: &'a str, user: Option<&'a str>, reason: &'a str },
    /// Repetitions within a window are not recorded.
    Denied { api: ApiKey, operation: AclOperation, resource: Resource<'a> },
    /// A change was accepted and is about to be written. `fields` must use [`Quoted`] for the client's text.
    Change { api: ApiKey, fields: &'a dyn Display },
}

impl AuditEvent<'_> {
    /// Returns the event's index in [`KINDS`].
    fn kind(self) -> usize {
        match self {
            Self::Login { .. } => 0,
            Self::LoginFailed { .. } => 1,
            Self::Denied { .. } => 2,
            Self::Change { .. } => 3,
        }
    }

    /// Returns the identity of a denial, or `None` for another event.
    fn denial(self, session: &Session) -> Option<Denial> {
        let Self::Denied { api, operation, resource } = self else { return None };
        let (resource_type, name) = resource.parts();
        Some(Denial {
            client_and_name: key_hash(session, name),
            api: api.key(),
            operation: operation.code(),
            resource_type: resource_type.code(),
        })
    }

    /// Formats the fields that depend on the kind of event.
    fn fields(self) -> String {
        match self {
            AuditEvent::Login { mechanism } => format!("mechanism={}", Quoted(mechanism)),
            AuditEvent::LoginFailed { mechanism, user, reason } => {
                let user = Quoted(user.unwrap_or_default());
                format!("mechanism={} user={user} reason={}", Quoted(mechanism), Quoted(reason))
            }
            AuditEvent::Denied { api, operation, resource } => {
                let (resource_type, name) = resource.parts();
                format!("api={api} operation={operation} resource_type={resource_type} name={}", Quoted(name))
            }
            AuditEvent::Change { api, fields } => format!("api={api} {fields}"),
        }
    }
}

/// Identifies repetitions of a denial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Denial {
    /// A hash of the client and the resource name.
    client_and_name: u64,
    api: i16,
    operation: i8,
    resource_type: i8,
}

/// Displays untrusted text as a quoted string of bounded length, without control characters.
pub(crate) struct Quoted<'a>(pub(crate) &'a str);

impl Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.char_indices().nth(QUOTED_CHARS_MAX) {
            Some((end, _)) => write!(f, "{:?}", format!("{}...", &self.0[..end])),
            None => write!(f, "{:?}", self.0),
        }
    }
}

/// The audit log of one shard. Recording needs no exclusive access, so that handlers can authorize while they borrow
/// the metadata.
#[derive(Debug, Default)]
pub(crate) struct AuditLog(RefCell<State>);

#[derive(Debug, Default)]
struct State {
    lines: Vec<String>,
    /// Set from the first event until the window ends.
    window_end: Option<Instant>,
    /// Events in this window, by kind.
    counts: [u64; KINDS.len()],
    /// The denials that were written in this window.
    denials: BTreeSet<Denial>,
}

impl AuditLog {
    /// Records an event of a client. The line is written by the next [`Self::poll`].
    #[cold]
    pub(crate) fn record(&self, now: Instant, config: &BrokerConfig, session: &Session, event: AuditEvent<'_>) {
        let state = &mut *self.0.borrow_mut();
        let denial = event.denial(session);
        if denial.is_some_and(|denial| state.denials.contains(&denial)) {
            return;
        }

        let kind = event.kind();
        let (name, budget) = KINDS[kind];
        state.window_end.get_or_insert(now + WINDOW);
        state.counts[kind] += 1;
        if state.counts[kind] > budget {
            return;
        }

        state.denials.extend(denial);

        let fields = event.fields();
        let principal = session.principal.to_string();
        let host = Host(session.address.ip());
        let listener = &config.listeners.get(session.listener).name;
        let line = format!("event={name} principal={} host={host} listener={listener} {fields}", Quoted(&principal));
        state.lines.push(line);
    }

    /// Writes the recorded lines and, at the end of a window, the numbers of suppressed events.
    #[inline]
    pub(crate) fn poll(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let state = self.0.get_mut();
        let Some(window_end) = state.window_end else { return };
        if window_end <= now {
            for ((name, budget), count) in KINDS.into_iter().zip(core::mem::take(&mut state.counts)) {
                if count > budget {
                    state.lines.push(format!("event=suppressed kind={name} count={}", count - budget));
                }
            }
            state.window_end = None;
            state.denials = BTreeSet::new();
        }

        for message in core::mem::take(&mut state.lines) {
            actions.push(Action::Log { level: LogLevel::Audit, message });
        }
    }

    /// Returns the end of the current window.
    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.0.borrow().window_end
    }
}

/// Describes a proposed record for [`AuditEvent::Change`]; `None` for those that clients do not ask for. `batch` is the
/// proposal that contains it, which `image` does not reflect yet.
pub(crate) fn describe(image: &MetadataImage, batch: &[MetadataRecord], record: &MetadataRecord) -> Option<String> {
    let topic = |id: &TopicId| {
        let created = match batch.first() {
            Some(MetadataRecord::Topic { name, topic_id, .. }) if topic_id == id => name.as_str(),
            _ => "",
        };
        Quoted(image.topic_by_id(*id).map_or(created, |topic| topic.name()))
    };
    let config = |owner: fmt::Arguments<'_>, key: &str, value: Option<&str>| match value {
        Some(value) => format!("action=set_config {owner} key={} value={}", Quoted(key), Quoted(value)),
        None => format!("action=delete_config {owner} key={}", Quoted(key)),
    };

    // Broker configs include passwords.
    let hidden = |value: &Option<String>| value.as_ref().map(|_| "[hidden]");
    Some(match record {
        MetadataRecord::Topic { name, partitions, .. } => {
            format!("action=create_topic topic={} partitions={}", Quoted(name), partitions.len())
        }
        MetadataRecord::AddPartitions { topic_id, partitions } => {
            format!("action=add_partitions topic={} partitions={}", topic(topic_id), partitions.len())
        }
        MetadataRecord::RemoveTopic { topic_id } => format!("action=delete_topic topic={}", topic(topic_id)),
        MetadataRecord::TopicConfig { topic_id, key, value } => {
            config(format_args!("topic={}", topic(topic_id)), key, value.as_deref())
        }
        MetadataRecord::BrokerConfig { key, value } => config(format_args!("broker=default"), key, hidden(value)),
        MetadataRecord::PerBrokerConfig { broker_id, key, value } => {
            config(format_args!("broker={broker_id}"), key, hidden(value))
        }
        MetadataRecord::ResourceConfig { resource, key, value } => {
            let kind = if matches!(resource, ConfigResource::Group(_)) { "group" } else { "client_metrics" };
            config(format_args!("{kind}={}", Quoted(resource.name())), key, value.as_deref())
        }
        MetadataRecord::ClientQuota { entity, key, value } => {
            let part = |(kind, name): (&str, Option<&str>)| match name {
                Some(name) => format!("quota_{kind}={}", Quoted(name)),
                None => format!("quota_{kind}=default"),
            };
            let entity = quota_entity_parts(entity).map(part).collect::<Vec<_>>().join(" ");
            config(format_args!("{entity}"), key, value.map(|limit| limit.value().to_string()).as_deref())
        }
        MetadataRecord::Acl(acl) => format!("action=create_acl {}", describe_acl(acl)),
        MetadataRecord::RemoveAcl(acl) => format!("action=delete_acl {}", describe_acl(acl)),
        MetadataRecord::Credential(record) => describe_credential(record)?,
        MetadataRecord::UnregisterBroker { broker_id } => format!("action=unregister_broker broker={broker_id}"),
        MetadataRecord::ElectLeaders { is_unclean, partitions } => {
            format!("action=elect_leaders unclean={is_unclean} partitions={}", partitions.len())
        }
        MetadataRecord::Reassign { topic_id, partition, target } => {
            let replicas = target.as_ref().map(|ids| ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(","));
            let replicas = replicas.as_deref().unwrap_or("cancelled");
            format!("action=reassign topic={} partition={partition} replicas={replicas}", topic(topic_id))
        }
        MetadataRecord::FeatureLevel { name, level } => {
            format!("action=set_feature feature={} level={level}", Quoted(name))
        }
        MetadataRecord::ProducerIdBlock { .. }
        | MetadataRecord::RegisterBroker { .. }
        | MetadataRecord::ReplicasLost { .. }
        | MetadataRecord::ReportLogs { .. }
        | MetadataRecord::FenceBrokers { .. }
        | MetadataRecord::UnfenceBroker { .. }
        | MetadataRecord::RegisterNode(_)
        | MetadataRecord::UnregisterNode { .. }
        | MetadataRecord::AlterIsr { .. }
        | MetadataRecord::TransferLeaders { .. }
        | MetadataRecord::MoveToShards { .. }
        | MetadataRecord::LoadShards { .. }
        | MetadataRecord::ResetReplica { .. }
        | MetadataRecord::Remote(_)
        | MetadataRecord::Fact(_)
        | MetadataRecord::ReplaceTopicConfig { .. }
        | MetadataRecord::DefaultMinIsr(_)
        | MetadataRecord::RaiseLeaderEpochs { .. } => return None,
    })
}

fn describe_credential(record: &CredentialRecord) -> Option<String> {
    let scram =
        |action, user, hash| format!("action={action} user={} mechanism={}", Quoted(user), Mechanism::Scram(hash));
    Some(match record {
        CredentialRecord::SetScram(user, credential) => scram("set_credential", user, credential.hash),
        CredentialRecord::RemoveScram(user, hash) => scram("delete_credential", user, *hash),
        CredentialRecord::CreateToken(token) => {
            format!("action=create_token token={} owner={}", Quoted(&token.id), Quoted(&token.owner))
        }
        CredentialRecord::SetTokenExpiry(id, ms) => {
            format!("action=set_token_expiry token={} expiry_ms={ms}", Quoted(id))
        }
        CredentialRecord::RemoveToken(id) => format!("action=delete_token token={}", Quoted(id)),
        CredentialRecord::InitialUser(..) | CredentialRecord::DecoyKey(_) => return None,
    })
}

fn describe_acl(acl: &AclBinding) -> String {
    let AclBinding { resource_type, pattern_type, operation, permission, .. } = acl;
    let [name, principal, host] = [&acl.name, &acl.principal, &acl.host].map(|text| Quoted(text));
    format!(
        "permission={permission} acl_principal={principal} acl_host={host} operation={operation} \
         resource_type={resource_type} pattern_type={pattern_type} name={name}"
    )
}
