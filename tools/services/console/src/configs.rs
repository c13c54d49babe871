//! The effective configs of a topic or a broker, with the source of each value.

use corelog_client::admin::{self, ConfigEntry, Resource};
use corelog_client::call::Target;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::describe_configs::{BROKER_RESOURCE, DEFAULT_SOURCE, TOPIC_RESOURCE};

use crate::page::{Badge, Choice, Listing, Markup, PageError, PageResult, Query};
use crate::session::Session;
use crate::table::{Cell, Table};
use crate::{format, node, topics};

/// All configs of a topic fit on one page.
const CONFIG_ROWS: usize = 100;

/// Returns a time or size in larger units, if the key shows its unit. Values near `i64::MAX` mean no limit.
fn in_larger_units(key: &str, value: &str) -> Option<String> {
    let number = value.parse::<i64>().ok().filter(|number| (1_000..i64::MAX / 2).contains(number))?;
    if key.ends_with(".ms") {
        return Some(format::duration(number));
    }
    key.split('.').any(|part| part == "bytes").then(|| format::bytes(Some(number)))
}

fn value(key: &str, value: Option<&str>) -> Cell {
    match value {
        None => Cell::text(format::NONE),
        Some("") => Cell::text("").with_note("empty"),
        Some(value) => Cell::text(value).with_note(in_larger_units(key, value).unwrap_or_default()),
    }
}

/// Names the level at which a value is set, and its key there if that differs.
fn source(config: &ConfigEntry) -> Cell {
    let name = admin::source_name(config.source);
    if config.source == DEFAULT_SOURCE {
        return Cell::text(name);
    }
    let other_key = config.synonyms.first().map(|(key, ..)| &**key).filter(|key| *key != config.name);
    Cell::badge(Badge::neutral(name)).with_note(other_key.unwrap_or_default())
}

pub(crate) fn list(session: &mut Session, query: &Query) -> PageResult {
    let topic = query.text("topic");
    let (heading, resource, target) = match query.number::<i32>("node")? {
        Some(id) => {
            session.require_trust("its configs")?;
            node::require_broker(session, id)?;
            let resource = Resource { kind: BROKER_RESOURCE, name: id.to_string() };
            (node::heading(id, "Configuration"), resource, Target::Broker(id))
        }
        None => {
            let resource = Resource { kind: TOPIC_RESOURCE, name: topic.to_owned() };
            (topics::heading(topic, "Configuration"), resource, Target::Any)
        }
    };

    let call = admin::describe_configs(vec![resource], None, false).to(target);
    let described = session.call(call, admin::decode_describe_configs).and_then(|mut all| all.pop());
    let (resource, configs) = described.ok_or_else(PageError::no_response)?;
    if let (TOPIC_RESOURCE, Err(error)) = (resource.kind, &configs) {
        PageError::check(error.error, &format!("topic {topic}"))?;
    }
    let mut configs = configs.map_err(|error| PageError::rejected(error, AclOperation::DescribeConfigs))?;

    configs.retain(|it| query.matches(&it.name) && !(query.has("show") && it.source == DEFAULT_SOURCE));
    // The codes of the sources are in the order of their precedence.
    configs.sort_by_key(|it| it.source);
    let table = Table::new("configs", query, "No configs found.")
        .rows_per_page(CONFIG_ROWS)
        .text("Key", |it: &ConfigEntry| Cell::text(&it.name))
        .name("Value", |it| {
            if it.is_sensitive { Cell::text("").with_note("secret") } else { value(&it.name, it.value.as_deref()) }
        })
        .text("Source", source)
        .render(&configs)?;
    let choice = Some(Choice { parameter: "show", all: "All configs", options: &["Without defaults"] });
    Ok(Markup::of(&Listing { query, heading, filtered_by: "key", choice, remark: "", table }))
}
