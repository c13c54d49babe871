//! The records that only the logs of release 0.4.0 have.

use alloc::string::String;

use crate::broker::{BrokerEndpoint, BrokerImage, PreviousShutdown};
use crate::codec::{DecodeError, Field, read_all};
use crate::record::MetadataRecord;

/// Reads a record, which may be version 1 or 2 of `RegisterBroker`. Single brokers wrote those before 0.4.0, which keeps them in
/// its log until the next snapshot.
pub(crate) fn read(bytes: &[u8]) -> Result<MetadataRecord, DecodeError> {
    let [6, version @ (1 | 2), fields @ ..] = bytes else { return read_all(bytes) };

    let mut fields: &[u8] = fields;
    let input = &mut fields;
    let (id, incarnation) = Field::read(input)?;
    let endpoints = match version {
        1 => [BrokerEndpoint::plaintext(String::read(input)?, u16::read(input)?)].into(),
        _ => Field::read(input)?,
    };
    let broker = BrokerImage { id, incarnation, endpoints, directory_id: read_all(input)?, ..BrokerImage::default() };
    Ok(broker.registration(PreviousShutdown::Clean))
}
