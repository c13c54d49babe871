//! Binary encoding of metadata records, the payload of a log entry.
//!
//! ```text
//! batch   = u8 format (1), u32 record count, records
//! record  = u32 length of what follows, u8 kind, u8 version, fields
//! ```
//!
//! The declaration of [`MetadataRecord`] has the kinds, versions and fields, and the `codec` module the encoding of each type.
//!
//! An unknown format, kind or version is an error, because skipping a record would produce a different image. Trailing
//! bytes are an error too.

use alloc::vec::Vec;

use crate::codec::Field;
pub use crate::codec::{DecodeError, EncodeError};
use crate::limits;
use crate::record::MetadataRecord;
use crate::v0_4::facts::upgrade;
use crate::v0_4::records::read;

const FORMAT: u8 = 1;

/// Encodes a batch, failing if it exceeds the limits for one entry.
pub fn encode(records: &[MetadataRecord]) -> Result<Vec<u8>, EncodeError> {
    if records.len() > limits::RECORDS_PER_ENTRY_MAX {
        return Err(EncodeError::TooManyRecords);
    }

    let mut out = Vec::with_capacity(64 * records.len().max(1));
    out.push(FORMAT);
    (records.len() as u32).write(&mut out)?;
    for record in records {
        // The length is filled in once it is known.
        let start = out.len();
        out.extend_from_slice(&[0; 4]);
        record.write(&mut out)?;
        if out.len() > limits::ENTRY_BYTES_MAX {
            return Err(EncodeError::TooLarge);
        }
        let length = u32::try_from(out.len() - start - 4).expect("an entry is far below 4 GiB");
        out[start..start + 4].copy_from_slice(&length.to_le_bytes());
    }
    Ok(out)
}

/// Divides records, in order, into batches that each fit into one entry. A record that does not fit is alone.
#[must_use]
pub fn split(records: &[MetadataRecord]) -> Vec<&[MetadataRecord]> {
    match records.len() {
        0 => Vec::new(),
        len if len == 1 || encode(records).is_ok() => [records].into(),
        len => [split(&records[..len / 2]), split(&records[len / 2..])].concat(),
    }
}

/// Decodes a batch. Never panics, and allocates at most a small multiple of the input size.
pub fn decode(mut bytes: &[u8]) -> Result<Vec<MetadataRecord>, DecodeError> {
    if bytes.len() > limits::ENTRY_BYTES_MAX {
        return Err(DecodeError::TooLarge);
    }

    let format = u8::read(&mut bytes)?;
    if format != FORMAT {
        return Err(DecodeError::UnknownFormat(format));
    }

    let mut records = Vec::new();
    for _ in 0..u32::read(&mut bytes)? {
        if records.len() == limits::RECORDS_PER_ENTRY_MAX {
            return Err(DecodeError::TooLarge);
        }
        let length = u32::read(&mut bytes)? as usize;
        records.push(read(bytes.split_off(..length).ok_or(DecodeError::Truncated)?)?);
    }
    if bytes.is_empty() { Ok(upgrade(records)) } else { Err(DecodeError::TrailingBytes) }
}
