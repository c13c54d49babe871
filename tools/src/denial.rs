//! Explains authorization errors, whose codes tell neither the principal nor the operation.

use std::sync::OnceLock;

use clap::ArgMatches;
use corelog_client::security::Security;
use corelog_client::security::sasl::{Credential, token_subject};
use corelog_wire::error_code::ErrorCode;

/// The error code of a denial, and the resource that it refers to.
type Resource = (ErrorCode, &'static str);

const CLUSTER: Resource = (ErrorCode::CLUSTER_AUTHORIZATION_FAILED, "the cluster");
const TOPIC: Resource = (ErrorCode::TOPIC_AUTHORIZATION_FAILED, "the topic");
const GROUP: Resource = (ErrorCode::GROUP_AUTHORIZATION_FAILED, "the group");
const TRANSACTION: Resource = (ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, "the transactional id");

/// The operations that a command needs on a resource.
pub(crate) type Needs = &'static [(Resource, &'static str)];

const MOVING_REPLICAS: Needs =
    &[(CLUSTER, "Alter, DescribeConfigs and AlterConfigs"), (TOPIC, "Describe, DescribeConfigs and AlterConfigs")];

/// Commands and their needs. The first entry whose words begin the command applies. Read, Write, Delete and Alter imply
/// Describe, and AlterConfigs implies DescribeConfigs.
const NEEDS: &[(&str, Needs)] = &[
    ("acl list", &[(CLUSTER, "Describe")]),
    ("acl", &[(CLUSTER, "Alter")]),
    ("bench", &[(TOPIC, "Create, Write, Read and Delete"), (GROUP, "Read"), (TRANSACTION, "Write")]),
    ("client", &[(CLUSTER, "Describe")]),
    ("cluster balance", MOVING_REPLICAS),
    ("cluster drain", MOVING_REPLICAS),
    ("cluster elect-leaders", &[(CLUSTER, "Alter"), (TOPIC, "Describe")]),
    ("cluster give-up", &[(CLUSTER, "DescribeConfigs"), (TOPIC, "AlterConfigs")]),
    ("cluster replicate", MOVING_REPLICAS),
    ("cluster remove", &[(CLUSTER, "Alter"), (TOPIC, "Describe")]),
    ("cluster status", &[(CLUSTER, "Describe and DescribeConfigs")]),
    ("cluster uncordon", &[(CLUSTER, "AlterConfigs")]),
    ("cluster", &[(CLUSTER, "Describe"), (TOPIC, "Describe")]),
    ("config get", &[(CLUSTER, "DescribeConfigs"), (TOPIC, "DescribeConfigs"), (GROUP, "DescribeConfigs")]),
    ("config set", &[(CLUSTER, "AlterConfigs"), (TOPIC, "AlterConfigs"), (GROUP, "AlterConfigs")]),
    (
        "consume",
        &[(TOPIC, "Read (and DescribeConfigs for --not-due)"), (GROUP, "Read (and AlterConfigs for --ordered)")],
    ),
    ("group delete", &[(GROUP, "Delete")]),
    ("group delete-offsets", &[(GROUP, "Delete"), (TOPIC, "Read")]),
    ("group reset-offsets", &[(GROUP, "Read"), (TOPIC, "Read")]),
    ("group", &[(GROUP, "Describe"), (TOPIC, "Describe")]),
    ("produce", &[(TOPIC, "Write"), (CLUSTER, "Write on any topic, or IdempotentWrite")]),
    ("quota list", &[(CLUSTER, "DescribeConfigs")]),
    ("quota", &[(CLUSTER, "AlterConfigs")]),
    ("restore", &[(CLUSTER, "DescribeConfigs"), (TOPIC, "Create, Read and AlterConfigs"), (GROUP, "Read")]),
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

/// The needs of `corelog mirror` and `migrate` in the cluster that it reads.
pub(crate) const MIGRATION_SOURCE: Needs = &[
    (CLUSTER, "Describe and DescribeConfigs"),
    (TOPIC, "Read and DescribeConfigs"),
    (GROUP, "Describe and DescribeConfigs"),
];

/// The needs of `corelog mirror` and `migrate` in the cluster that it fills.
pub(crate) const MIGRATION_TARGET: Needs = &[
    (CLUSTER, "Alter, AlterConfigs and ClusterAction"),
    (TOPIC, "Create, Read, Write, Delete, Alter and AlterConfigs"),
    (GROUP, "Read and AlterConfigs"),
];

/// Begins every explanation.
const DENIED: &str = "access was denied";

static COMMAND_NEEDS: OnceLock<Needs> = OnceLock::new();
static SECURITY: OnceLock<Security> = OnceLock::new();

/// Records the subcommand that this process runs.
pub(crate) fn set_command(matches: &ArgMatches) {
    let subcommands = std::iter::successors(matches.subcommand(), |(_, matches)| matches.subcommand());
    let path: Vec<_> = subcommands.map(|(name, _)| name).collect();
    COMMAND_NEEDS.get_or_init(|| needs_of(&path));
}

fn needs_of(path: &[&str]) -> Needs {
    let entry = NEEDS.iter().find(|(name, _)| path.starts_with(&name.split(' ').collect::<Vec<_>>()));
    entry.map_or(&[], |(_, needs)| needs)
}

/// Records the identity with which this process connects.
pub(crate) fn set_security(security: &Security) {
    SECURITY.get_or_init(|| security.clone());
}

/// Like [`explain_for`], with the command and the identity of this process.
pub(crate) fn explain(message: &str) -> String {
    let (Some(needs), Some(security)) = (COMMAND_NEEDS.get(), SECURITY.get()) else { return message.to_owned() };
    explain_for(needs, security, message)
}

/// Adds the principal and the missing operations to each line of `message` that names an authorization error, unless it
/// has them already.
pub(crate) fn explain_for(needs: Needs, security: &Security, message: &str) -> String {
    let explain_line = |line: &str| {
        if !is_denial(line) || line.contains(DENIED) {
            return line.to_owned();
        }

        let principal = principal(security);
        match needs.iter().find(|((code, _), _)| names(line, *code)) {
            Some(((_, resource), operations)) => {
                format!("{line}; {DENIED}: {principal} needs {operations} on {resource}")
            }
            None => format!("{line}; {DENIED} to {principal}"),
        }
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

/// Names the principal as far as a client can. The broker's settings may map tokens and certificates to other names.
fn principal(security: &Security) -> String {
    match security.sasl.as_ref().map(|sasl| sasl.credential()) {
        Some(Credential::Plain(user, _) | Credential::Scram(_, user, _)) => format!("User:{user}"),
        Some(Credential::DelegationToken(_, id, _)) => format!("the owner of delegation token {id}"),
        Some(Credential::OAuthBearer(source, _)) => token_principal(&source().unwrap_or_default()),
        None => match security.tls.as_ref().and_then(|tls| tls.subject()) {
            Some(subject) => {
                format!("User:{subject} (the certificate's subject, unless the listener maps or ignores it)")
            }
            None => "User:ANONYMOUS".to_owned(),
        },
    }
}

/// Names the principal of a bearer token.
pub(crate) fn token_principal(token: &str) -> String {
    match token_subject(token) {
        Some(subject) => format!("User:{subject} (the token's sub claim)"),
        None => "the subject of the OAuth token".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use corelog_client::security::sasl::Sasl;

    use super::*;

    #[test]
    fn every_client_command_has_needs() {
        // These use two clusters, a registry, other commands, or no connection.
        let exempt = ["migrate", "mirror", "schema", "support-bundle", "profile"];
        for command in crate::Cli::command().get_subcommands() {
            let name = command.get_name();
            let is_client = command.get_arguments().any(|argument| argument.get_id() == "bootstrap");
            if !is_client || exempt.contains(&name) {
                continue;
            }
            assert!(command.has_subcommands() || !needs_of(&[name]).is_empty(), "{name}");
            for subcommand in command.get_subcommands() {
                assert!(!needs_of(&[name, subcommand.get_name()]).is_empty(), "{name} {subcommand}");
            }
        }
    }

    #[test]
    fn a_token_is_named_by_its_subject() {
        // The payload of the first is {"sub":"billing"}.
        for (token, principal) in [
            ("e30.eyJzdWIiOiJiaWxsaW5nIn0.c2ln", "User:billing (the token's sub claim)"),
            ("e30.e30.c2ln", "the subject of the OAuth token"),
            ("opaque", "the subject of the OAuth token"),
        ] {
            let credential = Credential::OAuthBearer(Box::new(move || Ok(token.to_owned())), Vec::new());

            let security = Security { tls: None, sasl: Some(Sasl::new(credential, [0; 32])) };
            let explain = |message: &str| explain_for(&[(TOPIC, "Read")], &security, message);

            let explained = explain("TOPIC_AUTHORIZATION_FAILED");
            assert!(explained.ends_with(&format!("denied: {principal} needs Read on the topic")), "{explained}");
            assert_eq!(explain(&explained), explained);
            assert!(explain("GROUP_AUTHORIZATION_FAILED").ends_with(&format!("denied to {principal}")));
        }
    }
}
