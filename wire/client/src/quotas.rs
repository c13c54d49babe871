//! Admin requests for client quotas (KIP-546), in the style of [`crate::admin`].

use corelog_wire::api::alter_client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, EntityData, EntryData, OpData,
};
use corelog_wire::api::describe_client_quotas::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::frame::encode_request;

use crate::admin::ApiError;
use crate::call::Call;
use crate::cluster_admin::Decoded;
use crate::connection::Response;

/// Kafka's entity types, in the order in which they are shown.
pub const ENTITY_TYPES: [&str; 3] = ["user", "client-id", "ip"];

/// The types of an entity, such as `user`, each with a name or with `None` for the default.
pub type Entity = Vec<(String, Option<String>)>;

/// Puts the parts of an entity in the order of [`ENTITY_TYPES`].
pub fn sort_entity(entity: &mut Entity) {
    entity.sort_by_key(|(kind, _)| ENTITY_TYPES.iter().position(|known| known == kind));
}

/// Formats an entity as it is written on the command line, such as `user client-id:backfill`.
pub fn entity_name(entity: &Entity) -> String {
    let part =
        |(kind, name): &(String, Option<String>)| name.as_ref().map_or(kind.clone(), |name| format!("{kind}:{name}"));
    entity.iter().map(part).collect::<Vec<_>>().join(" ")
}

/// The quotas of one entity.
#[derive(Clone, Debug, PartialEq)]
pub struct Quota {
    /// The entity.
    pub entity: Entity,
    /// The keys, such as `producer_byte_rate`, and their values.
    pub values: Vec<(String, f64)>,
}

/// Builds a DescribeClientQuotas request for all entities.
pub fn describe_quotas() -> Call {
    Call::new(ApiKey::DescribeClientQuotas, |header| encode_request(header, &DescribeClientQuotasRequest::default()))
}

/// Decodes the response to [`describe_quotas`], sorted by entity and key.
pub fn decode_describe_quotas(response: &Response) -> Decoded<Vec<Quota>> {
    let response: DescribeClientQuotasResponse<'_> = response.decode()?;
    let quotas = response.entries.unwrap_or_default().into_iter().map(|entry| Quota {
        entity: entry.entity.iter().map(|it| (it.entity_type.to_owned(), it.entity_name.map(str::to_owned))).collect(),
        values: entry.values.iter().map(|it| (it.key.to_owned(), it.value)).collect(),
    });

    let mut quotas: Vec<_> = quotas.collect();
    for quota in &mut quotas {
        sort_entity(&mut quota.entity);
        quota.values.sort_by(|a, b| a.0.cmp(&b.0));
    }
    quotas.sort_by(|a, b| a.entity.cmp(&b.entity));
    Ok(ApiError::read(response.error_code, response.error_message).map(|()| quotas))
}

/// Builds an AlterClientQuotas request that sets the values. It is idempotent, and so is retried after a disconnect.
pub fn set_quota(quota: Quota) -> Call {
    alter_quota(quota, Vec::new())
}

/// Like [`set_quota`], and also removes the keys in `removed`.
pub fn alter_quota(quota: Quota, removed: Vec<String>) -> Call {
    Call::new(ApiKey::AlterClientQuotas, move |header| {
        let entity =
            quota.entity.iter().map(|(entity_type, name)| EntityData { entity_type, entity_name: name.as_deref() });
        let entity: Vec<_> = entity.collect();
        let set = quota.values.iter().map(|(key, value)| OpData { key, value: *value, remove: false });
        let ops: Vec<_> = set.chain(removed.iter().map(|key| OpData { key, value: 0.0, remove: true })).collect();
        let entries = [EntryData { entity: (&entity).into(), ops: (&ops).into() }];
        encode_request(header, &AlterClientQuotasRequest { entries: (&entries).into(), validate_only: false })
    })
}

/// Decodes the response to [`set_quota`] or [`alter_quota`].
pub fn decode_set_quota(response: &Response) -> Decoded<()> {
    let response: AlterClientQuotasResponse<'_> = response.decode()?;
    Ok(response.entries.iter().try_for_each(|entry| ApiError::read(entry.error_code, entry.error_message)))
}
