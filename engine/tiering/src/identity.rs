//! Gives the store an identity, and records it in the metadata.
//!
//! The identity is an object with a random name. Every write, deletion and listing then requires that object, so the mount
//! point of an unmounted share, or another bucket under the same URL, counts as an outage.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::store::{StoreRequest, StoreResponse};
use corelog_base::types::{Instant, Micros};
use corelog_metadata::{Fact, MetadataImage, MetadataRecord};
use corelog_wire::ids::TopicId;

use crate::context::{Context, RETRY_DELAY};
use crate::keys;
use crate::requests::{Owner, Requests};

/// The change of a fact causes no event, so the metadata is checked at this interval.
const CHECK_INTERVAL: Micros = Micros::from_millis(20);

const CONTENTS: &[u8] = b"This object identifies the store to Corelog. Keep it with the other objects.\n";

/// The steps towards an identity. Several shards may take them at once; the last record wins.
#[derive(Debug, Default)]
pub(crate) enum IdentitySetup {
    #[default]
    Idle,
    Listing,
    Writing(String),
    /// An attempt has ended. The next starts at this time, unless the metadata has an identity by then.
    Waiting(Instant),
}

impl IdentitySetup {
    /// Advances the setup while the metadata has no identity. Returns when to call this again.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, requests: &mut Requests) -> Option<Instant> {
        match self {
            Self::Listing | Self::Writing(_) => None,
            Self::Waiting(until) if cx.now.monotonic < *until => Some(cx.now.monotonic + CHECK_INTERVAL),
            Self::Idle | Self::Waiting(_) => {
                requests.send(Owner::Identity, StoreRequest::List(String::new()), cx.actions);
                *self = Self::Listing;
                None
            }
        }
    }

    /// Returns the record to propose, once the store has an identity.
    pub(crate) fn handle_response(
        &mut self,
        cx: &mut Context<'_>,
        response: Option<StoreResponse>,
        requests: &mut Requests,
    ) -> Option<MetadataRecord> {
        let step = core::mem::replace(self, Self::Waiting(cx.now.monotonic + RETRY_DELAY));
        if requests.has_identity() {
            return None;
        }

        let key = match (step, response?) {
            (Self::Writing(key), _) => key,
            (_, response) => self.find_or_create(cx, response.into_names(), requests)?,
        };
        Some(MetadataRecord::Fact(Fact::StoreIdentity(Some(key))))
    }

    fn find_or_create(
        &mut self,
        cx: &mut Context<'_>,
        mut names: Vec<String>,
        requests: &mut Requests,
    ) -> Option<String> {
        names.sort_unstable();
        if let Some(key) = names.iter().find(|name| keys::is_identity(name)) {
            return Some(key.clone());
        }

        // Release 0.3.0 gave a store no identity, so its segments have to identify it.
        let key = keys::identity(requests.random_id());
        if let Some(missing) = missing_directory(cx.image, &names) {
            let error = format!("missing; mount the store, or if its objects are lost, create an empty object {key}");
            requests.report_error(cx.now.monotonic, &missing, &error, cx.actions);
            return None;
        }

        requests.write(Owner::Identity, key.clone(), Bytes::from_static(CONTENTS), cx.actions);
        *self = Self::Writing(key);
        None
    }
}

/// Returns a directory that has segments according to the metadata, but is not among the sorted `names`.
fn missing_directory(image: &MetadataImage, names: &[String]) -> Option<String> {
    let live = image.remote_logs().iter().filter(|(key, _)| image.topic_by_id(key.0).is_some());
    let last_segments = live.filter_map(|(_, log)| log.segments.last());
    last_segments.map(|last| keys::topic(TopicId(last.topic_id))).find(|name| names.binary_search(name).is_err())
}
