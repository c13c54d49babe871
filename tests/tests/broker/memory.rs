//! What a broker holds of the machine's memory.

use corelog_tests::harness::broker::Options;

#[test]
fn the_memory_for_records_is_there_before_the_first_client_if_the_operator_wants_it_so() {
    const MEMORY: u64 = 256 << 20;
    let resident = |touch: &str| {
        let options = Options::new().argument(&format!("--memory={MEMORY}")).set("corelog.memory.touch", touch);
        options.start().resident_bytes()
    };
    let (taken, usual) = (resident("true"), resident("false"));
    // Half of it is for records.
    assert!(taken > MEMORY / 2 && taken < MEMORY, "{taken} bytes of {MEMORY}");
    assert!(usual < MEMORY / 2, "{usual} bytes without a client");
}
