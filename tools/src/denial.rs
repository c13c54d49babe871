//! Explains authorization errors, whose codes tell neither the principal nor the operation.

use std::sync::OnceLock;

use clap::ArgMatches;
use corelog_client::security::Security;
use corelog_client::security::sasl::Credential;
use corelog_wire::error_code::ErrorCode;

/// The error code of a denial, and the resource that it refers to.
type Resource = (ErrorCode, &'static str);

const CLUSTER: Resource = (ErrorCode::CLUSTER_AUTHORIZATION_FAILED, "the cluster");
const TOPIC: Resource = (ErrorCode::TOPIC_AUTHORIZATION_FAILED, "the topic");
const GROUP: Resource = (ErrorCode::GROUP_AUTHORIZATION_FAILED, "the group");
const TRANSACTION: Resource = (ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, "the transactional id");

/// The operations that a command needs on a resource.
type Needs = &'static [(Resource, &'static str)];

const MOVING_REPLICAS: Needs =
    &[(CLUSTER, "Alter, DescribeConfigs and AlterConfigs"), (TOPIC, "Describe, DescribeConfigs and AlterConfigs")];

/// Commands and their needs. The first entry whose words begin the command applies. Read, Write, Delete and Alter imply
/// Describe, and AlterConfigs implies DescribeConfigs.
const NEEDS: &[(&str, Needs)] = &[
    ("acl list", &[(CLUSTER, "Describe")]),
    ("acl", &[(CLUSTER, "Alter")]),
    ("bench", &[(TOPIC, "Create, Write, Read and Delete"), (GROUP, "Read")]),
    ("cluster balance", MOVING_REPLICAS),
    ("cluster drain", MOVING_REPLICAS),
    ("cluster elect-leaders", &[(CLUSTER, "Alter"), (TOPIC, "Describe")]),
    ("cluster replicate", MOVING_REPLICAS),
    ("cluster remove", &[(CLUSTER, "Alter")]),
    ("cluster status", &[(CLUSTER, "Describe and DescribeConfigs")]),
    ("cluster uncordon", &[(CLUSTER, "AlterConfigs")]),
    ("cluster", &[(CLUSTER, "Describe"), (TOPIC, "Describe")]),
    ("config get", &[(CLUSTER, "DescribeConfigs"), (TOPIC, "DescribeConfigs"), (GROUP, "DescribeConfigs")]),
    ("config set", &[(CLUSTER, "AlterConfigs"), (TOPIC, "AlterConfigs"), (GROUP, "AlterConfigs")]),
    ("consume", &[(TOPIC, "Read"), (GROUP, "Read (and AlterConfigs for --ordered)")]),
    ("group delete", &[(GROUP, "Delete")]),
    ("group delete-offsets", &[(GROUP, "Delete"), (TOPIC, "Read")]),
    ("group reset-offsets", &[(GROUP, "Read"), (TOPIC, "Read")]),
    ("group", &[(GROUP, "Describe"), (TOPIC, "Describe")]),
    ("produce", &[(TOPIC, "Write"), (CLUSTER, "Write on any topic, or IdempotentWrite")]),
    ("quota list", &[(CLUSTER, "DescribeConfigs")]),
    ("quota", &[(CLUSTER, "AlterConfigs")]),
    ("topic alter", &[(TOPIC, "Alter (for partitions) or AlterConfigs (for settings)"), MOVING_REPLICAS[0]]),
    ("topic create", &[(TOPIC, "Create")]),
    ("topic delete", &[(TOPIC, "Delete")]),
    ("topic delete-records", &[(TOPIC, "Delete")]),
    ("topic", &[(TOPIC, "Describe and DescribeConfigs")]),
    ("txn abort", &[(TOPIC, "Read"), (CLUSTER, "Alter"), (TRANSACTION, "Describe")]),
    ("txn", &[(TOPIC, "Read"), (TRANSACTION, "Describe")]),
    ("user list", &[(CLUSTER, "Describe")]),
    ("user", &[(CLUSTER, "Alter")]),
];

static COMMAND_NEEDS: OnceLock<Needs> = OnceLock::new();
static PRINCIPAL: OnceLock<String> = OnceLock::new();

/// Records the subcommand that this process runs.
pub(crate) fn set_command(matches: &ArgMatches) {
    let subcommands = std::iter::successors(matches.subcommand(), |(_, matches)| matches.subcommand());
    let path: Vec<_> = subcommands.map(|(name, _)| name).collect();
    let entry = NEEDS.iter().find(|(name, _)| path.starts_with(&name.split(' ').collect::<Vec<_>>()));
    COMMAND_NEEDS.get_or_init(|| entry.map_or(&[], |(_, needs)| needs));
}

/// Records the identity with which this process connects.
pub(crate) fn set_principal(security: &Security) {
    PRINCIPAL.get_or_init(|| principal(security));
}

/// Adds the principal and the missing operation to each line of `message` that names an authorization error.
pub(crate) fn explain(message: &str) -> String {
    let (Some(needs), Some(principal)) = (COMMAND_NEEDS.get(), PRINCIPAL.get()) else { return message.to_owned() };
    let explain_line = |line: &str| match needs.iter().find(|((code, _), _)| names(line, *code)) {
        Some(((_, resource), operations)) => {
            format!("{line}; access was denied: {principal} needs {operations} on {resource}")
        }
        None => line.to_owned(),
    };
    message.split('\n').map(explain_line).collect::<Vec<_>>().join("\n")
}

/// Returns whether `message` names an authorization error.
pub(crate) fn is_denial(message: &str) -> bool {
    [CLUSTER, TOPIC, GROUP, TRANSACTION].iter().any(|(code, _)| names(message, *code))
}

fn names(message: &str, code: ErrorCode) -> bool {
    code.name().is_some_and(|name| message.contains(name))
}

/// Names the principal as far as a client can. The broker's settings map tokens and certificates to names.
fn principal(security: &Security) -> String {
    match security.sasl.as_ref().map(|sasl| sasl.credential()) {
        Some(Credential::Plain(user, _) | Credential::Scram(_, user, _)) => format!("User:{user}"),
        Some(Credential::DelegationToken(_, id, _)) => format!("the owner of delegation token {id}"),
        Some(Credential::OAuthBearer(..)) => "the subject of the OAuth token".to_owned(),
        None if security.tls.is_some() => {
            "the subject of the client certificate (without one, User:ANONYMOUS)".to_owned()
        }
        None => "User:ANONYMOUS".to_owned(),
    }
}
