//! I/O runtime: backends, file and socket operations, buffers and cross-thread primitives.
//!
//! This is the only module that uses glommio, io_uring or `unsafe`. Invariants:
//! - A buffer belongs to its operation until the completion is drained. An owner dropped earlier leaks the buffer.
//! - A ring is used by one thread, which blocks on a disk only in the few direct system calls listed in `file`.

pub mod backend;
pub mod bare;
mod block_stats;
pub mod clock;
pub mod crash_points;
pub mod disk;
pub(crate) mod executor;
mod ext4;
pub(crate) mod file;
#[cfg(test)]
mod file_tests;
pub(crate) mod frame_memory;
pub(crate) mod gssapi;
pub(crate) mod host;
pub mod limits;
pub(crate) mod mesh;
pub(crate) mod notifier;
mod open_file;
pub(crate) mod path;
pub mod preflight;
pub(crate) mod provided;
pub mod ring;
mod shared_file;
pub(crate) mod slot;
pub(crate) mod socket;
pub(crate) mod splice;
pub mod stop;
mod sync_group;

/// Returns random bytes from the kernel.
pub(crate) fn random<const N: usize>() -> std::io::Result<[u8; N]> {
    let mut bytes = [0; N];
    std::io::Read::read_exact(&mut std::fs::File::open("/dev/urandom")?, &mut bytes)?;
    Ok(bytes)
}
