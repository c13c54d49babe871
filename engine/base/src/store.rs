//! The requests of a shard to the object store of tiered storage.
//!
//! Keys are relative to `corelog.remote.storage.url`. A key that ends with `/` names a *directory*: all objects with
//! that prefix. Each request gets one result. A request that failed may still have taken effect, or take effect later.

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
        /// Whether the store is known to have segments. If it is empty then, it is another one, such as the mount point of
        /// a share that is not mounted, and the request may fail.
        has_segments: bool,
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

/// The response, or a description of the failure for the log.
pub type StoreResult = Result<StoreResponse, String>;
