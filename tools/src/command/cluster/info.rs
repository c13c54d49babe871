//! `corelog cluster info`.

use corelog_client::admin;
use serde_json::json;

use super::admin::Admin;
use crate::exit::Failure;
use crate::output::{Table, count, or_dash, show};
use crate::requests::request;

pub(super) fn run(admin: &mut Admin, json: bool) -> Result<(), Failure> {
    let cluster = admin.cluster()?;
    let topics = request(&mut admin.driver, admin::describe_topics(None), admin::decode_describe_topics)?;
    let partitions: Vec<_> = topics.iter().flat_map(|topic| &topic.partitions).collect();

    let mut table = Table::new(&["BROKER", "ADDRESS", "RACK", "CONTROLLER", "LEADERS", "REPLICAS"]);
    let mut brokers = Vec::new();
    for broker in &cluster.brokers {
        let is_controller = cluster.controller == Some(broker.id);
        let leaders = partitions.iter().filter(|partition| partition.leader == Some(broker.id)).count();
        let replicas = partitions.iter().filter(|partition| partition.replicas.contains(&broker.id)).count();
        table.row([
            broker.id.to_string(),
            broker.address.to_string(),
            or_dash(broker.rack.as_ref()),
            if is_controller { "yes" } else { "no" }.to_owned(),
            leaders.to_string(),
            replicas.to_string(),
        ]);
        brokers.push(json!({
            "id": broker.id,
            "host": broker.address.host,
            "port": broker.address.port,
            "rack": broker.rack,
            "controller": is_controller,
            "leaders": leaders,
            "replicas": replicas,
        }));
    }

    show(|out| {
        if json {
            return out.json(&json!({
                "cluster": cluster.id,
                "controller": cluster.controller,
                "topics": topics.len(),
                "partitions": partitions.len(),
                "brokers": brokers,
            }));
        }

        out.heading(&format!(
            "cluster {}: {}, {} with {}",
            cluster.id,
            count(cluster.brokers.len() as u64, "broker"),
            count(topics.len() as u64, "topic"),
            count(partitions.len() as u64, "partition"),
        ))?;
        out.table(&table)
    })
}
