//! Benchmarks that need several brokers or builds. `corelog bench` does the measuring; see `perf/README.md`.

pub(crate) mod adoption;
pub(crate) mod clients;
pub(crate) mod cluster;
pub(crate) mod compare;
mod counters;
pub(crate) mod curves;
mod device;
pub(crate) mod gate;
mod jit;
mod keyed;
mod launcher;
mod medians;
pub(crate) mod migration;
pub(crate) mod scale;
pub(crate) mod tuned;
pub(crate) mod versus;
