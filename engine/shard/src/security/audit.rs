//! The audit log: one line of `key=value` fields for each login, denial and administrative change.
//!
//! Invariants:
//! - Text that a client controls is quoted, escaped and truncated, so it cannot forge a field or a line.
//! - No line contains a password, a credential or the value of a broker config.
//! - Each client has its own budget per [`WINDOW`] for each kind of event, so its flood hides neither other kinds nor other
//!   clients. Events beyond it are counted and reported as one line. Changes of the metadata are never left out.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cell::RefCell;
use core::fmt::{self, Display};

use corelog_base::io::{Action, LogLevel};
use corelog_base::types::{Instant, Micros, Session};
use corelog_metadata::controller::quota_entity_parts;
use corelog_metadata::{ConfigResource, CredentialRecord, MetadataImage, MetadataRecord};
use corelog_wire::acl::{AclBinding, AclOperation};
use corelog_wire::api_key::ApiKey;
use corelog_wire::ids::TopicId;
use corelog_wire::sasl::Mechanism;

use super::authorizer::{Host, Resource, key_hash};

/// The time to which the budgets apply.
pub const WINDOW: Micros = Micros::from_secs(10);
/// The name of each kind of event, and the number of lines per window for one principal at one address.
const KINDS: [(&str, u64); 5] =
    [("login", 10_000), ("login_failed", 1_000), ("denied", 1_000), ("change", 20_000), ("change", u64::MAX)];
/// The budget of all clients together, in budgets of one.
const CLIENT_BUDGETS: u64 = 4;
/// Characters after which a quoted value is cut off.
const QUOTED_CHARS_MAX: usize = 256;

/// An event to record.
#[derive(Clone, Copy)]
pub(crate) enum AuditEvent<'a> {
    /// The session's principal was authenticated by a SASL mechanism, or by a certificate (`SSL`).
    Login { mechanism: &'a str },
    /// See [`ServerEvent::NodeLogin`].
    NodeLogin { mechanism: &'a str },
    /// `user` is the name that the client claimed, if it got that far.
    LoginFailed { mechanism: &'a str, user: Option<&'a str>, reason: &'a str },
    /// Repetitions within a window are not recorded.
    Denied { api: ApiKey, operation: AclOperation, resource: Resource<'a> },
    /// A change was accepted and is about to be written. `fields` must use [`Quoted`] for the client's text.
    Change { api: &'a dyn Display, fields: &'a dyn Display },
    /// A change that clients may make with every request. Repetitions within a window are not recorded.
    FrequentChange { api: ApiKey, action: &'static str, resource: Resource<'a> },
    /// Like [`Self::Change`], for a proposed record. The metadata log limits their rate.
    MetadataChange { api: ApiKey, fields: &'a str },
}

impl AuditEvent<'_> {
    /// Returns the event's index in [`KINDS`].
    fn kind(self) -> usize {
        match self {
            Self::Login { .. } | Self::NodeLogin { .. } => 0,
            Self::LoginFailed { .. } => 1,
            Self::Denied { .. } => 2,
            Self::Change { .. } | Self::FrequentChange { .. } => 3,
            Self::MetadataChange { .. } => 4,
        }
    }

    /// Returns `None` for an event whose repetitions are recorded too.
    fn identity(self, session: &Session) -> Option<Identity> {
        let (api, operation, action, resource) = match self {
            Self::Denied { api, operation, resource } => (api, Some(operation.code()), None, resource),
            Self::FrequentChange { api, action, resource } => (api, None, Some(action), resource),
            Self::NodeLogin { mechanism } => {
                return Some(Identity { client_and_name: key_hash(session, mechanism), ..Identity::default() });
            }
            Self::Login { .. } | Self::LoginFailed { .. } | Self::Change { .. } | Self::MetadataChange { .. } => {
                return None;
            }
        };
        let (resource_type, name) = resource.parts();
        Some(Identity {
            client_and_name: key_hash(session, name),
            api: api.key(),
            operation,
            action,
            resource_type: resource_type.code(),
        })
    }

    /// Formats the fields that depend on the kind of event.
    fn fields(self) -> String {
        match self {
            AuditEvent::Login { mechanism } | AuditEvent::NodeLogin { mechanism } => {
                format!("mechanism={}", Quoted(mechanism))
            }
            AuditEvent::LoginFailed { mechanism, user, reason } => {
                let user = Quoted(user.unwrap_or_default());
                format!("mechanism={} user={user} reason={}", Quoted(mechanism), Quoted(reason))
            }
            AuditEvent::Denied { api, operation, resource } => {
                let (resource_type, name) = resource.parts();
                format!("api={api} operation={operation} resource_type={resource_type} name={}", Quoted(name))
            }
            AuditEvent::Change { api, fields } => format!("api={api} {fields}"),
            AuditEvent::FrequentChange { api, action, resource } => {
                let (resource_type, name) = resource.parts();
                format!("api={api} action={action} resource_type={resource_type} name={}", Quoted(name))
            }
            AuditEvent::MetadataChange { api, fields } => format!("api={api} {fields}"),
        }
    }
}

/// An event outside the shards: on an HTTP server, or on a connection between nodes.
#[derive(Clone, Copy, Debug)]
pub enum ServerEvent<'a> {
    /// The session's principal was authenticated by this mechanism.
    Login(&'a str),
    /// The same for another node. Repetitions within a window are not recorded, because a starting node probes continually.
    NodeLogin(&'a str),
    /// Credentials were refused.
    LoginFailed {
        /// The SASL mechanism, or another kind of credentials.
        mechanism: &'a str,
        /// The name that the client claimed.
        user: Option<&'a str>,
        /// The cause.
        reason: &'a str,
    },
    /// The request with this method and path has changed the schema registry, or may have.
    RegistryChange(&'a str),
}

/// Identifies repetitions of an event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Identity {
    /// A hash of the client and the resource name.
    client_and_name: u64,
    api: i16,
    operation: Option<i8>,
    action: Option<&'static str>,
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

/// The audit log of one shard or server. Recording needs no exclusive access, so that handlers can authorize while they
/// borrow the metadata.
#[derive(Debug, Default)]
pub struct AuditLog(RefCell<State>);

#[derive(Debug, Default)]
struct State {
    lines: Vec<String>,
    /// Set from the first event until the window ends.
    window_end: Option<Instant>,
    /// By kind.
    counts: [Counts; KINDS.len()],
    /// The events that are not written again in this window.
    written: BTreeSet<Identity>,
}

/// The events of one kind in one window.
#[derive(Debug, Default)]
struct Counts {
    /// The lines of each client, by a hash of its principal and address.
    by_client: BTreeMap<u64, u64>,
    lines: u64,
    suppressed: u64,
}

impl Counts {
    /// Counts an event, and returns whether it gets a line.
    fn admit(&mut self, client: u64, budget: u64) -> bool {
        if self.lines == budget.saturating_mul(CLIENT_BUDGETS) || self.by_client.get(&client) == Some(&budget) {
            self.suppressed += 1;
            return false;
        }
        *self.by_client.entry(client).or_default() += 1;
        self.lines += 1;
        true
    }
}

impl AuditLog {
    /// Records an event on the named listener of a server. The line is written by the next [`Self::poll`].
    pub fn record_server_event(&self, now: Instant, listener: &str, session: &Session, event: ServerEvent<'_>) {
        let record = |event: AuditEvent<'_>| self.record(now, listener, session, event);
        match event {
            ServerEvent::Login(mechanism) => record(AuditEvent::Login { mechanism }),
            ServerEvent::NodeLogin(mechanism) => record(AuditEvent::NodeLogin { mechanism }),
            ServerEvent::LoginFailed { mechanism, user, reason } => {
                record(AuditEvent::LoginFailed { mechanism, user, reason })
            }
            ServerEvent::RegistryChange(request) => {
                let fields = format_args!("action=change_registry request={}", Quoted(request));
                record(AuditEvent::Change { api: &"HTTP", fields: &fields });
            }
        }
    }

    /// Records an event of a client. The line is written by the next [`Self::poll`].
    #[cold]
    pub(crate) fn record(&self, now: Instant, listener: &str, session: &Session, event: AuditEvent<'_>) {
        let state = &mut *self.0.borrow_mut();
        let identity = event.identity(session);
        if identity.is_some_and(|identity| state.written.contains(&identity)) {
            return;
        }

        let kind = event.kind();
        let (name, budget) = KINDS[kind];
        state.window_end.get_or_insert(now + WINDOW);
        if !state.counts[kind].admit(key_hash(session, ""), budget) {
            return;
        }

        state.written.extend(identity);

        let fields = event.fields();
        let principal = session.principal.to_string();
        let host = Host(session.address.ip());
        let line = format!("event={name} principal={} host={host} listener={listener} {fields}", Quoted(&principal));
        state.lines.push(line);
    }

    /// Writes the recorded lines and, at the end of a window, the numbers of suppressed events.
    #[inline]
    pub fn poll(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let state = self.0.get_mut();
        let Some(window_end) = state.window_end else { return };
        if window_end <= now {
            for ((name, _), counts) in KINDS.into_iter().zip(core::mem::take(&mut state.counts)) {
                if counts.suppressed > 0 {
                    state.lines.push(format!("event=suppressed kind={name} count={}", counts.suppressed));
                }
            }
            state.window_end = None;
            state.written = BTreeSet::new();
        }

        for message in core::mem::take(&mut state.lines) {
            actions.push(Action::Log { level: LogLevel::Audit, message });
        }
    }

    /// Returns the end of the current window.
    #[inline]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.0.borrow().window_end
    }
}

/// Describes a proposed record for [`AuditEvent::MetadataChange`]; `None` for those that clients do not ask for.
/// `batch` is the proposal that contains it, which `image` does not reflect yet.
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
        | MetadataRecord::TruncateLogs { .. }
        | MetadataRecord::ReplicaRepaired { .. }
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
