//! An object store in memory, without faults.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use corelog_base::store::{StoreRequest, StoreResponse, StoreResult};

/// The objects by key.
#[derive(Debug, Default)]
pub struct Objects(pub BTreeMap<String, Bytes>);

impl Objects {
    fn keys_in<'a>(&'a self, directory: &'a str) -> impl Iterator<Item = &'a String> {
        self.0.range(directory.to_owned()..).map(|(key, _)| key).take_while(move |key| key.starts_with(directory))
    }

    /// Returns the names in a directory.
    pub fn list(&self, directory: &str) -> Vec<String> {
        let names = self.keys_in(directory).filter_map(|key| key[directory.len()..].split_inclusive('/').next());
        names.collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect()
    }

    /// Runs a read or a listing.
    pub fn read(&self, request: &StoreRequest) -> StoreResult {
        match request {
            StoreRequest::Get { key, bytes_max } => match self.0.get(key) {
                Some(data) if data.len() > *bytes_max => Err("too large".to_owned()),
                Some(data) => Ok(StoreResponse::Data(data.clone())),
                None => Err("not found".to_owned()),
            },
            StoreRequest::GetRange { key, range, object_bytes } => match self.0.get(key) {
                Some(data) if data.len() == *object_bytes => Ok(StoreResponse::Data(data.slice(range.clone()))),
                Some(_) | None => Err("not found with that size".to_owned()),
            },
            StoreRequest::List(directory) => Ok(StoreResponse::Names(self.list(directory))),
            StoreRequest::Put { .. } | StoreRequest::Delete(_) | StoreRequest::InStore { .. } => {
                panic!("{} is not a read", describe(request))
            }
        }
    }

    /// Runs any request.
    pub fn execute(&mut self, request: StoreRequest) -> StoreResult {
        match request {
            StoreRequest::InStore { identity, request } if self.0.contains_key(&identity) => {
                return self.execute(*request);
            }
            StoreRequest::InStore { .. } => return Err("another store".to_owned()),
            StoreRequest::Put { key, data } => drop(self.0.insert(key, data)),
            StoreRequest::Delete(directory) if directory.ends_with('/') => {
                self.0.retain(|key, _| !key.starts_with(&directory))
            }
            StoreRequest::Delete(key) => drop(self.0.remove(&key)),
            read => return self.read(&read),
        }
        Ok(StoreResponse::Done)
    }
}

/// Describes a request without its data.
pub fn describe(request: &StoreRequest) -> String {
    match request {
        StoreRequest::InStore { request, .. } => describe(request),
        StoreRequest::Put { key, .. } => format!("Put({key:?})"),
        request => format!("{request:?}"),
    }
}
