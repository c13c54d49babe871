//! libFuzzer entry point. Runs the target named by `CORELOG_FUZZ_TARGET`.

#![no_main]

use corelog_fuzz::targets::{Target, find};

thread_local! {
    static TARGET: Target = find(&std::env::var("CORELOG_FUZZ_TARGET").expect("CORELOG_FUZZ_TARGET must be set"));
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| TARGET.with(|target| target(input)));
