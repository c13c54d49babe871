//! Settings of the global allocator. `.cargo/config.toml` has one that applies at compile time.

use std::ffi::c_long;

use mimalloc::sys::{mi_option_arena_purge_min_size, mi_option_arena_purge_mult};

/// The smallest run of free memory that is returned to the kernel, in KiB. mimalloc manages no smaller one.
const PURGE_KIB_MIN: c_long = 64;

/// The time after which free memory is returned, as a multiple of mimalloc's `purge_delay` of one second.
const PURGE_DELAY_FACTOR: c_long = 1;

/// The memory budget that transparent huge pages need, in total and for each shard.
const HUGE_PAGES_BUDGET_MIN: u64 = 1 << 30;
const HUGE_PAGES_SHARD_BUDGET_MIN: u64 = 256 << 20;

/// Makes the allocator return free memory soon, and also if it shares a huge page with memory in use.
///
/// By default, mimalloc 3.7 waits for four seconds and returns only whole huge pages, even if the process has disabled them. The
/// buffers of many partitions leave few of those free, so a broker would keep much more than its memory budget.
/// See `findings/mimalloc-purge-without-huge-pages.sh`.
pub(crate) fn configure() {
    mimalloc::option_set(mi_option_arena_purge_min_size, PURGE_KIB_MIN);
    mimalloc::option_set(mi_option_arena_purge_mult, PURGE_DELAY_FACTOR);
}

/// Disables transparent huge pages for the process, unless a memory budget of `budget` bytes can absorb what they waste.
pub(crate) fn limit_huge_pages(budget: u64, shards: u32) {
    if !has_room_for_huge_pages(budget, shards) {
        // This fails only on kernels without them.
        let _ = nix::sys::prctl::set_thp_disable(true);
    }
}

/// Returns whether a budget of `budget` bytes can absorb what transparent huge pages waste.
///
/// They save up to a tenth of the CPU time. But khugepaged fills in the memory that the allocator has released from a partly used
/// huge page, which had added 40 MiB per shard after 90 minutes of the soak test.
fn has_room_for_huge_pages(budget: u64, shards: u32) -> bool {
    budget >= HUGE_PAGES_BUDGET_MIN.max(u64::from(shards) * HUGE_PAGES_SHARD_BUDGET_MIN)
}

#[cfg(test)]
mod tests {
    use std::alloc::{Allocator, Layout};
    use std::fs::File;
    use std::os::unix::fs::FileExt;

    use mimalloc::MiMalloc;
    use nix::unistd::{SysconfVar, sysconf};

    use super::*;

    /// Returns whether the page at `address` is in memory. See `proc_pid_pagemap(5)`.
    fn is_resident(address: usize) -> bool {
        let page_bytes = sysconf(SysconfVar::PAGE_SIZE).unwrap().unwrap() as u64;
        let mut entry = [0; 8];
        File::open("/proc/self/pagemap").unwrap().read_exact_at(&mut entry, address as u64 / page_bytes * 8).unwrap();
        u64::from_ne_bytes(entry) >> 63 == 1
    }

    #[test]
    fn buffers_for_direct_io_are_not_padded() {
        for bytes in [4 << 10, 12 << 10, 32 << 10] {
            let layout = Layout::from_size_align(bytes, 4 << 10).unwrap();
            let blocks: Vec<_> = (0..32).map(|_| MiMalloc.allocate(layout).unwrap().cast::<u8>()).collect();

            let distance = blocks.windows(2).map(|pair| pair[0].addr().get().abs_diff(pair[1].addr().get())).min();
            assert_eq!(distance, Some(bytes), "MIMALLOC_DEFINES must have the value of .cargo/config.toml");
        }
    }

    #[test]
    fn memory_between_live_blocks_is_returned() {
        const BLOCK_BYTES: usize = 200 << 10;

        // khugepaged would fill the gaps again.
        let _ = nix::sys::prctl::set_thp_disable(true);
        configure();

        let mut blocks = Vec::new();
        for _ in 0..64 {
            let mut block = Vec::new_in(MiMalloc);
            block.resize(BLOCK_BYTES, 1_u8);
            blocks.push(block);
        }

        // Every fourth block stays, so that no huge page becomes free.
        let mut live = Vec::new();
        let mut freed = Vec::new();
        for (index, block) in blocks.into_iter().enumerate() {
            let middle = block.as_ptr().addr() + BLOCK_BYTES / 2;
            assert!(is_resident(middle));
            if index.is_multiple_of(4) {
                live.push(block);
            } else {
                freed.push(middle);
            }
        }
        mimalloc::collect(true);

        let resident = freed.iter().filter(|middle| is_resident(**middle)).count();
        assert_eq!(resident, 0, "of {} freed blocks", freed.len());
    }
}
