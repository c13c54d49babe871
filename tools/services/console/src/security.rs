//! The lists of ACLs, SCRAM users and client quotas.

use corelog_client::users::{self, UserCredential};
use corelog_client::{acls, quotas};
use corelog_wire::acl::{AclBinding, AclOperation, PatternType, Permission};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::sasl::Mechanism;

use crate::format;
use crate::page::{Badge, Choice, Heading, Listing, Markup, PageError, PageResult, Query};
use crate::session::Session;
use crate::table::{Cell, Table};

const RESOURCE_TYPES: [&str; 6] = ["Topic", "Group", "Cluster", "TransactionalId", "DelegationToken", "User"];

fn heading(current: &'static str) -> Heading {
    let tabs = ["ACLs", "Users", "Quotas"].map(|label| (label, label.to_lowercase())).into();
    Heading { tabs, current, ..Heading::new("Security") }
}

pub(crate) fn acls(session: &mut Session, query: &Query) -> PageResult {
    session.require_trust("ACLs")?;
    let listed = session.call(acls::describe_acls(), acls::decode_describe_acls).ok_or_else(PageError::no_response)?;
    let (mut all, empty) = match listed {
        Ok(all) => (all, "No ACLs found."),
        Err(error) if error.error == ErrorCode::SECURITY_DISABLED => {
            (Vec::new(), "The broker has no authorizer, so every client may do everything. See authorizer.class.name.")
        }
        Err(error) => return Err(PageError::rejected(error, AclOperation::Describe)),
    };

    all.retain(|it| {
        (query.matches(&it.principal) || query.matches(&it.name))
            && query.selects("type", &it.resource_type.to_string())
    });
    all.sort_by(|a, b| a.principal.cmp(&b.principal));
    let table = Table::new("acls", query, empty)
        .name("Principal", |it: &AclBinding| Cell::text(&it.principal))
        .text("Permission", |it| match it.permission {
            Permission::Allow => Cell::badge(Badge::good("Allow")),
            Permission::Deny => Cell::badge(Badge::bad("Deny")),
        })
        .text("Operation", |it| Cell::text(it.operation))
        .text("Resource type", |it| Cell::text(it.resource_type))
        .name("Resource", |it| match it.pattern_type {
            PatternType::Literal => Cell::text(&it.name),
            PatternType::Prefixed => Cell::text(&it.name).with_note("prefix"),
        })
        .text("Host", |it| Cell::text(&it.host))
        .render(&all)?;
    let choice = Some(Choice { parameter: "type", all: "All resource types", options: &RESOURCE_TYPES });
    let remark = "Super users need no ACLs.";
    Ok(Markup::of(&Listing {
        query,
        heading: heading("ACLs"),
        filtered_by: "principal or resource",
        choice,
        remark,
        table,
    }))
}

pub(crate) fn users(session: &mut Session, query: &Query) -> PageResult {
    session.require_trust("users")?;
    let all = session.call(users::list_users(), users::decode_list_users).ok_or_else(PageError::no_response)?;
    let mut all = all.map_err(|error| PageError::rejected(error, AclOperation::Describe))?;

    all.retain(|it| query.matches(&it.user));
    let table = Table::new("users", query, "No users found.")
        .name("User", |it: &UserCredential| Cell::text(&it.user))
        .text("Mechanism", |it| Cell::text(Mechanism::Scram(it.hash).name()))
        .number("Iterations", |it| Cell::optional(Some(it.iterations.into())))
        .number("", |it| Cell::text("ACLs").linked("acls", "filter", format!("User:{}", it.user)))
        .render(&all)?;
    let remark = "Only SCRAM users are stored in the cluster.";
    Ok(Markup::of(&Listing { query, heading: heading("Users"), filtered_by: "name", choice: None, remark, table }))
}

struct QuotaRow {
    entity: String,
    has_default: bool,
    key: String,
    value: f64,
}

impl QuotaRow {
    fn limit(&self) -> Cell {
        Cell::formatted(Some(self.value as i64), |whole| match &*self.key {
            "producer_byte_rate" | "consumer_byte_rate" => format!("{}/s", format::bytes(Some(whole))),
            "request_percentage" => format!("{}%", self.value),
            _ => format!("{}/s", self.value),
        })
    }
}

pub(crate) fn quotas(session: &mut Session, query: &Query) -> PageResult {
    session.require_trust("quotas")?;
    let all =
        session.call(quotas::describe_quotas(), quotas::decode_describe_quotas).ok_or_else(PageError::no_response)?;
    let all = all.map_err(|error| PageError::rejected(error, AclOperation::DescribeConfigs))?;

    let mut rows = Vec::new();
    for quota in all {
        let entity = quotas::entity_name(&quota.entity);
        let has_default = quota.entity.iter().any(|(_, name)| name.is_none());
        if query.matches(&entity) {
            rows.extend(quota.values.into_iter().map(|(key, value)| QuotaRow {
                entity: entity.clone(),
                has_default,
                key,
                value,
            }));
        }
    }
    let table = Table::new("quotas", query, "No quotas found.")
        .name("Entity", |it: &QuotaRow| Cell::text(&it.entity).with_note(if it.has_default { "default" } else { "" }))
        .text("Quota", |it| Cell::text(&it.key))
        .number("Limit", QuotaRow::limit)
        .render(&rows)?;
    let remark = "Each broker applies the limits separately.";
    Ok(Markup::of(&Listing { query, heading: heading("Quotas"), filtered_by: "entity", choice: None, remark, table }))
}
