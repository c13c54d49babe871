//! Reads the keys of a batch, on the worker thread unless the batch is light.

use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::io::{Action, spawn};
use corelog_base::job::JobHandle;
use corelog_base::types::Offset;
use corelog_wire::limits::{LIGHT_BATCH_BYTES_MAX, LIGHT_BATCH_RECORDS_MAX};
use corelog_wire::record_batch::{RecordBatch, crc_of};

use super::OrderKey;

/// The keys of consecutive records of one batch.
pub(super) struct Keys {
    pub(super) records: Vec<(Offset, OrderKey)>,
    pub(super) rest: Rest,
    /// The size of the batch's records.
    pub(super) bytes: usize,
}

/// The part of a batch that follows its [`Keys`].
#[derive(Clone, Copy)]
pub(super) enum Rest {
    Empty,
    /// The records from this offset on, which need another call.
    From(Offset),
    /// The batch is malformed or too large.
    Undecodable,
}

#[derive(Debug, Default)]
pub(super) struct KeyDecoder {
    /// With the first offset that was asked for.
    pub(super) job: Option<(Offset, JobHandle<Keys>)>,
}

impl KeyDecoder {
    /// Returns keys from offset `from` on, which is within the batch in `bytes`. After `None`, repeat the call once the job
    /// is finished.
    pub(super) fn decode(
        &mut self,
        bytes: &Bytes,
        from: Offset,
        bytes_max: usize,
        actions: &mut Vec<Action>,
    ) -> Option<Keys> {
        if let Some((_, job)) = self.job.take_if(|(first, job)| *first == from && job.is_finished()) {
            return Some(job.into_result());
        }

        let (batch, _) = RecordBatch::split_from(bytes).expect("the chunk has read the header");
        if let Some(payload) = batch.light_payload() {
            return Some(read_keys(&batch, payload.as_deref().ok(), from));
        }

        let bytes = bytes.clone();
        let job = spawn(actions, move || {
            let (batch, _) = RecordBatch::split_from(&bytes).expect("the chunk has read the header");
            read_keys(&batch, batch.decompressed_payload(bytes_max).as_deref().ok(), from)
        });
        self.job = Some((from, job));
        None
    }
}

/// Reads at most as many keys as a light batch can have. `payload` is `None` if decompression has failed.
fn read_keys(batch: &RecordBatch<'_>, payload: Option<&[u8]>, from: Offset) -> Keys {
    let Some(payload) = payload else {
        return Keys { records: Vec::new(), rest: Rest::Undecodable, bytes: LIGHT_BATCH_BYTES_MAX };
    };

    let mut keys = Keys { records: Vec::new(), rest: Rest::Empty, bytes: payload.len() };
    for record in batch.records(payload) {
        // The records of imported batches were not validated.
        let Ok(record) = record else { return Keys { rest: Rest::Undecodable, ..keys } };
        let offset = Offset(record.offset);
        if keys.records.len() == LIGHT_BATCH_RECORDS_MAX {
            return Keys { rest: Rest::From(offset), ..keys };
        }
        if offset >= from {
            let key = record.key.map_or(OrderKey::Unordered(offset), |key| OrderKey::Checksum(crc_of(key)));
            keys.records.push((offset, key));
        }
    }
    keys
}
