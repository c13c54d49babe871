//! Benchmark phases and their parameters, identical for all brokers.

/// Number of producers and of consumers. Each has its own partition, stream or queue, except in [`Phase::Queue`].
pub const QUEUES: usize = 4;
/// Bytes of each record.
pub const RECORD_BYTES: usize = 200;
/// Records per full batch: about 64 KiB in Kafka's format, the default of `corelog bench`.
pub const BATCH_RECORDS: usize = 300;
/// Maximum in-flight batches per producer.
pub const IN_FLIGHT: usize = 5;

/// Benchmark phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Produce at maximum throughput.
    Produce,
    /// Consume the records of the produce phase.
    Consume,
    /// Produce and consume at a fixed rate to measure latency.
    EndToEnd,
    /// Drain one queue with competing consumers that acknowledge every record.
    Queue,
}

impl Phase {
    /// All phases in execution order.
    pub const ALL: [Self; 4] = [Self::Produce, Self::Consume, Self::EndToEnd, Self::Queue];
    /// The phases in which a queue has a single consumer.
    pub const STREAMING: [Self; 3] = [Self::Produce, Self::Consume, Self::EndToEnd];

    /// Name used in output and file names.
    pub fn name(self) -> &'static str {
        match self {
            Self::Produce => "produce",
            Self::Consume => "consume",
            Self::EndToEnd => "end-to-end",
            Self::Queue => "queue",
        }
    }

    /// Name of the topic, or prefix of the queues' names.
    pub fn topic(self) -> &'static str {
        match self {
            Self::Produce | Self::Consume => "bulk",
            Self::EndToEnd => "through",
            Self::Queue => "work",
        }
    }

    /// Number of partitions, streams or queues.
    pub fn queues(self) -> usize {
        if self == Self::Queue { 1 } else { QUEUES }
    }

    /// Whether the phase only reads records that were written before it.
    pub fn reads_backlog(self) -> bool {
        matches!(self, Self::Consume | Self::Queue)
    }
}
