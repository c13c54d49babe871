//! The statistics of a block device in sysfs (Linux's `Documentation/block/stat.rst`).

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use corelog_base::io::WriteCounter;
use nix::sys::stat::{major, minor};

#[derive(Debug)]
struct BlockStats(File);

/// Returns the counter of the device with this `st_dev`. File systems such as tmpfs, Btrfs and overlayfs have none.
pub(super) fn open(device: u64) -> Option<Arc<dyn WriteCounter>> {
    let file = File::open(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device))).ok()?;
    Some(Arc::new(BlockStats(file)))
}

impl WriteCounter for BlockStats {
    fn operations(&self) -> Option<u64> {
        let mut line = [0; 512];
        let len = self.0.read_at(&mut line, 0).ok()?;
        write_operations(str::from_utf8(&line[..len]).ok()?)
    }
}

/// Includes the writes that were merged into others, as the limit of a cgroup does.
fn write_operations(line: &str) -> Option<u64> {
    let mut fields = line.split_whitespace().skip(4).map(str::parse::<u64>);
    let completed = fields.next()?.ok()?;
    let merged = fields.next()?.ok()?;
    completed.checked_add(merged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_writes_count() {
        assert_eq!(write_operations("     71   2   4208   9   1200   34   98304   611   0   700   620\n"), Some(1_234));
        assert_eq!(write_operations("71 4208 1200 98304\n"), None);
    }
}
