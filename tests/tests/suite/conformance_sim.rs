//! Runs the conformance suite on the simulator, with a reliable and an unreliable network.

use scifs_tests::conformance::backends::SimBackend;
use scifs_tests::conformance::cases;
use scifs_tests::conformance::runner::run;
use scios::verbs::sim::SimConfig;

fn assert_conforms(seed: u64, config: &SimConfig) {
    let summary = run(&cases::all(), "", &|| Box::new(SimBackend::new(seed, config.clone())));
    assert!(summary.failed.is_empty(), "seed {seed}, {config:?}: {:?}", summary.failed);
    assert!(summary.passed > 40, "only {} cases ran", summary.passed);
}

#[test]
fn simulator_conforms_on_a_reliable_network() {
    assert_conforms(1, &SimConfig::default());
}

#[test]
fn simulator_conforms_on_an_unreliable_network() {
    for seed in (2..).take(scios::sample_size(1, 4)) {
        assert_conforms(seed, &SimConfig::unreliable());
    }
}
