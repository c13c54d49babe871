//! Builds the records that a share group writes to its dead-letter topic (KIP-1191).

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::io::spawn;
use corelog_base::job::JobHandle;
use corelog_base::types::Offset;
use corelog_partition::PartitionId;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, RecordBatch, Records};

use super::chunk::Chunk;
use super::window::DeadLetters;
use crate::context::Context;
use crate::schedule::target::downstream;

/// Target size of a batch of dead letters.
const BATCH_BYTES: usize = 256 << 10;
/// Limit for decompressing a source batch. The contents of larger ones are not copied.
const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;
/// Upper bound on the size of a dead letter without its key, value, topic name and group id.
const RECORD_OVERHEAD: usize = 320;

/// The partition that receives the dead letters of a share partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Destination {
    pub(super) topic_id: TopicId,
    pub(super) partition: i32,
    batch_bytes_max: usize,
}

/// Whether the dead-letter topic `name` is missing and may be created (KIP-1191).
pub(super) fn needs_creation(cx: &Context<'_>, name: &str) -> bool {
    let share = &cx.config.share;
    share.creates_dead_letter_topics
        && name.starts_with(share.dead_letter_prefix.as_str())
        && corelog_metadata::topic_name::validate(name).is_ok()
        && cx.metadata.image().topic_by_name(name).is_none()
}

/// Checks that `name` may be used as a dead-letter topic. The error is the reason why not.
pub(super) fn destination(cx: &Context<'_>, name: &str, source_partition: i32) -> Result<Destination, String> {
    let prefix = &cx.config.share.dead_letter_prefix;
    let topic = cx.metadata.image().topic_by_name(name).ok_or("it does not exist")?;
    let (config, _) = cx.config.topic_defaults.with_stored(topic.configs());

    if !name.starts_with(prefix.as_str()) {
        return Err(format!("its name does not start with {prefix}"));
    }
    if !config.accepts_dead_letters {
        return Err("errors.deadletterqueue.group.enable is not set on it".into());
    }

    // A consumer causes dead letters without Write on any topic, so a schedule must not carry them to an ordinary one.
    if cx.authorizer.is_some() {
        let image = cx.metadata.image();
        for target in downstream(image, name).ok_or("it starts too long a chain of schedules")? {
            let config = image.topic_by_name(target).map(|it| cx.config.topic_defaults.with_stored(it.configs()).0);
            if !config.is_some_and(|it| it.accepts_dead_letters) {
                return Err(format!("errors.deadletterqueue.group.enable is not set on its target {target}"));
            }
        }
    }

    Ok(Destination {
        topic_id: topic.id(),
        partition: source_partition % topic.partitions().len() as i32,
        batch_bytes_max: config.message_bytes_max().min(usize::try_from(config.segment_bytes).unwrap_or(usize::MAX)),
    })
}

/// A batch of dead letters, and the end of the source offsets that it covers.
pub(super) type Built = (Vec<u8>, Offset);

/// The inputs of [`Draft::build`] other than the records.
struct Draft {
    topic: String,
    partition: i32,
    group: String,
    now_ms: i64,
    letters: DeadLetters,
    destination: Destination,
}

/// Returns a batch with a prefix of `letters` or, unless their source batch is light, the job that builds it. Keys and values
/// are copied from `source`, unless they exceed the destination's size limit.
pub(super) fn build(
    cx: &mut Context<'_>,
    (log, group): (PartitionId, &str),
    mut letters: DeadLetters,
    source: Option<&Chunk>,
    destination: Destination,
) -> Result<Built, JobHandle<Built>> {
    // The dead letters of one call come from one source batch, or from one gap between batches.
    let mut bytes = Bytes::new();
    if let Some(chunk) = source {
        let source_end = match chunk.batches_from(letters.first).first() {
            Some(batch) if batch.first <= letters.first => {
                bytes = chunk.contiguous(batch);
                batch.end
            }
            Some(batch) => batch.first,
            None => chunk.offsets.end,
        };
        letters.end = letters.end.min(source_end);
    }

    let log = cx.partitions.replica(log);
    let draft = Draft {
        topic: log.topic().into(),
        partition: log.index(),
        group: group.into(),
        now_ms: cx.now.wall_ms,
        letters,
        destination,
    };

    // Records that cannot be decoded become dead letters without a key and value.
    let Ok((batch, _)) = RecordBatch::split_from(&bytes) else { return Ok(draft.build(None)) };
    if let Some(payload) = batch.light_payload() {
        return Ok(draft.build(Some(batch.records(&payload.unwrap_or_default()))));
    }
    Err(spawn(cx.actions, move || {
        let (batch, _) = RecordBatch::split_from(&bytes).expect("parsed above");
        let payload = batch.decompressed_payload(DECOMPRESSED_BYTES_MAX).unwrap_or_default();
        draft.build(Some(batch.records(&payload)))
    }))
}

impl Draft {
    fn build(self, records: Option<Records<'_>>) -> Built {
        let Self { topic, partition, group, now_ms, letters, destination } = self;
        let records = records.into_iter().flatten().map_while(Result::ok);
        let mut records = records.skip_while(|record| record.offset < letters.first.0).peekable();

        let partition = partition.to_string();
        let deliveries = letters.deliveries.to_string();
        let message = if letters.is_rejected {
            "Offset rejected by client."
        } else {
            "Offset delivery count exceeded the threshold."
        };

        let mut builder = BatchBuilder::new();
        for offset in letters.first.0..letters.end.0 {
            let record = records.next_if(|record| record.offset == offset);
            let (key, value) = record.map_or((None, None), |record| (record.key, record.value));
            let contents = key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len);
            let size = builder.uncompressed_size() + RECORD_OVERHEAD + topic.len() + group.len() + contents;

            if builder.record_count() > 0 && size > destination.batch_bytes_max.min(BATCH_BYTES) {
                return (builder.build(), Offset(offset));
            }
            let (key, value) = if size <= destination.batch_bytes_max { (key, value) } else { (None, None) };

            let offset = offset.to_string();
            let headers = [
                ("__dlq.errors.topic", topic.as_str()),
                ("__dlq.errors.partition", &partition),
                ("__dlq.errors.offset", &offset),
                ("__dlq.errors.group", &group),
                ("__dlq.errors.delivery.count", &deliveries),
                ("__dlq.errors.message", message),
            ];
            let headers = headers.map(|(name, text)| (name.as_bytes(), Some(text.as_bytes())));
            builder.append(&NewRecord { timestamp: now_ms, key, value, headers: &headers });
        }
        (builder.build(), letters.end)
    }
}
