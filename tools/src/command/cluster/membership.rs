//! `corelog cluster uncordon` and `remove`.

use std::time::Instant;

use corelog_client::call::Target;
use corelog_client::cluster_admin;
use corelog_client::limits::RETRY_BACKOFF;
use serde_json::json;

use super::admin::{Admin, no_such_node, running};
use crate::exit::Failure;
use crate::output::{count, show};

pub(super) fn uncordon(admin: &mut Admin, id: i32, json: bool) -> Result<(), Failure> {
    let (_, brokers) = admin.brokers()?;
    let Some(broker) = brokers.iter().find(|broker| broker.id == id) else { return Err(no_such_node(id)) };
    if broker.is_fenced {
        return Err(Failure::new(format!("node {id} is fenced; start it first")));
    }

    admin.set_cordoned(id, false)?;
    show(|out| {
        if json {
            out.json(&json!({ "node": id, "cordoned": false }))
        } else {
            out.heading(&format!("node {id} accepts replicas again; `corelog cluster balance` moves some to it"))
        }
    })
}

/// Removes a node's vote and registrations. Each step is skipped if already done, so a failed run can be repeated.
pub(super) fn remove(admin: &mut Admin, id: i32, json: bool) -> Result<(), Failure> {
    let replicas = admin.all_partitions()?.values().filter(|state| state.replicas.contains(&id)).count();
    if replicas > 0 {
        let replicas = count(replicas as u64, "replica");
        return Err(Failure::new(format!("node {id} still has {replicas}; run `corelog cluster drain {id}` first")));
    }

    let (cluster_id, brokers) = admin.brokers()?;
    let broker = brokers.iter().find(|broker| broker.id == id);
    let members = admin.quorum()?.members;
    if broker.is_none() && !members.iter().any(|member| member.id == id) {
        return Err(no_such_node(id));
    }

    // The node itself stops serving requests once it has left.
    let Some(other) = running(&brokers).into_iter().find(|other| *other != id) else {
        return Err(Failure::new(format!("no broker other than {id} is running")));
    };
    let other = Target::Broker(other);

    let voter = members.iter().find(|member| member.id == id && member.is_voter);
    if let Some(voter) = voter {
        if members.iter().filter(|member| member.is_voter).count() == 1 {
            return Err(Failure::new(format!("node {id} is the only voter of the metadata quorum; add nodes first")));
        }
        let build = || cluster_admin::remove_voter(cluster_id.clone(), *voter).to(other.clone());
        admin.request(&format!("remove voter {id}"), build, cluster_admin::decode_remove_voter)?;

        // The active controller cannot be unregistered, and resigns only after its removal.
        let deadline = Instant::now() + admin.timeout;
        while admin.quorum()?.leader.is_none_or(|leader| leader == id) && Instant::now() < deadline {
            admin.sleep(RETRY_BACKOFF);
        }
    }

    let build = || cluster_admin::unregister_controller(id).to(other.clone());
    admin.request(&format!("unregister controller {id}"), build, cluster_admin::decode_unregister_controller)?;
    let build = || cluster_admin::unregister_broker(id).to(other.clone());
    admin.request(&format!("unregister broker {id}"), build, cluster_admin::decode_unregister_broker)?;

    let is_running = broker.is_some_and(|broker| !broker.is_fenced);
    show(|out| {
        if json {
            return out.json(&json!({ "node": id, "removed": true, "wasVoter": voter.is_some() }));
        }
        let hint = if is_running { "; make sure that it is stopped and not restarted" } else { "" };
        out.heading(&format!("node {id} was removed{hint}"))
    })
}
