//! Benchmarks that need special builds. `corelog bench compare` starts the brokers and measures; see `perf/README.md`.

pub(crate) mod compare;
pub(crate) mod gate;
pub(crate) mod tuned;
