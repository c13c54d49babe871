//! Wire format limits and defaults.
//!
//! Counts and lengths within a message are bounded by the frame size. Nesting is bounded because no schema is
//! recursive.

/// The size of a frame's length prefix.
pub const FRAME_PREFIX_BYTES: usize = 4;

/// The default of `socket.request.max.bytes`. Excludes the length prefix.
pub const FRAME_BYTES_MAX_DEFAULT: usize = 104_857_600;

/// The maximum string length in bytes. Kafka applies it to compact strings too.
pub const STRING_BYTES_MAX: usize = i16::MAX as usize;

/// The maximum number of array elements and tagged fields in a request, at all levels together. It allows for the
/// assignment of three replicas to each of 100,000 partitions.
pub const REQUEST_ELEMENTS_MAX: usize = 500_000;

/// The maximum number of strings in a request whose invalid UTF-8 is replaced.
pub(crate) const REPLACED_STRINGS_MAX: usize = 1 << 18;

/// The longest unsigned or zigzag 32-bit varint.
pub const VARINT32_BYTES_MAX: usize = 5;

/// The longest zigzag 64-bit varint.
pub const VARINT64_BYTES_MAX: usize = 10;

/// The smallest request header: key, version, correlation id (header version 0).
pub const REQUEST_HEADER_BYTES_MIN: usize = 8;

/// The initial capacity of an encoder.
pub(crate) const ENCODER_CAPACITY: usize = 512;

/// The size of the arena for small responses. One unsent response pins the whole arena.
pub(crate) const FRAME_BUFFER_BYTES: usize = 4_096;

/// The default limit on the size of a batch that is decompressed into memory. It admits whatever fits uncompressed into a
/// request of [`FRAME_BYTES_MAX_DEFAULT`].
pub const DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT: usize = 128 << 20;

/// The default limit on records per produced batch.
pub const BATCH_RECORDS_MAX_DEFAULT: usize = 1 << 20;

/// The limit on the headers of a produced record. They take at least 2 MiB, twice Kafka's default limit on a batch.
pub const RECORD_HEADERS_MAX: usize = 1 << 20;

/// The size of the records in a *light* batch, which takes about 10 ms to decode at worst. It covers the default batch
/// sizes of all common clients.
pub const LIGHT_BATCH_BYTES_MAX: usize = 1280 << 10;

/// The compressed size of a light batch with gzip or zstd, in which a few bytes can make the decoder rebuild its tables.
pub const LIGHT_BATCH_ENTROPY_CODED_BYTES_MAX: usize = 128 << 10;

/// The records in a light batch.
pub const LIGHT_BATCH_RECORDS_MAX: usize = 16_384;

/// The maximum number of record errors reported for a batch.
pub const RECORD_ERRORS_MAX: usize = 100;

/// The size of the stack buffer used to scan compressed records.
pub(crate) const RECORD_WINDOW_BYTES: usize = 4 * 1024;

/// The maximum growth step of a decompression output buffer.
pub(crate) const DECOMPRESS_GROWTH_BYTES_MAX: usize = 4 << 20;

/// The maximum size of the cached per-thread zstd context. Fits the window of the default compression level.
pub const ZSTD_CACHED_CONTEXT_BYTES_MAX: usize = 3 << 20;

const _: () = assert!(RECORD_WINDOW_BYTES >= VARINT64_BYTES_MAX);
const _: () = assert!(FRAME_BYTES_MAX_DEFAULT <= i32::MAX as usize);
const _: () = assert!(VARINT32_BYTES_MAX * 7 >= 32 && VARINT64_BYTES_MAX * 7 >= 64);
