//! Disks that lose records while their node is without power.

use std::time::Duration;

use corelog_base::ids::Ids;
use corelog_base::io::Disk;
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_shard::recovery::log_copy::{self, LogCopy};
use corelog_storage::journal::inspect::{Part, inspect};
use corelog_storage::superblock::Superblock;
use corelog_wire::record_batch::HEADER_LEN;

use super::super::history::ShutdownKind;
use super::super::plan::DiskChange;
use super::World;

impl World {
    pub(super) fn save_disk(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        let disk = machine.disk.as_ref().expect("a node has a disk").restart(self.random.next_u64());
        machine.saved_disk = Some((machine.incarnations, disk));
    }

    pub(super) fn change_disk(&mut self, node: usize, change: DiskChange, downtime: Duration) {
        let checksums = self.cached_checksums(node);
        let headers = if change == DiskChange::FlipBits { self.choose_batches(node) } else { Vec::new() };
        if change == DiskChange::Unmount {
            self.save_disk(node);
            self.nodes[node].is_wiped = true;
        }
        self.nodes[node].downtime_us = downtime.as_micros() as u64;
        self.end(node, ShutdownKind::PowerCut);
        if change != DiskChange::CorruptMetadata {
            self.checker.change_disk(BrokerId(node as i32));
        }

        match change {
            DiskChange::FlipBit(later) => {
                if let Some(checksum) = checksums.iter().nth_back(later) {
                    self.corrupt_journal(node, &checksum.to_be_bytes(), 0);
                }
            }
            DiskChange::FlipBits => {
                for header in headers {
                    self.corrupt_journal(node, &header, HEADER_LEN);
                }
            }
            DiskChange::CorruptMetadata => self.corrupt_metadata(node),
            DiskChange::Restore => self.restore_shards(node),
            DiskChange::Unmount => {}
            DiskChange::Mount => {
                let machine = &mut self.nodes[node];
                if let Some((_, disk)) = machine.saved_disk.take() {
                    machine.disk = Some(disk);
                    machine.wipes -= 1;
                }
            }
        }
    }

    /// Returns the checksums of the last batches of the first partition.
    fn cached_checksums(&self, node: usize) -> Vec<u32> {
        let logs = self.nodes[node].process.iter().flat_map(|it| it.shards()).flat_map(|shard| shard.logs().iter());
        let first = logs.filter(|log| log.topic() == self.plan.topics[0].rules.name && log.index() == 0);
        first.flat_map(|log| log.tail().batches().iter().map(|batch| batch.crc)).collect()
    }

    /// Returns the start of the header of one batch for each partition that is in sync on three nodes.
    fn choose_batches(&mut self, node: usize) -> Vec<Vec<u8>> {
        let mut headers = Vec::new();
        for log in self.nodes[node].process.iter().flat_map(|it| it.shards()).flat_map(|shard| shard.logs().iter()) {
            // Compaction and retention may have removed the batch elsewhere. One replica must then be intact, or the operator decides.
            let state = self.history.metadata.partition(log.topic_id(), PartitionIndex(log.index()));
            if state.is_none_or(|it| it.isr.len() < 3) || (node == 2 && !log.topic().ends_with("plain")) {
                continue;
            }

            // Only a gap within one leader epoch can be filled. A later commit tells the corruption from a torn write.
            let batches: Vec<_> = log.unflushed().filter(|batch| batch.last_offset < log.committed_end()).collect();
            let inner = batches
                .windows(3)
                .filter(|it| it[0].leader_epoch == it[2].leader_epoch && it[1].sequence + 2 < it[2].sequence);
            let choices: Vec<_> = inner.map(|it| it[1]).filter(|it| it.base_offset.0 as usize % 3 == node).collect();
            if !choices.is_empty() {
                let batch = self.random.one_of(&choices);
                let length_and_epoch = [(batch.size - 12).to_be_bytes(), batch.leader_epoch.0.to_be_bytes()].concat();
                headers.push(
                    [&batch.base_offset.0.to_be_bytes()[..], &length_and_epoch, &[2], &batch.crc.to_be_bytes()]
                        .concat(),
                );
            }
        }
        headers
    }

    fn corrupt_metadata(&mut self, node: usize) {
        let disk = self.nodes[node].disk.as_mut().expect("a node has a disk");
        let block = disk.block_size();
        let mut commits = Vec::new();
        for path in disk.paths().into_iter().filter(|path| path.starts_with("metadata/journal-")) {
            for part in inspect(&disk.bytes(&path).expect("a listed file exists"), block) {
                if let Part::Commit(at, header) = part {
                    commits.push((header, path.clone(), at as usize));
                }
            }
        }

        let durable = commits.iter().map(|(header, ..)| header.durable_sequence).max();
        if let Some((_, path, at)) = commits.iter().find(|(header, ..)| Some(header.sequence) == durable) {
            disk.corrupt(path, |bytes| bytes[*at..][..block].fill(0));
        }
    }

    /// Gives a stopped node the quorum's metadata log, if the running nodes confirm it.
    pub(super) fn replace_metadata_log(&mut self, node: usize) {
        let mut copy = LogCopy::default();
        for (other, machine) in self.nodes.iter().enumerate() {
            let Some(process) = &machine.process else { continue };
            let peer = self.identity(other);
            assert!(copy.handle_frame(peer, &process.control().log_copy_frame(peer.version)[size_of::<u32>()..]));
        }

        let local = self.identity(node);
        let Ok(log) = copy.verified(local.node, local.directory_id, None) else { return };
        let disk = self.nodes[node].disk.as_mut().expect("a node has a disk");
        let mut ids = Ids::new();
        let mut superblock = Superblock::read(disk, &mut ids).ok().flatten().expect("the superblock is intact");
        log_copy::install(disk, &mut superblock, log, &mut ids).expect("the disk is healthy");

        // Recovery numbers its files anew.
        *disk = disk.kill(self.random.next_u64());
        self.report.increment("metadata log replaced");
    }

    /// Flips a bit `distance` bytes after the start of `pattern`.
    fn corrupt_journal(&mut self, node: usize, pattern: &[u8], distance: usize) {
        let disk = self.nodes[node].disk.as_mut().expect("a node has a disk");
        for path in disk
            .paths()
            .into_iter()
            .filter(|path| (path.starts_with("shard-") && path.contains("/journal-")) || path.starts_with("backlog/"))
        {
            disk.corrupt(&path, |bytes| {
                if let Some(at) = bytes.windows(pattern.len()).rposition(|window| window == pattern) {
                    bytes[at + distance] ^= 1;
                    self.report.increment("journal corrupted");
                }
            });
        }
    }

    /// The cluster would refuse an earlier incarnation or a shorter metadata log, so those stay current.
    fn restore_shards(&mut self, node: usize) {
        let machine = &mut self.nodes[node];
        let Some((_, mut saved)) = machine.saved_disk.take_if(|(process, _)| *process == machine.incarnations) else {
            return;
        };
        let current = machine.disk.as_ref().expect("a node has a disk");
        for path in current.paths().into_iter().filter(|path| path.starts_with("metadata/")) {
            saved.replace(&path, &current.bytes(&path).expect("a listed file exists"));
        }
        machine.disk = Some(saved);
        self.restore_disk_space(node);
        self.report.increment("disk restored");
    }
}
