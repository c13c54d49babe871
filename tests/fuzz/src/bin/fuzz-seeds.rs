//! Writes the seed inputs of every fuzz target into one subdirectory per target.
//!
//! Message seeds are generated from the schemas, so new versions are covered automatically. `--pack DIR FILE` packs a
//! directory of inputs into a corpus file instead.

use std::path::Path;

use corelog_fuzz::corpus::{pack, unpack};
use corelog_fuzz::targets;
use corelog_wire::compression::{Compression, compress};
use corelog_wire::record_batch::{BatchBuilder, NewRecord};
use corelog_wire_testing::{every_version, generate};

const SEEDS_PER_VERSION: u8 = 3;

fn main() -> std::io::Result<()> {
    let arguments: Vec<_> = std::env::args_os().skip(1).collect();
    match &arguments[..] {
        [dir] => {
            let dir = Path::new(dir);
            targets::names().try_for_each(|target| std::fs::create_dir_all(dir.join(target)))?;
            write_messages(dir)?;
            write_batches(dir)?;
            for (target, name, seed) in targets::seeds() {
                write(dir, target, &name, &seed)?;
            }
            write_corpus(dir)
        }
        [option, dir, file] if option == "--pack" => {
            let inputs = std::fs::read_dir(dir)?.map(|entry| std::fs::read(entry?.path()));
            let mut inputs = inputs.collect::<Result<Vec<_>, _>>()?;
            inputs.sort_by_key(|input| (input.len(), input.clone()));
            std::fs::write(file, pack(&inputs))
        }
        _ => Err(std::io::Error::other("usage: fuzz-seeds DIR, or fuzz-seeds --pack DIR FILE")),
    }
}

/// Unpacks the stored corpus.
fn write_corpus(dir: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus"))? {
        let entry = entry?;
        let target = entry.file_name();
        for (number, input) in unpack(&std::fs::read(entry.path())?).enumerate() {
            write(dir, &target.to_string_lossy(), &format!("kept-{number}"), input)?;
        }
    }
    Ok(())
}

/// Writes messages of every version, bare and framed.
fn write_messages(dir: &Path) -> std::io::Result<()> {
    for (entry, version) in every_version() {
        for number in 0..SEEDS_PER_VERSION {
            let choices: Vec<u8> =
                (0..200_u32).map(|index| (index * 73 + index / 7 * u32::from(number)) as u8 | number).collect();
            let bytes = generate(&entry, version, &choices, number == 1);
            let target = snake_case(&entry.name());
            write(dir, &target, &format!("v{version}-{number}"), &[&[version as u8], &bytes[..]].concat())?;
            if !entry.is_api_message() {
                // Keys are prefixed with their record type, everything else with its version.
                let prefix = if target.ends_with("_key") { entry.api.key } else { version };
                let bytes = [&prefix.to_be_bytes()[..], &bytes].concat();
                write(dir, "version_prefixed", &format!("{target}-v{version}-{number}"), &bytes)?;
                if target.starts_with("consumer_protocol_") {
                    write(dir, "group_member", &format!("{target}-v{version}-{number}"), &bytes)?;
                }
            }
            if entry.is_request {
                let header = [entry.api.key.to_be_bytes(), version.to_be_bytes()].concat();
                let flexible: &[u8] = if entry.api.is_flexible(version) { &[0] } else { &[] };
                let frame = [&header[..], &[0, 0, 0, 1, 0, 1, b'c'], flexible, &bytes].concat();
                let frame = [&(frame.len() as u32).to_be_bytes()[..], &frame].concat();
                write(dir, "request_frame", &format!("{target}-v{version}-{number}"), &frame)?;
            }
        }
    }
    Ok(())
}

/// Writes a record batch and a compressed block for every codec.
fn write_batches(dir: &Path) -> std::io::Result<()> {
    let text = b"what is compressed should repeat, repeat, repeat itself".repeat(4);
    for compression in Compression::ALL {
        write(dir, "record_batches", compression.name(), &batch(compression))?;
        if compression == Compression::None {
            continue;
        }
        let mut compressed = Vec::new();
        compress(compression, None, &text, &mut compressed);
        write(dir, &format!("codec_{compression}"), "text", &compressed)?;
    }
    let two = [batch(Compression::None), batch(Compression::Zstd)].concat();
    write(dir, "record_batches", "two", &two)
}

fn batch(compression: Compression) -> Vec<u8> {
    let mut builder = BatchBuilder::new().compression(compression, None).producer(7, 1, 5).base_offset(100);
    for number in 0..3_u8 {
        builder.append(&NewRecord {
            timestamp: 1_700_000_000_000 + i64::from(number),
            key: (number > 0).then_some(&[b'k', number]),
            value: Some(b"value value value"),
            headers: &[(b"header", Some(b"x")), (b"null", None)],
        });
    }
    builder.build()
}

fn snake_case(name: &str) -> String {
    let mut snake = String::new();
    for character in name.chars() {
        if character.is_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.push(character.to_ascii_lowercase());
    }
    snake
}

fn write(dir: &Path, target: &str, name: &str, bytes: &[u8]) -> std::io::Result<()> {
    let dir = dir.join(target);
    std::fs::create_dir_all(&dir)?;
    std::fs::write(dir.join(name), bytes)
}
