//! Errors for invalid, unavailable and disallowed listen addresses.

use scios::verbs::FabricError;

use crate::conformance::harness::Harness;

/// Returns the error from creating a fabric on `listen`.
fn refusal(harness: &Harness<'_>, listen: &str, with_secret: bool) -> FabricError {
    let mut config = harness.config();
    config.listen = listen.into();
    config.secret = with_secret.then(|| scios::auth::Secret::from_bytes(b"a sufficiently long secret"));
    match harness.fabric(config) {
        Ok(_) => panic!("listening on {listen} unexpectedly succeeded"),
        Err(refusal) => refusal,
    }
}

pub(super) fn an_address_in_use_is_refused(harness: &Harness<'_>) {
    let taken = harness.node().fabric.address();
    let refused = refusal(harness, &taken, false);
    assert!(matches!(&refused, FabricError::Listen { address, .. } if *address == taken), "{refused:?}");
}

pub(super) fn listening_without_a_secret_requires_loopback(harness: &Harness<'_>) {
    for wildcard in ["0.0.0.0:0", "[::]:0"] {
        let refused = refusal(harness, wildcard, false);
        assert!(matches!(refused, FabricError::SecretNeeded { .. }), "{wildcard}: {refused:?}");
    }
}

pub(super) fn invalid_listen_addresses_are_rejected(harness: &Harness<'_>) {
    for wrong in ["", "nonsense", "host:", "127.0.0.1:99999"] {
        let refused = refusal(harness, wrong, true);
        assert!(matches!(refused, FabricError::Address { .. }), "{wrong:?}: {refused:?}");
    }
    // TEST-NET-1 (RFC 5737) is not assigned to any host.
    let refused = refusal(harness, "192.0.2.1:0", true);
    assert!(matches!(refused, FabricError::Listen { .. }), "{refused:?}");
}
