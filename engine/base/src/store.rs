//! The requests of a shard to the object store of tiered storage.
//!
//! Keys are relative to `corelog.remote.storage.url`. A key that ends with `/` names a *directory*: all objects with
//! that prefix. Each request gets one result. A request that failed may still have taken effect, or take effect later.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;

/// Identifies a request among those of its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoreRequestId(pub u64);

/// An operation on the object store.
#[derive(Clone, Debug)]
pub enum StoreRequest {
    /// Creates or replaces an object, atomically and durably.
    Put {
        /// The object.
        key: String,
        /// Its contents.
        data: Bytes,
    },
    /// Reads an object.
    Get {
        /// The object.
        key: String,
        /// The request fails if the object is larger.
        bytes_max: usize,
    },
    /// Reads a part of an object.
    GetRange {
        /// The object.
        key: String,
        /// The positions to read: at least one, and all below `object_bytes`.
        range: Range<usize>,
        /// The request fails if the object has another size.
        object_bytes: usize,
    },
    /// Lists the objects and directories directly in a directory, in any order.
    List(String),
    /// Deletes an object or a directory, if it exists. A directory is not deleted atomically.
    Delete(String),
    /// Runs a request, but fails if the URL leads to another store, such as the mount point of an unmounted share.
    InStore {
        /// An object that only the intended store has.
        identity: String,
        /// The request.
        request: Box<StoreRequest>,
    },
}

impl StoreRequest {
    /// Returns the object or directory that it concerns.
    #[must_use]
    pub fn key(&self) -> &str {
        match self {
            Self::Put { key, .. }
            | Self::Get { key, .. }
            | Self::GetRange { key, .. }
            | Self::List(key)
            | Self::Delete(key) => key,
            Self::InStore { request, .. } => request.key(),
        }
    }

    /// Returns whether it reads an object.
    #[must_use]
    pub fn is_read(&self) -> bool {
        matches!(self, Self::Get { .. } | Self::GetRange { .. })
    }
}

/// The result of a successful [`StoreRequest`].
#[derive(Clone, Debug)]
pub enum StoreResponse {
    /// The object was written or deleted.
    Done,
    /// The contents of the object.
    Data(Bytes),
    /// The names in the directory, without its prefix.
    Names(Vec<String>),
}

impl StoreResponse {
    /// Returns the result of a listing.
    ///
    /// # Panics
    /// If it is the response to another request.
    #[must_use]
    pub fn into_names(self) -> Vec<String> {
        let Self::Names(names) = self else { panic!("a listing returns names") };
        names
    }

    /// Returns the result of a read.
    ///
    /// # Panics
    /// If it is the response to another request.
    #[must_use]
    pub fn into_data(self) -> Bytes {
        let Self::Data(data) = self else { panic!("a read returns data") };
        data
    }
}

/// The response, or a description of the failure for the log.
pub type StoreResult = Result<StoreResponse, String>;
