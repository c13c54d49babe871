//! File ownership and error reporting with multiple shards.

use std::collections::BTreeMap;

use corelog_base::types::ShardTopology;
use corelog_shard::recovery::recover;
use corelog_tests::sim::disk::FaultDisk;

use crate::layout::world::{BLOCK, TrackingDisk, config, options, recover_shards};

#[test]
fn each_shard_owns_its_files() {
    let mut disk = FaultDisk::new(BLOCK, 1);
    for started in 1..3 {
        let mut tracked = TrackingDisk { disk: &mut disk, open: BTreeMap::new() };
        let (parts, report) = recover(&mut tracked, config(), &options(3)).unwrap();
        assert_eq!(report.is_new, started == 1);
        let topologies: Vec<ShardTopology> = parts.logs.iter().map(|(topology, _)| *topology).collect();
        assert_eq!(topologies, ShardTopology::all(3).collect::<Vec<_>>());
        assert_eq!(parts.superblock.contents().shards, 3);
        assert_eq!(parts.superblock.contents().incarnation, started, "the incarnation is per node");
        assert!(parts.superblock.contents().journal_files >= 2);
        let mut count = BTreeMap::<String, u32>::new();
        for (file, path) in tracked.open {
            let (dir, name) = path.rsplit_once('/').unwrap();
            assert!(name.starts_with("journal-"), "{path} was left open");
            // The control plane follows the shards, and owns the metadata journal.
            let shard = dir.strip_prefix("shard-").map_or(3, |shard| shard.parse().unwrap());
            assert_eq!(file.shard().0, shard, "owner of {path}");
            *count.entry(dir.to_owned()).or_default() += 1;
        }
        assert_eq!(count.keys().collect::<Vec<_>>(), ["metadata", "shard-0", "shard-1", "shard-2"]);
        assert!(count.values().all(|files| *files >= 2), "{count:?}");
        disk = disk.kill(started);
    }
}

#[test]
fn errors_name_the_shard_directory() {
    let mut disk = FaultDisk::new(BLOCK, 1);
    recover_shards(&mut disk, 2).unwrap();
    let mut disk = disk.kill(1);
    disk.erase("shard-1/journal-0000");
    let error = recover_shards(&mut disk, 2).err().unwrap();
    assert!(error.message.contains("shard-1/journal-0000"), "{}", error.message);
    let mut locked = disk.kill(2);
    locked.lock("shard-1/journal-0001");
    let error = recover_shards(&mut locked, 2).err().unwrap();
    assert!(error.message.contains("in use by another process"), "{}", error.message);
    assert!(error.message.contains("shard-1/journal-0001"), "{}", error.message);
}
