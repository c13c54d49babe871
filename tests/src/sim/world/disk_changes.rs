//! Disks that lose records while their node is without power.

use std::time::Duration;

use corelog_metadata::ids::BrokerId;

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
        if change == DiskChange::Unmount {
            self.save_disk(node);
            self.nodes[node].is_wiped = true;
        }
        self.nodes[node].downtime_us = downtime.as_micros() as u64;
        self.end(node, ShutdownKind::PowerCut);
        self.checker.change_disk(BrokerId(node as i32));

        match change {
            DiskChange::FlipBit(later) => {
                if let Some(checksum) = checksums.iter().nth_back(later) {
                    self.corrupt_journal(node, *checksum);
                }
            }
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

    fn corrupt_journal(&mut self, node: usize, checksum: u32) {
        let disk = self.nodes[node].disk.as_mut().expect("a node has a disk");
        for path in disk
            .paths()
            .into_iter()
            .filter(|path| (path.starts_with("shard-") && path.contains("/journal-")) || path.starts_with("backlog/"))
        {
            disk.corrupt(&path, |bytes| {
                if let Some(at) = bytes.windows(4).rposition(|window| window == checksum.to_be_bytes()) {
                    bytes[at] ^= 1;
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
