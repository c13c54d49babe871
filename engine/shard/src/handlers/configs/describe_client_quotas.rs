//! DescribeClientQuotas handler (KIP-546). Returns the quotas of the entities that match a filter.

use alloc::vec::Vec;

use corelog_metadata::controller::{QuotaFilter, QuotaMatch, Rejection, quota_entity_parts};
use corelog_wire::api::describe_client_quotas::{
    ComponentData, DescribeClientQuotasRequest, DescribeClientQuotasResponse, EntityData, EntryData, MATCH_ANY,
    MATCH_DEFAULT, MATCH_EXACT, ValueData,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::access::deny_with;
use crate::handlers::configs::resources::invalid_request;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};

deny_with!(DescribeClientQuotasResponse, error_message);

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: DescribeClientQuotasRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.components.len())?;

    let filter = match filter(&request) {
        Ok(filter) => filter,
        Err(rejection) => {
            return Ok(request_cx.to.respond(&DescribeClientQuotasResponse {
                error_code: rejection.code,
                error_message: Some(&rejection.message),
                entries: None,
                ..Default::default()
            }));
        }
    };

    let found = cx.metadata.image().quotas().iter().filter(|(entity, _)| filter.matches(entity));
    let rows: Vec<(Vec<EntityData<'_>>, Vec<ValueData<'_>>)> = found
        .map(|(entity, limits)| {
            let part = |(entity_type, entity_name)| EntityData { entity_type, entity_name };
            let values = limits.iter().map(|(key, limit)| ValueData { key, value: limit.value() });
            (quota_entity_parts(entity).map(part).collect(), values.collect())
        })
        .collect();
    let entries: Vec<_> =
        rows.iter().map(|(entity, values)| EntryData { entity: entity.into(), values: values.into() }).collect();
    Ok(request_cx.to.respond(&DescribeClientQuotasResponse {
        error_code: ErrorCode::NONE,
        error_message: None,
        entries: Some((&entries).into()),
        ..Default::default()
    }))
}

fn filter<'a>(request: &DescribeClientQuotasRequest<'a>) -> Result<QuotaFilter<'a>, Rejection> {
    let component = |component: ComponentData<'a>| {
        let wanted = match (component.match_type, component._match) {
            (MATCH_EXACT, Some(name)) => QuotaMatch::Name(Some(name)),
            (MATCH_EXACT, None) => {
                return Err(invalid_request("MATCH_TYPE_EXACT requires a non-null match string".into()));
            }
            (MATCH_DEFAULT, None) => QuotaMatch::Name(None),
            (MATCH_ANY, None) => QuotaMatch::Any,
            (MATCH_DEFAULT | MATCH_ANY, Some(_)) => {
                return Err(invalid_request("MATCH_TYPE_DEFAULT and MATCH_TYPE_SPECIFIED take no match string".into()));
            }
            (other, _) => return Err(invalid_request(alloc::format!("Unknown match type {other}"))),
        };
        Ok((component.entity_type, wanted))
    };
    let components = request.components.iter().map(component).collect::<Result<Vec<_>, _>>()?;
    QuotaFilter::new(components, request.strict)
}
