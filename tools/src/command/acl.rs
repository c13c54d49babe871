//! `corelog acl`: adds, lists and removes ACLs (KIP-140).

use clap::{Args, Subcommand};
use corelog_client::acls;
use corelog_client::admin::ApiError;
use corelog_client::driver::Driver;
use corelog_wire::acl::{
    AclBinding, AclFilter, AclOperation, CLUSTER_NAME, PatternFilter, PatternType, Permission, ResourceType, WILDCARD,
};
use corelog_wire::error_code::ErrorCode;
use serde_json::json;

use crate::connect::Connect;
use crate::exit::{CLIENT_HELP, Failure};
use crate::output::{Table, count, show};
use crate::requests::request;

#[derive(Debug, Args)]
#[command(after_help = format!(
    "Each command prints the ACLs concerned (columns: permission, principal, host, operation, resource type, pattern \
     type, name).\n\n\
     Examples:\n  \
       corelog acl add --principal alice --producer --topic orders\n  \
       corelog acl add --principal bob --consumer --topic orders --group billing\n  \
       corelog acl add --principal '*' --deny --operation write --prefixed --topic audit. --host 10.1.0.0/16\n  \
       corelog acl list --topic orders\n  \
       corelog acl remove --principal bob --yes\n\n{CLIENT_HELP}"
))]
pub(crate) struct Acl {
    #[command(subcommand)]
    command: AclCommand,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, Subcommand)]
enum AclCommand {
    /// Add an ACL for each combination of principal, host, operation and resource
    Add(Selection),
    /// List the ACLs that match all options; a resource selects every ACL that applies to it
    List(Selection),
    /// Remove the ACLs that match all options; a resource selects only its own pattern, as given to `add`
    Remove {
        #[command(flatten)]
        selection: Selection,
        /// Allow removing ACLs without naming their principal, operation and resource
        #[arg(long, short = 'y')]
        yes: bool,
    },
}

#[derive(Debug, Args)]
struct Selection {
    /// User name or TYPE:NAME; `*` stands for all users (repeatable)
    #[arg(long, value_name = "NAME", value_parser = principal)]
    principal: Vec<String>,
    /// Client address or CIDR range; ACLs are added for `*` by default (repeatable)
    #[arg(long, value_name = "ADDRESS")]
    host: Vec<String>,
    /// Comma-separated operations: all, read, write, create, delete, alter, describe, describe-configs, alter-configs, ...
    #[arg(long, value_name = "OPERATION", value_delimiter = ',', value_parser = operation)]
    operation: Vec<AclOperation>,
    /// The operations of a producer: write, describe and create on topics, write and describe on transactional ids
    #[arg(long, requires = "topic")]
    producer: bool,
    /// The operations of a consumer: read and describe on topics, read on groups
    #[arg(long, requires_all = ["topic", "group"])]
    consumer: bool,
    /// Denials, which override permissions
    #[arg(long, conflicts_with = "allow")]
    deny: bool,
    /// Permissions; the default when adding
    #[arg(long)]
    allow: bool,
    /// Topic name, or `*` (repeatable)
    #[arg(long, value_name = "NAME")]
    topic: Vec<String>,
    /// Group id, or `*` (repeatable)
    #[arg(long, value_name = "ID")]
    group: Vec<String>,
    /// Transactional id, or `*` (repeatable)
    #[arg(long, value_name = "ID")]
    transactional_id: Vec<String>,
    /// Delegation token id, or `*` (repeatable)
    #[arg(long, value_name = "ID")]
    delegation_token: Vec<String>,
    /// Owner of delegation tokens, as User:NAME (repeatable)
    #[arg(long, value_name = "PRINCIPAL")]
    token_owner: Vec<String>,
    /// The cluster
    #[arg(long)]
    cluster: bool,
    /// The resource names are prefixes
    #[arg(long, conflicts_with = "cluster")]
    prefixed: bool,
}

#[expect(clippy::unnecessary_wraps, reason = "clap requires this signature")]
fn principal(text: &str) -> Result<String, String> {
    Ok(if text.contains(':') { text.to_owned() } else { format!("User:{text}") })
}

/// Parses an operation, ignoring case, `-` and `_`.
fn operation(text: &str) -> Result<AclOperation, String> {
    let text = text.replace(['-', '_'], "");
    let names: Vec<_> = AclOperation::VALUES.iter().map(ToString::to_string).collect();
    match names.iter().position(|name| name.eq_ignore_ascii_case(&text)) {
        Some(position) => Ok(AclOperation::VALUES[position]),
        None => Err(format!("unknown operation; expected one of {}", names.join(", "))),
    }
}

impl Selection {
    fn resources(&self) -> Vec<(ResourceType, &str)> {
        let named = [
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
            (ResourceType::DelegationToken, &self.delegation_token),
            (ResourceType::User, &self.token_owner),
        ];

        let mut resources = Vec::new();
        for (kind, names) in named {
            resources.extend(names.iter().map(|name| (kind, name.as_str())));
        }
        if self.cluster {
            resources.push((ResourceType::Cluster, CLUSTER_NAME));
        }
        resources
    }

    fn pattern_type(&self) -> PatternType {
        if self.prefixed { PatternType::Prefixed } else { PatternType::Literal }
    }

    fn has_operations(&self) -> bool {
        self.producer || self.consumer || !self.operation.is_empty()
    }

    fn operations_on(&self, resource_type: ResourceType) -> Vec<AclOperation> {
        use AclOperation::{Create, Describe, Read, Write};
        let (producer, consumer): (&[_], &[_]) = match resource_type {
            ResourceType::Topic => (&[Write, Describe, Create], &[Read, Describe]),
            ResourceType::Group => (&[], &[Read]),
            ResourceType::TransactionalId => (&[Write, Describe], &[]),
            ResourceType::Cluster | ResourceType::DelegationToken | ResourceType::User => (&[], &[]),
        };

        let producer = if self.producer { producer } else { &[] };
        let consumer = if self.consumer { consumer } else { &[] };
        producer.iter().chain(consumer).chain(&self.operation).copied().collect()
    }

    fn is_complete(&self) -> bool {
        !self.principal.is_empty() && self.has_operations() && !self.resources().is_empty()
    }

    /// Returns the ACLs to add, sorted.
    fn bindings(&self) -> Result<Vec<AclBinding>, Failure> {
        if !self.is_complete() {
            return Err(Failure::new(
                "an ACL needs --principal, a resource such as --topic, and --operation, --producer or --consumer",
            ));
        }

        let hosts = if self.host.is_empty() { vec![WILDCARD.to_owned()] } else { self.host.clone() };
        let permission = if self.deny { Permission::Deny } else { Permission::Allow };
        let mut acls = Vec::new();
        for (resource_type, name) in self.resources() {
            for operation in self.operations_on(resource_type) {
                if operation != AclOperation::All && !resource_type.operations().contains(&operation) {
                    return Err(Failure::new(format!("{operation} is not an operation on a {resource_type}")));
                }

                for principal in &self.principal {
                    acls.extend(hosts.iter().map(|host| AclBinding {
                        resource_type,
                        pattern_type: self.pattern_type(),
                        name: name.to_owned(),
                        principal: principal.clone(),
                        host: host.clone(),
                        operation,
                        permission,
                    }));
                }
            }
        }

        acls.sort();
        acls.dedup();
        Ok(acls)
    }

    /// Returns the stored ACLs that match. `literal` selects the patterns of a resource unless `--prefixed` is given.
    fn find(&self, driver: &mut Driver, literal: PatternFilter) -> Result<Vec<AclBinding>, Failure> {
        let mut acls = request(driver, acls::describe_acls(), acls::decode_describe_acls)?.map_err(failure("list"))?;

        let pattern_type = if self.prefixed { PatternFilter::Exact(PatternType::Prefixed) } else { literal };
        let resources = self.resources();
        let is_resource = |acl: &AclBinding, (kind, name): (ResourceType, &str)| {
            AclFilter { resource_type: Some(kind), pattern_type, name: Some(name), ..AclFilter::default() }.matches(acl)
        };

        acls.retain(|acl| {
            let has_other_permission = if acl.permission == Permission::Allow { self.deny } else { self.allow };
            (resources.is_empty() || resources.iter().any(|resource| is_resource(acl, *resource)))
                && (!self.prefixed || acl.pattern_type == PatternType::Prefixed)
                && (self.principal.is_empty() || self.principal.contains(&acl.principal))
                && (self.host.is_empty() || self.host.contains(&acl.host))
                && (!self.has_operations() || self.operations_on(acl.resource_type).contains(&acl.operation))
                && !has_other_permission
        });
        Ok(acls)
    }
}

impl Acl {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let acls = match &self.command {
            AclCommand::Add(selection) => {
                let acls = selection.bindings()?;
                let call = acls::create_acls(acls.clone());
                request(&mut self.connect.connect()?, call, acls::decode_create_acls)?.map_err(failure("add"))?;
                acls
            }
            AclCommand::List(selection) => selection.find(&mut self.connect.connect()?, PatternFilter::Match)?,
            AclCommand::Remove { selection, yes } => remove(&mut self.connect.connect()?, selection, *yes)?,
        };

        let mut table = Table::new(&["PERMISSION", "PRINCIPAL", "HOST", "OPERATION", "RESOURCE", "PATTERN", "NAME"]);
        let mut rows = Vec::new();
        for AclBinding { resource_type, pattern_type, name, principal, host, operation, permission } in acls {
            let permission = permission.to_string();
            let operation = operation.to_string();
            let resource_type = resource_type.to_string();
            let pattern_type = pattern_type.to_string();
            rows.push(json!({
                "permission": permission, "principal": principal, "host": host, "operation": operation,
                "resourceType": resource_type, "patternType": pattern_type, "name": name,
            }));
            table.row([permission, principal, host, operation, resource_type, pattern_type, name]);
        }
        show(|out| if self.json { out.json(&rows.into()) } else { out.table(&table) })
    }
}

fn remove(driver: &mut Driver, selection: &Selection, is_confirmed: bool) -> Result<Vec<AclBinding>, Failure> {
    let mut found = selection.find(driver, PatternFilter::Exact(PatternType::Literal))?;
    if selection.is_complete() && !selection.deny {
        // The inverse of `add`. Removing a denial as well would grant access.
        found.retain(|acl| acl.permission == Permission::Allow);
    }

    if found.is_empty() {
        return Err(Failure::new("no ACL matches; see `corelog acl list`"));
    }
    if !is_confirmed && !selection.is_complete() {
        return Err(Failure::new(format!(
            "this would remove {}; confirm with --yes",
            count(found.len() as u64, "ACL")
        )));
    }

    request(driver, acls::delete_acls(found), acls::decode_delete_acls)?.map_err(failure("remove"))
}

fn failure(action: &str) -> impl Fn(ApiError) -> Failure {
    move |cause| {
        let hint = match cause.error {
            ErrorCode::SECURITY_DISABLED => "; set authorizer.class.name on the brokers",
            _ => "",
        };
        Failure::new(format!("cannot {action} ACLs: {cause}{hint}"))
    }
}
