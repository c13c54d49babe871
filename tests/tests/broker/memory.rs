//! Resident memory of an idle broker.

use corelog_tests::harness::broker::Options;

#[test]
fn memory_touch_prefaults_tail_cache() {
    const MEMORY: u64 = 256 << 20;
    let resident = |touch: &str| {
        let options = Options::new().argument(&format!("--memory={MEMORY}")).set("corelog.memory.touch", touch);
        options.start().resident_bytes()
    };
    let prefaulted = resident("true");
    let lazy = resident("false");
    // The tail cache gets half of the budget.
    assert!(prefaulted > MEMORY / 2 && prefaulted < MEMORY, "{prefaulted} bytes of {MEMORY}");
    assert!(lazy < MEMORY / 2, "{lazy} bytes without a client");
}
