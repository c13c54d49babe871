//! Authorizer configuration.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use super::BrokerConfig;
use crate::config::key::keys;
use crate::config::{ConfigErrorKind, ConfigKey, Value};

const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
const DEFAULT_PRINCIPAL_BUILDER: &str = "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder";

/// Settings of the ACL authorizer. They are static.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthorizerConfig {
    /// Whether `authorizer.class.name` is set.
    pub is_enabled: bool,
    /// `super.users`, each as `TYPE:NAME`.
    pub super_users: BTreeSet<String>,
    /// `allow.everyone.if.no.acl.found`.
    pub allows_without_acl: bool,
}

pub(super) const AUTHORIZER_KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    "authorizer.class.name", Text => Some(""),
        "Set to org.apache.kafka.metadata.authorizer.StandardAuthorizer to enforce ACLs.",
        |config, value| {
            if !matches!(value.text(), "" | STANDARD_AUTHORIZER) {
                return Err(format!("Java classes cannot be loaded; for ACLs, set it to {STANDARD_AUTHORIZER}").into());
            }
            config.authorizer.is_enabled = !value.text().is_empty();
        };
    "super.users", Text => Some(""),
        "Principals that ACLs do not restrict, separated by semicolons, such as User:admin;User:ops.",
        |config, value| {
            let principals = value.text().split(';').map(str::trim).filter(|principal| !principal.is_empty());
            if let Some(invalid) = principals.clone().find(|principal| !principal.contains(':')) {
                return Err(format!("{invalid} is not a principal; write User:{invalid}").into());
            }
            config.authorizer.super_users = principals.map(String::from).collect();
        };
    "allow.everyone.if.no.acl.found", Boolean => Some("false"),
        "Whether everyone may access a resource to which no ACL applies.",
        |config, value| config.authorizer.allows_without_acl = value.boolean();
    "principal.builder.class", Class => Some(DEFAULT_PRINCIPAL_BUILDER),
        "Class that derives a connection's principal. Only the default is supported.",
        |_, value| check_principal_builder(value)?;
};

pub(super) fn check_principal_builder(value: &Value) -> Result<(), ConfigErrorKind> {
    match value.text() {
        "" | DEFAULT_PRINCIPAL_BUILDER => Ok(()),
        _ => Err("Java classes cannot be loaded; remove this key, or use ssl.principal.mapping.rules".into()),
    }
}
