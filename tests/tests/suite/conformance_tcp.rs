//! Runs the conformance suite on the TCP backend over loopback.

use scifs_tests::conformance::backends::{HostBackend, kind};
use scifs_tests::conformance::cases;
use scifs_tests::conformance::runner::run;

fn assert_conforms(fabric: &str, secret: Option<&str>) {
    let tcp = kind(fabric).expect("a known fabric");
    let summary = run(&cases::all(), "", &|| Box::new(HostBackend::loopback(tcp, secret)));
    assert!(summary.failed.is_empty(), "{:?}", summary.failed);
    assert!(summary.passed > 50, "only {} cases ran", summary.passed);
}

#[test]
fn tcp_conforms() {
    assert_conforms("tcp", None);
}

#[test]
fn tcp_conforms_with_encryption() {
    assert_conforms("tcp", Some("shared secret for the conformance test"));
}

#[test]
fn tcp_conforms_without_busy_polling() {
    assert_conforms("tcp-blocking", None);
}
