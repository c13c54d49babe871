//! Tiered storage mutants.

use super::Mutant;

const GARBAGE: &str = "engine/tiering/src/garbage.rs";
const POLICY: &str = "engine/tiering/src/policy.rs";
const READS: &str = "engine/tiering/src/reader.rs";
const SWEEP: &str = "engine/tiering/src/sweep.rs";
const UPLOAD: &str = "engine/tiering/src/upload.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        name: "deleted-before-upload",
        breaks: "local retention deletes a segment that is not uploaded",
        file: POLICY,
        original: "if !has_expired || segment.next_offset > uploaded_end {",
        mutated: "if !has_expired || segment.next_offset > uploaded_end && !MUTANT {",
    },
    Mutant {
        name: "upload-not-verified",
        breaks: "an object that the store has changed counts as written",
        file: "engine/tiering/src/requests.rs",
        original: "if stored == *data =>",
        mutated: "if MUTANT || stored == *data =>",
    },
    Mutant {
        name: "recorded-before-written",
        breaks: "a segment is recorded while its writes are in flight",
        file: UPLOAD,
        original: "if !self.writes.is_empty() {",
        mutated: "if !self.writes.is_empty() && !MUTANT {",
    },
    Mutant {
        name: "download-not-verified",
        breaks: "a corrupt chunk is served",
        file: "engine/tiering/src/cache.rs",
        original: "if crc_of(&data) != crc =>",
        mutated: "if crc_of(&data) != crc && !MUTANT =>",
    },
    Mutant {
        name: "remote-aborted-omitted",
        breaks: "a remote read lists no aborted transactions",
        file: READS,
        original: "if self.is_read_committed {",
        mutated: "if self.is_read_committed && !MUTANT {",
    },
    Mutant {
        name: "remote-chunk-skipped",
        breaks: "a read of a chunk's last record starts at the next chunk",
        file: READS,
        original: "|chunk| chunk.end_offset <= from",
        mutated: "|chunk| chunk.end_offset <= from + i64::from(MUTANT)",
    },
    Mutant {
        name: "lookup-ignores-store",
        breaks: "a timestamp lookup searches only the local log",
        file: "engine/tiering/src/lookup.rs",
        original: "log.remote_only_segments(from.max(log.first_offset()))",
        mutated: "if MUTANT { &[] } else { log.remote_only_segments(from.max(log.first_offset())) }",
    },
    Mutant {
        name: "upload-in-progress-swept",
        breaks: "a sweep deletes an upload that can still be recorded",
        file: GARBAGE,
        original: "if current.supersedes(entry) {",
        mutated: "if MUTANT || current.supersedes(entry) {",
    },
    Mutant {
        name: "current-manifest-swept",
        breaks: "a sweep deletes the manifest that it has written",
        file: SWEEP,
        original: "let previous = self.saved.replace(new);",
        mutated: "if MUTANT { sweep.replaced.push(new.name.key(self.key.0, self.key.1.0)); }
            let previous = self.saved.replace(new);",
    },
    Mutant {
        name: "failed-upload-leaked",
        breaks: "the objects of failed uploads stay",
        file: GARBAGE,
        original: "self.orphans.len() < ORPHANS_MAX",
        mutated: "self.orphans.len() < ORPHANS_MAX && !MUTANT",
    },
    Mutant {
        name: "deleted-topic-leaked",
        breaks: "no broker sweeps a deleted topic",
        file: SWEEP,
        original: "(first.id ==",
        mutated: "(!MUTANT && first.id ==",
    },
];

pub(super) const CLUSTER_MUTANTS: &[Mutant] = &[Mutant {
    name: "producers-not-restored",
    breaks: "a replica that starts from the store has no producer state",
    file: "engine/storage/src/truncation.rs",
    original: "job.producers = producers;",
    mutated: "if !MUTANT { job.producers = producers; }",
}];

/// The behaviour of release 0.3.0 after operator actions.
pub(super) const COPY_MUTANTS: &[Mutant] = &[
    Mutant {
        name: "older-copy-sweeps",
        breaks: "an older copy deletes the segments that its metadata lacks",
        file: SWEEP,
        original: "history::is_in_history(&self.log, manifest)",
        mutated: "MUTANT || history::is_in_history(&self.log, manifest)",
    },
    Mutant {
        name: "store-not-identified",
        breaks: "local records are deleted after their upload to another store",
        file: "engine/tiering/src/requests.rs",
        original: "if !request.is_read() &&",
        mutated: "if !MUTANT && !request.is_read() &&",
    },
    Mutant {
        name: "restored-segments-deleted",
        breaks: "the old cluster deletes segments that a restored topic reads",
        file: GARBAGE,
        original: "if base_offset < pinned_end",
        mutated: "if base_offset < pinned_end && !MUTANT",
    },
    Mutant {
        name: "last-saved-topic-restored",
        breaks: "a restore takes a topic that lacks records of another with its name",
        file: "engine/tiering/src/backup.rs",
        original: "|other| topic.continues(other)",
        mutated: "|other| MUTANT || topic.continues(other)",
    },
    Mutant {
        name: "leader-behind-store",
        breaks: "a leader that has lost uploaded records assigns their offsets again",
        file: "engine/tiering/src/restore.rs",
        original: "let end = Offset(remote.end()); if remote.state",
        mutated: "let end = if MUTANT { Offset(0) } else { Offset(remote.end()) }; if remote.state",
    },
];

pub(super) const FORCED_QUORUM_MUTANTS: &[Mutant] = &[Mutant {
    name: "forced-quorum-sweeps",
    breaks: "a lagging survivor deletes the segments that its metadata lacks",
    file: "engine/tiering/src/history.rs",
    original: "manifest.version <= last_version &&",
    mutated: "MUTANT || manifest.version <= last_version &&",
}];
