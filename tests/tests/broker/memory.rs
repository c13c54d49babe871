//! Resident memory of an idle broker.

use corelog_tests::harness::broker::Options;

#[test]
fn memory_touch_prefaults_tail_cache() {
    const MEMORY: u64 = 256 << 20;
    let resident = |touch: &str| {
        let options = Options::new().argument(&format!("--memory={MEMORY}")).set("corelog.memory.touch", touch);
        options.start().resident_bytes()
    };
    let (taken, usual) = (resident("true"), resident("false"));
    // The tail cache gets half of the budget.
    assert!(taken > MEMORY / 2 && taken < MEMORY, "{taken} bytes of {MEMORY}");
    assert!(usual < MEMORY / 2, "{usual} bytes without a client");
}
