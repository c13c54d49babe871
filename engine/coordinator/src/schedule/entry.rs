//! The copy of a pending record that is kept in memory.

use alloc::boxed::Box;
use alloc::vec::Vec;

use corelog_wire::partitioner::murmur2;
use corelog_wire::record_batch::{BatchBuilder, Record};
use corelog_wire::schedule::ScheduleHeaders;

/// Estimated memory of an entry besides its bytes: the allocation and the nodes of the trees that refer to it.
const ENTRY_OVERHEAD: usize = 112;
/// The same for an [`Identity`].
const IDENTITY_OVERHEAD: usize = 96;
/// Upper bound on the bytes that a record in a batch has besides its fields and their lengths.
const RECORD_OVERHEAD: usize = 16;
/// The size of a field's length.
const LENGTH_BYTES: usize = size_of::<i32>();

/// The key and the `corelog-schedule-id` of a record.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Identity {
    /// Decides most comparisons without a read of `fields`.
    hash: u32,
    fields: Vec<u8>,
}

impl Identity {
    pub(super) fn new(key: Option<&[u8]>, id: &[u8]) -> Self {
        let mut fields = Vec::with_capacity(field_bytes(key) + id.len());
        write_field(key, &mut fields);
        fields.extend_from_slice(id);
        Self { hash: murmur2(&fields), fields }
    }
}

/// A record's contents, in one allocation.
#[derive(Debug)]
pub(super) struct Entry {
    /// The key, the value, and the name and value of each header. Each follows its length, which is -1 for null.
    fields: Box<[u8]>,
    /// The later of the due time and the append time, from which lateness is measured.
    pub(super) ready_ms: i64,
    /// Estimated bytes, including those of the record's identity.
    memory: u32,
    has_id: bool,
}

impl Entry {
    pub(super) fn new(record: &Record<'_>, headers: &ScheduleHeaders<'_>, due_ms: i64) -> Self {
        let mut fields = Vec::with_capacity(Self::size_of(record));
        write_field(record.key, &mut fields);
        write_field(record.value, &mut fields);
        for (name, value) in record.headers {
            write_field(Some(name), &mut fields);
            write_field(value, &mut fields);
        }

        let identity_memory = headers.id.map_or(0, |id| IDENTITY_OVERHEAD + field_bytes(record.key) + id.len());
        let memory = u32::try_from(ENTRY_OVERHEAD + fields.len() + identity_memory).expect("a batch is limited");
        Self { fields: fields.into(), ready_ms: due_ms.max(record.timestamp), memory, has_id: headers.id.is_some() }
    }

    fn size_of(record: &Record<'_>) -> usize {
        let headers = record.headers.map(|(name, value)| field_bytes(Some(name)) + field_bytes(value));
        field_bytes(record.key) + field_bytes(record.value) + headers.sum::<usize>()
    }

    pub(super) fn memory(&self) -> usize {
        self.memory as usize
    }

    /// Returns an upper bound on the bytes that the record adds to a batch.
    pub(super) fn encoded_bytes_max(&self) -> usize {
        self.fields.len() + RECORD_OVERHEAD
    }

    pub(super) fn key(&self) -> Option<&[u8]> {
        read_field(&mut &*self.fields)
    }

    pub(super) fn identity(&self) -> Option<Identity> {
        if !self.has_id {
            return None;
        }
        let headers = ScheduleHeaders::parse(self.headers()).expect("the headers were parsed before");
        Some(Identity::new(self.key(), headers.id?))
    }

    pub(super) fn append_to(&self, builder: &mut BatchBuilder, timestamp: i64) {
        let mut rest = &*self.fields;
        let key = read_field(&mut rest);
        let value = read_field(&mut rest);
        builder.append_fields(builder.next_offset_delta(), timestamp, key, value, self.headers());
    }

    fn headers(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> + Clone {
        // They follow the key and the value.
        let mut rest = &*self.fields;
        read_field(&mut rest);
        read_field(&mut rest);

        core::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let name = read_field(&mut rest)?;
            Some((name, read_field(&mut rest)))
        })
    }
}

fn field_bytes(field: Option<&[u8]>) -> usize {
    LENGTH_BYTES + field.map_or(0, <[u8]>::len)
}

fn write_field(field: Option<&[u8]>, out: &mut Vec<u8>) {
    let length = field.map_or(-1, |bytes| i32::try_from(bytes.len()).expect("a batch is limited"));
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(field.unwrap_or_default());
}

fn read_field<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, after) = rest.split_first_chunk().expect("a field starts with its length");
    *rest = after;
    rest.split_off(..usize::try_from(i32::from_le_bytes(*length)).ok()?)
}
