//! `corelog consume --queue --ordered`: sets the order of the share group.

use corelog_client::admin::{self, ConfigChange, Resource};
use corelog_client::driver::Driver;
use corelog_wire::api::describe_configs::GROUP_RESOURCE;
use corelog_wire::api::incremental_alter_configs::SET_OPERATION;

use crate::exit::Failure;

/// Sets `corelog.share.ordered` of `group`.
pub(super) fn set_order(driver: &mut Driver, group: &str, order: &str) -> Result<(), Failure> {
    let failure = |error: &dyn std::fmt::Display| Failure::new(format!("cannot order group {group}: {error}"));
    let resource = Resource { kind: GROUP_RESOURCE, name: group.to_owned() };
    let name = "corelog.share.ordered".to_owned();
    let change = ConfigChange { name, operation: SET_OPERATION, value: Some(order.to_owned()) };

    let call = admin::alter_configs(vec![(resource, vec![change])], false);
    let response = driver.call(call).map_err(|error| failure(&error))?;
    for (_, result) in admin::decode_alter_configs(&response).map_err(|error| failure(&error))? {
        result.map_err(|error| failure(&error))?;
    }
    Ok(())
}
