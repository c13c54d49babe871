//! Table of fuzz targets and their seeds.

use corelog_schema::Format;
use corelog_wire::compression::Compression;

use crate::{client, config, disk_formats, messages, requests, sasl, schemas, tls, work};
use corelog_wire_testing::entries;

/// A fuzz target.
pub type Target = Box<dyn Fn(&[u8])>;

type TargetFn = fn(&[u8]);

const TARGETS: [(&str, TargetFn); 34] = [
    ("checkpoint", disk_formats::checkpoint),
    ("client", client::play),
    ("codec_gzip", |input| messages::codec(Compression::Gzip, input)),
    ("codec_lz4", |input| messages::codec(Compression::Lz4, input)),
    ("codec_snappy", |input| messages::codec(Compression::Snappy, input)),
    ("codec_zstd", |input| messages::codec(Compression::Zstd, input)),
    ("data_directory", disk_formats::data_directory),
    ("group_member", messages::group_member),
    ("jaas", sasl::jaas),
    ("journal", disk_formats::journal),
    ("journal_file", disk_formats::journal_file),
    ("kafka_directory", disk_formats::kafka_directory),
    ("key_store", tls::key_store),
    ("metadata_log", disk_formats::metadata_log),
    ("metadata_records", disk_formats::metadata_records),
    ("metadata_snapshot", disk_formats::metadata_snapshot),
    ("pattern", work::pattern),
    ("principal_rules", tls::principal_rules),
    ("produce", work::produce),
    ("producer_snapshot", disk_formats::producers),
    ("record_batches", messages::record_batches),
    ("request_frame", messages::request_frame),
    ("requests", requests::play),
    ("sasl_bearer_token", sasl::bearer_token),
    ("sasl_connection", sasl::connection),
    ("schema_avro", |input| schemas::schema(Format::Avro, input)),
    ("schema_json", |input| schemas::schema(Format::Json, input)),
    ("schema_protobuf", |input| schemas::schema(Format::Protobuf, input)),
    ("schema_registry", schemas::registry),
    ("segment_index", disk_formats::segment_index),
    ("server_properties", config::server_properties),
    ("tls_certificate", tls::certificate),
    ("tls_session", tls::session),
    ("version_prefixed", messages::version_prefixed),
];

/// Looks up a target by name. Panics if it does not exist.
pub fn find(target: &str) -> Target {
    if let Some((_, run)) = TARGETS.iter().find(|(name, _)| *name == target) {
        return Box::new(*run);
    }
    // Every message type is a target too, named in snake case.
    let entry = entries().into_iter().find(|entry| entry.name.to_lowercase() == target.replace('_', ""));
    let convert = entry.unwrap_or_else(|| panic!("unknown fuzz target {target}")).convert;
    Box::new(move |input| messages::message(input, convert))
}

/// Returns the names of the targets that are not message types.
pub fn names() -> impl Iterator<Item = &'static str> {
    TARGETS.iter().map(|(name, _)| *name)
}

/// Returns the seeds that are not generated from message schemas, as (target, name, input).
pub fn seeds() -> Vec<(&'static str, String, Vec<u8>)> {
    let mut seeds = disk_formats::seeds();
    seeds.extend(sasl::seeds());
    seeds.extend(schemas::seeds());
    for mode in 0..6_u8 {
        for api in 0..60_u8 {
            let script = vec![mode, 0, 0, 0, 0, 3, api, 1, 2, 3, 4, 5, 3, 0, 5, 2, 7, 7];
            seeds.push(("client", format!("{mode}-{api}"), script));
            let request = [api, api, mode << 1, 6, 5, 4, 3, 2, 1, 0];
            seeds.push(("requests", format!("{mode}-{api}"), [&[mode], &request[..], &request[..]].concat()));
        }
    }
    seeds.extend(tls::seeds());
    seeds.extend(work::seeds());
    let settings =
        "# all\nnode.id=1\nlisteners : PLAINTEXT://:9092\nlog.dirs /tmp/a\\\n  b\nlog.retention.ms=-1\nx=\\u0041\n";
    seeds.push(("server_properties", "all".to_owned(), settings.into()));
    seeds
}
