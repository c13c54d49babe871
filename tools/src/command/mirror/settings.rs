//! Copies ACLs, quotas, group configs and client metrics subscriptions, and lists the state that cannot be copied.

use std::collections::BTreeSet;

use corelog_client::admin::{self, ApiError, ConfigChange, Resource};
use corelog_client::call::{Call, CallError};
use corelog_client::quotas::{self, Quota};
use corelog_client::{acls, users};
use corelog_wire::acl::AclBinding;
use corelog_wire::api::describe_configs::{
    CLIENT_METRICS_RESOURCE, CLIENT_METRICS_SOURCE, DYNAMIC_BROKER_SOURCE, DYNAMIC_DEFAULT_BROKER_SOURCE,
    GROUP_RESOURCE, GROUP_SOURCE,
};
use corelog_wire::api::describe_delegation_token::{DescribeDelegationTokenRequest, DescribeDelegationTokenResponse};
use corelog_wire::api::incremental_alter_configs::SET_OPERATION;
use corelog_wire::api::list_config_resources::{ListConfigResourcesRequest, ListConfigResourcesResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::array::Array;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use super::remote::{Error, RESOURCES_PER_REQUEST, Remote, Result};
use crate::output::{count, notice};

pub(super) fn describe_acl(acl: &AclBinding) -> String {
    let AclBinding { resource_type, pattern_type, name, principal, host, operation, permission } = acl;
    format!("{permission} {principal:?} from {host:?} to {operation} {pattern_type} {resource_type} {name:?}")
}

fn describe_quota(quota: &Quota) -> String {
    let parts = quota.entity.iter().map(|(kind, name)| format!("{kind} {}", name.as_deref().unwrap_or("<default>")));
    format!("the quota of {}", parts.collect::<Vec<_>>().join(", "))
}

/// The ACLs of both clusters.
#[derive(Debug, Default)]
pub(super) struct Acls {
    pub(super) source: BTreeSet<AclBinding>,
    pub(super) target: BTreeSet<AclBinding>,
}

impl Acls {
    /// # Errors
    /// Fatal if the source has ACLs and the target has no authorizer.
    pub(super) fn read(source: &mut Remote, target: &mut Remote) -> Result<Self> {
        let list = |remote: &mut Remote| match remote.call(acls::describe_acls(), acls::decode_describe_acls)? {
            Ok(acls) => Ok(Some(BTreeSet::from_iter(acls))),
            Err(ApiError { error: ErrorCode::SECURITY_DISABLED, .. }) => Ok(None),
            Err(rejection) => Err(remote.rejected("cannot list the ACLs (see --skip-acls)", &rejection)),
        };

        match (list(source)?.unwrap_or_default(), list(target)?) {
            (acls, None) if !acls.is_empty() => Err(Error::Fatal(format!(
                "the source has {}, but the target has no authorizer; set its authorizer.class.name, or pass --skip-acls",
                count(acls.len() as u64, "ACL")
            ))),
            (source, target) => Ok(Self { source, target: target.unwrap_or_default() }),
        }
    }

    /// Creates the source's ACLs on the target, and deletes those that the source had in `previous` but has no longer.
    pub(super) fn apply(&mut self, previous: &Self, target: &mut Remote) -> Result<()> {
        let missing: Vec<_> = self.source.difference(&self.target).cloned().collect();
        for acls in missing.chunks(RESOURCES_PER_REQUEST) {
            target.call_checked(acls::create_acls(acls.to_vec()), acls::decode_create_acls)?;
        }

        let revoked: Vec<_> = previous.source.difference(&self.source).cloned().collect();
        for acls in revoked.chunks(RESOURCES_PER_REQUEST) {
            target.call_checked(acls::delete_acls(acls.to_vec()), acls::decode_delete_acls)?;
            for acl in acls {
                self.target.remove(acl);
                notice(format_args!("deleted the ACL {}, as the source has", describe_acl(acl)));
            }
        }
        Ok(())
    }
}

/// The settings that a migration copies at cutover. Quotas could otherwise throttle the copy.
#[derive(Debug, PartialEq)]
pub(super) struct Settings {
    pub(super) quotas: Vec<Quota>,
    /// The overrides of groups and client metrics subscriptions.
    pub(super) configs: Vec<(Resource, ConfigChange)>,
}

impl Settings {
    pub(super) fn read(source: &mut Remote) -> Result<Self> {
        let quotas = source.call_checked(quotas::describe_quotas(), quotas::decode_describe_quotas)?;
        let mut configs = Vec::new();
        for resource in config_resources(source)? {
            for entry in source.configs(resource.kind, &[&resource.name])?.into_values().flatten() {
                if matches!(entry.source, GROUP_SOURCE | CLIENT_METRICS_SOURCE) && entry.value.is_some() {
                    configs.push((
                        resource.clone(),
                        ConfigChange { name: entry.name, operation: SET_OPERATION, value: entry.value },
                    ));
                }
            }
        }
        Ok(Self { quotas, configs })
    }

    fn subjects(&self) -> BTreeSet<String> {
        let mut subjects: BTreeSet<_> =
            self.configs.iter().map(|(it, change)| format!("{} of {}", change.name, it.name)).collect();
        for quota in &self.quotas {
            subjects.extend(quota.values.iter().map(|(key, _)| format!("{key} in {}", describe_quota(quota))));
        }
        subjects
    }

    /// Describes the settings that the source no longer has. The target keeps them.
    pub(super) fn removals_since(&self, previous: &Self) -> Vec<String> {
        previous.subjects().difference(&self.subjects()).map(|subject| format!("the deletion of {subject}")).collect()
    }

    /// Returns descriptions of the settings that the target rejects as invalid.
    pub(super) fn apply(&self, target: &mut Remote) -> Result<Vec<String>> {
        let mut results = Vec::new();
        for (resource, change) in &self.configs {
            let call = admin::alter_configs(vec![(resource.clone(), vec![change.clone()])], false);
            let altered = target.call(call, admin::decode_alter_configs)?.into_iter();
            results.extend(altered.map(|(_, result)| (format!("{} of {}", change.name, resource.name), result)));
        }

        for quota in &self.quotas {
            let subject = describe_quota(quota);
            results.push((subject, target.call(quotas::set_quota(quota.clone()), quotas::decode_set_quota)?));
        }

        let mut omitted = Vec::new();
        for (subject, result) in results {
            let Err(rejection) = result else { continue };
            match rejection.error {
                ErrorCode::INVALID_CONFIG | ErrorCode::INVALID_REQUEST => {
                    omitted.push(format!("{subject}: {rejection}"))
                }
                _ => return Err(target.rejected(subject, &rejection)),
            }
        }
        Ok(omitted)
    }
}

/// Lists the groups and client metrics subscriptions with configs, as far as the broker can (KIP-1142).
fn config_resources(source: &mut Remote) -> Result<Vec<Resource>> {
    let call = Call::new(ApiKey::ListConfigResources, |header| {
        let kinds = [GROUP_RESOURCE, CLIENT_METRICS_RESOURCE];
        let resource_types = if header.request_api_version >= 1 { (&kinds).into() } else { Array::EMPTY };
        encode_request(header, &ListConfigResourcesRequest { resource_types })
    });
    let response = match source.driver.call(call) {
        Err(CallError::Unsendable(_)) => return Ok(Vec::new()),
        response => response.map_err(|error| source.transient(error))?,
    };

    let listed: ListConfigResourcesResponse<'_> = response.decode().map_err(|error| source.fatal(error))?;
    source.check(ApiKey::ListConfigResources, listed.error_code)?;
    Ok(listed
        .config_resources
        .iter()
        .map(|it| Resource { kind: it.resource_type, name: it.resource_name.to_owned() })
        .collect())
}

/// Describes the state of the source that no API can transfer, or that belongs to its brokers.
pub(super) fn not_copied(source: &mut Remote) -> Result<Vec<String>> {
    let join = |names: BTreeSet<String>| Vec::from_iter(names).join(", ");
    let mut omitted = Vec::new();
    match source.call(users::list_users(), users::decode_list_users) {
        Ok(Ok(credentials)) if credentials.is_empty() => {}
        Ok(Ok(credentials)) => omitted.push(format!(
            "the passwords of the SCRAM users {}; set them with `corelog user create`",
            join(credentials.into_iter().map(|credential| credential.user).collect())
        )),
        Ok(Err(_)) | Err(Error::Fatal(_)) => {
            omitted.push("the passwords of SCRAM users, who cannot be listed".to_owned())
        }
        Err(error) => return Err(error),
    }

    let request = || DescribeDelegationTokenRequest { owners: None };
    let call = Call::new(ApiKey::DescribeDelegationToken, move |header| encode_request(header, &request()));
    let tokens = source.call(call, |it| Ok(it.decode::<DescribeDelegationTokenResponse<'_>>()?.tokens.len()));
    if let Ok(tokens @ 1..) = tokens {
        omitted.push(count(tokens as u64, "delegation token"));
    }

    let mut dynamic = BTreeSet::new();
    for broker in source.describe()?.brokers.iter().map(|broker| Some(broker.id)).chain([None]) {
        let entries = source.broker_configs(broker)?.into_iter();
        let entries = entries.filter(|it| matches!(it.source, DYNAMIC_BROKER_SOURCE | DYNAMIC_DEFAULT_BROKER_SOURCE));
        dynamic.extend(entries.map(|entry| entry.name));
    }
    if !dynamic.is_empty() {
        omitted.push(format!("the dynamic broker configs {}", join(dynamic)));
    }

    omitted.push("static broker settings, including PLAIN passwords, key stores and super.users".to_owned());
    omitted.push("producer sessions and group memberships; clients must be restarted".to_owned());
    Ok(omitted)
}
