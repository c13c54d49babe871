//! Metadata snapshots: a u32 format version, the u64 offset and term, and the list of records that rebuild the image.
//!
//! The enclosing file is checksummed. Loading still validates every record, so no input can cause a panic or produce an
//! invalid image.

pub(crate) mod record;

use alloc::vec::Vec;

use crate::codec::{Field, read_all};
use crate::error::ApplyError;
use crate::feature::Feature;
use crate::image::MetadataImage;
use crate::v0_4;

const FORMAT: u32 = 7;

/// An error loading a metadata snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum SnapshotError {
    #[error("unsupported metadata snapshot format {0} (this release writes {FORMAT})")]
    UnknownFormat(u32),
    #[error("corrupt metadata snapshot")]
    Corrupt,
    #[error("inconsistent metadata snapshot: {0}")]
    Inconsistent(ApplyError),
}

/// Serializes the image deterministically, in a format that all of its nodes can load.
#[must_use]
pub fn to_bytes(image: &MetadataImage) -> Vec<u8> {
    if !image.supports(Feature::TypedMetadata) {
        return v0_4::snapshot::write(image);
    }

    let mut bytes = FORMAT.to_le_bytes().to_vec();
    let position = (image.offset(), image.term());
    (position, record::records_of(image)).write(&mut bytes).expect("each string has been encoded before");
    bytes
}

/// Deserializes and validates an image.
pub fn from_bytes(mut bytes: &[u8]) -> Result<MetadataImage, SnapshotError> {
    let contents = match u32::read(&mut bytes).map_err(|_| SnapshotError::Corrupt)? {
        FORMAT => read_all(bytes).ok(),
        format if v0_4::snapshot::FORMATS.contains(&format) => v0_4::snapshot::read(format, bytes),
        format => return Err(SnapshotError::UnknownFormat(format)),
    };
    let ((offset, term), records) = contents.ok_or(SnapshotError::Corrupt)?;
    record::load(offset, term, records).map_err(SnapshotError::Inconsistent)
}
