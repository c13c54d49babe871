//! The Kafka wire protocol: messages, record batches and compression.
//!
//! Invariants:
//! - Message decoding borrows from the frame. It never panics or allocates, and its work is bounded by the input size.
//! - Every decoded message can be re-encoded in the same version to equivalent bytes.
//! - Large record data is spliced into responses by reference count instead of being copied.
//!
//! The README explains how to add an API. For record batches, see [`record_batch`].
//!
//! # Examples
//!
//! A client encodes a request, and a broker decodes it:
//!
//! ```
//! use corelog_wire::api::api_versions::ApiVersionsRequest;
//! use corelog_wire::api_key::ApiKey;
//! use corelog_wire::decoder::Decoder;
//! use corelog_wire::frame::{encode_request, frame_length};
//! use corelog_wire::header::RequestHeader;
//! use corelog_wire::message::Message;
//!
//! let header = RequestHeader {
//!     request_api_key: ApiKey::ApiVersions.key(),
//!     request_api_version: 3,
//!     correlation_id: 7,
//!     client_id: Some("example"),
//! };
//! let request =
//!     ApiVersionsRequest { client_software_name: "demo", client_software_version: "1.0", ..Default::default() };
//! let bytes = encode_request(&header, &request)?.concat();
//!
//! // The length is validated before the frame is buffered.
//! let (prefix, frame) = bytes.split_first_chunk().expect("a frame starts with its length");
//! assert_eq!(frame_length(*prefix, 1 << 20)?, frame.len());
//!
//! let mut decoder = Decoder::new(frame);
//! let header = RequestHeader::decode(&mut decoder)?;
//! assert_eq!(header.api(), Some(ApiKey::ApiVersions));
//! let request = ApiVersionsRequest::decode(&mut decoder, header.request_api_version)?;
//! assert_eq!(request.client_software_name, "demo");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! A response names neither its API nor its version, so the client supplies those of its request:
//!
//! ```
//! use corelog_wire::api::api_versions::ApiVersionsResponse;
//! use corelog_wire::api_key::ApiKey;
//! use corelog_wire::decoder::Decoder;
//! use corelog_wire::error_code::ErrorCode;
//! use corelog_wire::header::ResponseHeader;
//! use corelog_wire::message::Message;
//!
//! let frame = [
//!     0, 0, 0, 7, // correlation id
//!     0, 0, // error code
//!     0, 0, 0, 1, // number of APIs
//!     0, 0, 0, 3, 0, 13, // Produce, versions 3 to 13
//! ];
//! let version = 0;
//! let mut decoder = Decoder::new(&frame);
//! let header = ResponseHeader::decode(&mut decoder, ApiKey::ApiVersions, version)?;
//! let response = ApiVersionsResponse::decode(&mut decoder, version)?;
//! assert_eq!(header.correlation_id, 7);
//! assert_eq!(response.error_code, ErrorCode::NONE);
//!
//! // Decoding has validated the whole message, so iterating over its arrays cannot fail.
//! for api in response.api_keys {
//!     assert_eq!(ApiKey::from_key(api.api_key), Some(ApiKey::Produce));
//!     assert_eq!(api.max_version, 13);
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![no_std]
#![deny(unsafe_code)]

extern crate alloc;

#[macro_use]
mod macros;

pub mod acl;
pub mod api;
pub mod api_key;
pub mod array;
pub mod buffer;
pub mod compression;
pub mod connections;
pub mod consumer_offsets;
pub mod consumer_protocol;
pub mod decoder;
pub mod encoder;
pub mod error_code;
pub mod field;
pub mod frame;
pub mod header;
pub mod ids;
pub mod limits;
pub mod lossy;
pub mod message;
pub mod mirror;
pub mod partitioner;
pub mod primitives;
pub mod printable;
pub mod record_batch;
pub mod sasl;
pub mod schedule;
pub mod share_group_state;
pub mod transaction_state;
pub mod version;
mod versioned;
