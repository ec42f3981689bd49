//! Authentication: a secret or version mismatch is rejected with a specific error.

use std::sync::Arc;

use scios::auth::Secret;
use scios::verbs::{ConnectError, PROTOCOL_VERSION};

use super::connecting::connect_error;
use crate::conformance::harness::{Harness, Node};

fn node_with(harness: &Harness<'_>, secret: Option<&[u8]>) -> Arc<Node> {
    let mut config = harness.config();
    config.secret = secret.map(Secret::from_bytes);
    harness.node_with(config)
}

const SECRET_A: Option<&[u8]> = Some(b"a secret of sufficient length");
const SECRET_B: Option<&[u8]> = Some(b"a different, equally long one");

/// Returns the dialer's error and the listener's address, and checks that the listener gets no events.
fn refusal(harness: &Harness<'_>, dialer: Option<&[u8]>, listener: Option<&[u8]>) -> (ConnectError, String) {
    let a = node_with(harness, dialer);
    let b = node_with(harness, listener);
    let reason = connect_error(harness, &a, &b.fabric.address());
    harness.wait_idle(&b);
    assert_eq!(b.recorder.log(), []);
    (reason, b.fabric.address())
}

pub(super) fn matching_secrets_connect(harness: &Harness<'_>) {
    let a = node_with(harness, SECRET_A);
    let b = node_with(harness, SECRET_A);
    harness.connect(&a, &b);
    harness.round_trip(&a, &b);
}

pub(super) fn a_wrong_secret_is_rejected(harness: &Harness<'_>) {
    let (reason, address) = refusal(harness, SECRET_A, SECRET_B);
    assert_eq!(reason, ConnectError::WrongSecret { address });
}

pub(super) fn a_missing_secret_is_rejected(harness: &Harness<'_>) {
    let (reason, address) = refusal(harness, None, SECRET_B);
    assert_eq!(reason, ConnectError::SecretRequired { address });
}

pub(super) fn an_unexpected_secret_is_rejected(harness: &Harness<'_>) {
    let (reason, address) = refusal(harness, SECRET_A, None);
    assert_eq!(reason, ConnectError::SecretUnexpected { address });
}

pub(super) fn a_version_mismatch_reports_both_versions(harness: &Harness<'_>) {
    let mut newer = harness.config();
    newer.version = PROTOCOL_VERSION + 1;
    let a = harness.node();
    let b = harness.node_with(newer);
    let reason = connect_error(harness, &a, &b.fabric.address());
    let ours = PROTOCOL_VERSION;
    let theirs = PROTOCOL_VERSION + 1;
    let address = b.fabric.address();
    assert_eq!(reason, ConnectError::Version { address, ours, theirs });
    let reason = connect_error(harness, &b, &a.fabric.address());
    let address = a.fabric.address();
    assert_eq!(reason, ConnectError::Version { address, ours: theirs, theirs: ours });
}

pub(super) fn a_rejected_node_does_not_affect_other_connections(harness: &Harness<'_>) {
    let a = node_with(harness, SECRET_A);
    let b = node_with(harness, SECRET_A);
    harness.connect(&a, &b);
    let outsider = node_with(harness, SECRET_B);
    connect_error(harness, &outsider, &a.fabric.address());
    harness.round_trip(&a, &b);
    assert_eq!((a.ups(outsider.id), a.downs(b.id), b.downs(a.id)), (0, 0, 0));
}
