use alloc::vec;

use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use proptest::prelude::*;

use std::io::Write;

use super::*;

const CODECS: [Compression; 4] = [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
const MIB: usize = 1 << 20;

fn compressed(compression: Compression, input: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    compress(compression, None, input, &mut out);
    out
}

/// Text-like bytes that compress somewhat.
fn sample(len: usize) -> Vec<u8> {
    (0..len).map(|i| (i * i / 7 % 61 + i / 1000 % 50) as u8).collect()
}

fn noise(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    fastrand::Rng::with_seed(1).fill(&mut bytes);
    bytes
}

#[test]
fn ids_and_names() {
    for (id, compression, name) in [
        (0, Compression::None, "none"),
        (1, Compression::Gzip, "gzip"),
        (2, Compression::Snappy, "snappy"),
        (3, Compression::Lz4, "lz4"),
        (4, Compression::Zstd, "zstd"),
    ] {
        assert_eq!((compression.id(), compression.name()), (id, name));
        assert_eq!((Compression::from_id(id), Compression::from_name(name)), (Some(compression), Some(compression)));
    }
    assert_eq!(Compression::from_name("uncompressed"), Some(Compression::None));
    assert_eq!(Compression::from_name("brotli"), None);
    assert!((5..=255).all(|id| Compression::from_id(id).is_none()));
}

#[test]
fn known_bytes_decompress() {
    let gzip = b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\xff\x01\x05\x00\xfa\xffhello\x86\xa6\x10\x36\x05\x00\x00\x00";
    let snappy_raw = b"\x05\x10hello";
    let snappy_stream = b"\x82SNAPPY\x00\x00\x00\x00\x01\x00\x00\x00\x01\x00\x00\x00\x07\x05\x10hello";
    let lz4 = b"\x04\x22\x4d\x18\x60\x40\x82\x05\x00\x00\x80hello\x00\x00\x00\x00";
    let zstd = b"\x28\xb5\x2f\xfd\x20\x05\x29\x00\x00hello";
    for (compression, bytes) in [
        (Compression::None, &b"hello"[..]),
        (Compression::Gzip, gzip),
        (Compression::Snappy, snappy_raw),
        (Compression::Snappy, snappy_stream),
        (Compression::Lz4, lz4),
        (Compression::Zstd, zstd),
    ] {
        assert_eq!(decompress(compression, bytes, 5).as_deref(), Ok(&b"hello"[..]), "{compression}");
    }
}

#[test]
fn every_codec_round_trips_every_size() {
    for compression in Compression::ALL {
        for len in [0, 1, 5, 1000, 32 * 1024, 32 * 1024 + 1, 65_536, 300_000] {
            let input = sample(len);
            let output = decompress(compression, &compressed(compression, &input), len);
            assert_eq!(output.as_deref(), Ok(&input[..]), "{compression}, {len} bytes");
        }
    }
}

#[test]
fn levels_are_clamped() {
    let input = sample(10_000);
    for compression in Compression::ALL {
        for level in [i32::MIN, -1, 0, 1, 9, 22, i32::MAX] {
            let mut out = Vec::new();
            compress(compression, Some(level), &input, &mut out);
            assert_eq!(decompress(compression, &out, input.len()).as_deref(), Ok(&input[..]), "{compression} {level}");
        }
    }
}

#[test]
fn output_is_bounded() {
    const LIMIT: usize = 256 << 10;
    let input = sample(LIMIT + 10_000);
    let mut snappy_raw = vec![0; snap::raw::max_compress_len(input.len())];
    let len = snap::raw::Encoder::new().compress(&input, &mut snappy_raw).unwrap();
    snappy_raw.truncate(len);
    let mut cases = vec![(Compression::Snappy, snappy_raw)];
    cases.extend(CODECS.map(|compression| (compression, compressed(compression, &input))));
    for (compression, bytes) in cases {
        let too_large = |bytes_max| Err(CompressionError::TooLarge { bytes_max });
        assert_eq!(decompress(compression, &bytes, LIMIT), too_large(LIMIT), "{compression}");
        assert_eq!(decompress(compression, &bytes, input.len() - 1), too_large(input.len() - 1), "{compression}");
        assert_eq!(decompress(compression, &bytes, 0), too_large(0), "{compression}");
        assert_eq!(decompress(compression, &bytes, input.len()).map(|output| output.len()), Ok(input.len()));

        let mut reader = Reader::new(compression, &bytes, LIMIT);
        let mut window = [1; 4096];
        let mut produced = 0;
        let error = loop {
            match reader.read(&mut window) {
                Ok(count) => produced += count,
                Err(error) => break error,
            }
        };
        assert!(produced <= LIMIT, "{compression}");
        assert_eq!(error, CompressionError::TooLarge { bytes_max: LIMIT }, "{compression}");
        assert!(reader.read(&mut window).is_err(), "{compression}");
    }
}

#[test]
fn rejects_truncated_and_trailing_input() {
    let input = sample(40_000);
    for compression in CODECS {
        let bytes = compressed(compression, &input);
        let corrupt = Err(CompressionError::Corrupt(compression));
        for len in (0..200).chain((200..bytes.len()).step_by(97)).chain(bytes.len() - 40..bytes.len()) {
            let output = decompress(compression, &bytes[..len], input.len());
            // Empty input and snappy streams have no end marker.
            let lacks_end = len == 0 || compression == Compression::Snappy;
            if let Ok(output) = &output
                && lacks_end
            {
                assert!(output.len() < input.len(), "{compression}, {len} bytes");
            } else {
                assert_eq!(output, corrupt, "{compression}, {len} of {} bytes", bytes.len());
            }
        }
        for tail in [&b"x"[..], b"\0\0\0\0", b"some more bytes than any header has"] {
            let longer = [&bytes[..], tail].concat();
            assert_eq!(decompress(compression, &longer, 2 * input.len()), corrupt, "{compression}, tail {tail:?}");
        }
    }
}

#[test]
fn accepts_concatenated_frames_except_lz4() {
    for compression in [Compression::Gzip, Compression::Zstd] {
        let bytes = [compressed(compression, b"one "), compressed(compression, b"two")].concat();
        assert_eq!(decompress(compression, &bytes, 100).as_deref(), Ok(&b"one two"[..]));
    }
    let frame = compressed(Compression::Lz4, b"one");
    let twice = [&frame[..], &frame[..]].concat();
    assert_eq!(decompress(Compression::Lz4, &twice, 100), Err(CompressionError::Corrupt(Compression::Lz4)));
}

#[test]
fn readers_do_not_leak_state() {
    let input = sample(300_000);
    for compression in CODECS {
        let bytes = compressed(compression, &input);
        let round_trips = || decompress(compression, &bytes, input.len()).as_deref() == Ok(&input[..]);
        let mut partial_reader = Reader::new(compression, &bytes, input.len());
        assert_eq!(partial_reader.read(&mut [0; 10]), Ok(10));
        assert!(round_trips(), "{compression}, with a concurrent reader");
        drop(partial_reader);
        assert!(round_trips(), "{compression}, after an abandoned reader");
        assert!(decompress(compression, &bytes[..bytes.len() - 1], input.len()).is_err());
        assert!(round_trips(), "{compression}, after truncated input");
    }
}

#[test]
fn zstd_window_is_enforced_after_context_reuse() {
    let input = noise(600_000).repeat(2);
    let mut frame = zstd::stream::encode_all(&input[..], 3).unwrap();
    assert!(frame.len() < 900_000, "the second half refers to the first");
    let len = |frame: &[u8]| decompress(Compression::Zstd, frame, input.len()).map(|output| output.len());
    assert_eq!(len(&frame), Ok(input.len()));
    // 128 KiB.
    frame[5] = 7 << 3;
    assert_eq!(len(&frame), Err(CompressionError::Corrupt(Compression::Zstd)));
}

#[test]
fn large_incompressible_input_round_trips() {
    // Larger than one growth step of the output buffer.
    let input = noise(DECOMPRESS_GROWTH_BYTES_MAX + MIB);
    for compression in Compression::ALL {
        let output = decompress(compression, &compressed(compression, &input), input.len());
        assert!(output.as_deref() == Ok(&input[..]), "{compression}");
    }
}

#[test]
fn lz4_frame_variants() {
    for (block_size, block_len) in [
        (BlockSize::Max64KB, 64 << 10),
        (BlockSize::Max256KB, 256 << 10),
        (BlockSize::Max1MB, MIB),
        (BlockSize::Max4MB, 4 * MIB),
    ] {
        let input = sample(2 * block_len + 100);
        for checksums in [false, true] {
            let frame = |block_mode| {
                let info = FrameInfo::new()
                    .block_size(block_size)
                    .block_mode(block_mode)
                    .block_checksums(checksums)
                    .content_checksum(checksums)
                    .content_size(checksums.then_some(input.len() as u64));
                let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
                encoder.write_all(&input).unwrap();
                encoder.finish().unwrap()
            };
            let mut independent = frame(BlockMode::Independent);
            assert!(decompress(Compression::Lz4, &independent, input.len()).as_deref() == Ok(&input[..]));
            if checksums {
                *independent.last_mut().unwrap() ^= 1;
                assert!(decompress(Compression::Lz4, &independent, input.len()).is_err());
            }
            let linked = decompress(Compression::Lz4, &frame(BlockMode::Linked), input.len());
            assert_eq!(linked, Err(CompressionError::Corrupt(Compression::Lz4)), "linked blocks are unsupported");
        }
    }
}

#[test]
fn rejects_implausible_snappy_length() {
    // A raw block whose preamble says 4 GiB - 1, and the same inside a stream.
    let raw = b"\xff\xff\xff\xff\x0f\x10hello";
    let corrupt = Err(CompressionError::Corrupt(Compression::Snappy));
    assert_eq!(decompress(Compression::Snappy, raw, usize::MAX), corrupt);
    let mut stream = b"\x82SNAPPY\x00\x00\x00\x00\x01\x00\x00\x00\x01".to_vec();
    assert_eq!(decompress(Compression::Snappy, &stream, usize::MAX), Ok(Vec::new()));
    stream.extend_from_slice(&(raw.len() as u32).to_be_bytes());
    stream.extend_from_slice(raw);
    assert_eq!(decompress(Compression::Snappy, &stream, usize::MAX), corrupt);
    let mut negative = stream[..16].to_vec();
    negative.extend_from_slice(&[0xff; 8]);
    assert_eq!(decompress(Compression::Snappy, &negative, usize::MAX), corrupt);
    stream[15] = 2;
    assert_eq!(decompress(Compression::Snappy, &stream[..16], usize::MAX), corrupt);
}

fn any_codec() -> impl Strategy<Value = Compression> {
    prop::sample::select(&CODECS[..])
}

proptest! {
    #[test]
    fn round_trip(compression in any_codec(), input: Vec<u8>, repeat in 1usize..200, piece in 1usize..3000) {
        let input = input.repeat(repeat);
        let bytes = compressed(compression, &input);
        let mut reader = Reader::new(compression, &bytes, input.len());
        let mut output = Vec::new();
        let mut window = vec![0; piece];
        loop {
            match reader.read(&mut window).unwrap() {
                0 => break,
                count => output.extend_from_slice(&window[..count]),
            }
        }
        prop_assert!(output == input);
    }

    #[test]
    fn noise_never_panics(compression in any_codec(), noise: Vec<u8>, with_header: bool) {
        let mut input = Vec::new();
        if with_header {
            let header_len = match compression {
                Compression::Gzip => 10,
                Compression::Snappy => 16,
                Compression::Lz4 => 7,
                _ => 4,
            };
            input.extend_from_slice(&compressed(compression, b"")[..header_len.min(compressed(compression, b"").len())]);
        }
        input.extend_from_slice(&noise);
        if let Ok(output) = decompress(compression, &input, 100_000) {
            prop_assert!(output.len() <= 100_000);
        }
    }

    #[test]
    fn corrupt_input_never_panics(
        compression in any_codec(),
        len in 1usize..5000,
        corruption in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..5),
    ) {
        let mut bytes = compressed(compression, &sample(len));
        for (at, value) in corruption {
            let at = at.index(bytes.len());
            bytes[at] = value;
        }
        if let Ok(output) = decompress(compression, &bytes, 10_000) {
            prop_assert!(output.len() <= 10_000);
        }
    }
}
