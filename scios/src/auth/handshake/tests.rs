//! Tests of the handshake state machine.

use super::*;
use crate::NodeId;
use crate::auth::Secret;

fn node(id: u64, secret: Option<&str>) -> Arc<Local> {
    versioned(id, secret, 1)
}

fn versioned(id: u64, secret: Option<&str>, version: u16) -> Arc<Local> {
    let secret = secret.map(|s| Secret::from_bytes(s.as_bytes()));
    Arc::new(Local::new(NodeId::new(id).unwrap(), format!("node{id}:1"), version, secret.as_ref()))
}

/// Feeds one message or part of one to `to` and asserts that it is fully consumed.
fn feed(to: &mut Handshake, bytes: &[u8]) -> Result<Progress, HandshakeError> {
    to.receive(bytes).map(|(consumed, progress)| {
        assert_eq!(consumed, bytes.len());
        progress
    })
}

/// Runs a handshake and returns the results of the initiator and the responder.
fn run(
    a: &Arc<Local>,
    b: &Arc<Local>,
) -> (Result<Progress, HandshakeError>, Result<Progress, HandshakeError>) {
    let mut initiator = Handshake::initiator(a).unwrap();
    let mut responder = Handshake::responder(b);
    let responder_result = feed(&mut responder, &initiator.take_output());
    let answer = responder.take_output();
    if answer.is_empty() {
        return (Ok(Progress::Waiting), responder_result);
    }
    let initiator_result = feed(&mut initiator, &answer);
    if initiator_result != Ok(Progress::Identified) {
        return (initiator_result, responder_result);
    }
    initiator.confirm(false).unwrap();
    let responder_result = feed(&mut responder, &initiator.take_output());
    assert_eq!(responder_result, Ok(Progress::Confirmed { connected: false }));
    responder.verdict(true).unwrap();
    let initiator_result = feed(&mut initiator, &responder.take_output());
    exchange_one_record(initiator.finish().unwrap(), responder.finish().unwrap());
    (initiator_result, responder_result)
}

fn exchange_one_record(a: Established, b: Established) {
    assert_eq!(a.records.is_some(), b.records.is_some());
    if let (Some((mut sealer, _)), Some((_, mut opener))) = (a.records, b.records) {
        let mut sealed = sealer.seal(b"frames").unwrap();
        assert_eq!(Opener::record_bytes(&sealed), Ok(Some(sealed.len())));
        assert_eq!(opener.open(&mut sealed.clone(), 0).unwrap(), b"frames");
        assert!(opener.open(&mut sealed, 0).is_err(), "replayed record must be rejected");
    }
}

const SECRET: Option<&str> = Some("0123456789abcdef");
const OTHER: Option<&str> = Some("fedcba9876543210");

#[test]
fn succeeds_with_the_same_secret_or_none() {
    assert_eq!(run(&node(1, SECRET), &node(2, SECRET)).0, Ok(Progress::Accepted));
    assert_eq!(run(&node(1, None), &node(2, None)).0, Ok(Progress::Accepted));
}

#[test]
fn both_sides_report_the_kind_of_secret_mismatch() {
    let wrong = Err(HandshakeError::WrongSecret);
    assert_eq!(run(&node(1, SECRET), &node(2, OTHER)), (wrong.clone(), wrong));
    let (initiator_result, responder_result) = run(&node(1, None), &node(2, SECRET));
    assert_eq!(initiator_result, Err(HandshakeError::SecretRequired));
    assert_eq!(responder_result, Err(HandshakeError::SecretUnexpected));
    let (initiator_result, responder_result) = run(&node(1, SECRET), &node(2, None));
    assert_eq!(initiator_result, Err(HandshakeError::SecretUnexpected));
    assert_eq!(responder_result, Err(HandshakeError::SecretRequired));
}

#[test]
fn both_sides_report_a_version_mismatch() {
    for secret in [None, SECRET] {
        let (initiator_result, responder_result) = run(&versioned(1, secret, 1), &versioned(2, secret, 7));
        assert_eq!(initiator_result, Err(HandshakeError::Version { ours: 1, theirs: 7 }));
        assert_eq!(responder_result, Err(HandshakeError::Version { ours: 7, theirs: 1 }));
    }
}

fn with_encryption(id: u64, is_on: bool) -> Arc<Local> {
    Arc::new(Arc::into_inner(node(id, SECRET)).unwrap().with_lane_encryption(is_on))
}

#[test]
fn both_sides_report_a_mismatch_of_encryption() {
    for is_on in [false, true] {
        let results = run(&with_encryption(1, is_on), &with_encryption(2, !is_on));
        assert_eq!(results.0, Err(HandshakeError::Encryption { is_on_here: is_on }));
        assert_eq!(results.1, Err(HandshakeError::Encryption { is_on_here: !is_on }));
    }
}

#[test]
fn only_lanes_can_be_left_unencrypted() {
    for (is_on, lane, is_encrypted) in
        [(true, Lane(3), true), (false, Lane::MAIN, true), (false, Lane(3), false)]
    {
        let mut initiator = Handshake::lane_initiator(&with_encryption(1, is_on), lane).unwrap();
        let mut responder = Handshake::responder(&with_encryption(2, is_on));
        feed(&mut responder, &initiator.take_output()).unwrap();
        feed(&mut initiator, &responder.take_output()).unwrap();
        initiator.confirm(false).unwrap();
        feed(&mut responder, &initiator.take_output()).unwrap();
        responder.verdict(true).unwrap();
        feed(&mut initiator, &responder.take_output()).unwrap();
        for side in [initiator, responder] {
            let established = side.finish().unwrap();
            assert_eq!((established.lane, established.records.is_some()), (lane, is_encrypted));
        }
    }
}

#[test]
fn self_connection_is_rejected() {
    assert_eq!(run(&node(1, SECRET), &node(1, SECRET)).0, Err(HandshakeError::SelfConnection));
}

#[test]
fn echo_server_is_rejected() {
    for secret in [None, SECRET] {
        let mut initiator = Handshake::initiator(&node(1, secret)).unwrap();
        let hello = initiator.take_output();
        assert!(matches!(initiator.receive(&hello), Err(HandshakeError::NotSciFs(_))));
    }
}

#[test]
fn replayed_handshake_fails_at_confirm() {
    let a = node(1, SECRET);
    let b = node(2, SECRET);
    let mut initiator = Handshake::initiator(&a).unwrap();
    let mut responder = Handshake::responder(&b);
    let hello = initiator.take_output();
    feed(&mut responder, &hello).unwrap();
    feed(&mut initiator, &responder.take_output()).unwrap();
    initiator.confirm(false).unwrap();
    let confirm = initiator.take_output();
    // Replay both of the initiator's messages to the same node.
    let mut again = Handshake::responder(&b);
    assert_eq!(feed(&mut again, &hello), Ok(Progress::Answered));
    assert_eq!(feed(&mut again, &confirm), Err(HandshakeError::Unconfirmed));
    assert!(again.finish().is_err());
}

#[test]
fn unexpected_steps_are_rejected() {
    let a = node(1, None);
    let b = node(2, None);
    let hello = Handshake::initiator(&a).unwrap().take_output();
    let mut responder = Handshake::responder(&b);
    feed(&mut responder, &hello).unwrap();
    assert_eq!(feed(&mut responder, &hello), Err(HandshakeError::UnexpectedStep("hello")));
    assert_eq!(
        feed(&mut responder, &hello),
        Err(HandshakeError::UnexpectedStep("hello")),
        "failure is permanent"
    );
    let mut fresh = Handshake::responder(&b);
    assert!(fresh.verdict(true).is_err());
    assert!(fresh.confirm(true).is_err());
}

#[test]
fn partial_input_is_buffered_and_trailing_input_is_not_consumed() {
    let a = node(1, SECRET);
    let b = node(2, SECRET);
    let mut initiator = Handshake::initiator(&a).unwrap();
    let mut responder = Handshake::responder(&b);
    let mut progress = Progress::Waiting;
    for byte in initiator.take_output() {
        assert_eq!(progress, Progress::Waiting);
        progress = feed(&mut responder, &[byte]).unwrap();
    }
    assert_eq!(progress, Progress::Answered);
    let mut answer = responder.take_output();
    let whole = answer.len();
    answer.extend_from_slice(b"frames");
    assert_eq!(initiator.receive(&answer[..10]), Ok((10, Progress::Waiting)));
    assert_eq!(initiator.receive(&answer[10..]), Ok((whole - 10, Progress::Identified)));
}

#[test]
fn corruption_of_any_hello_byte_is_detected() {
    let a = node(1, SECRET);
    let b = node(2, SECRET);
    let hello = Handshake::initiator(&a).unwrap().take_output();
    for at in 0..hello.len() {
        let mut changed = hello.clone();
        changed[at] ^= 1;
        let outcome = Handshake::responder(&b).receive(&changed);
        assert!(!matches!(outcome, Ok((_, Progress::Answered))), "byte {at} changed: {outcome:?}");
    }
}

#[test]
fn plain_handshake_matches_golden_bytes() {
    let a = node(1, None);
    let b = node(2, None);
    let mut initiator = Handshake::initiator(&a).unwrap();
    let mut responder = Handshake::responder(&b);
    let hello = initiator.take_output();
    assert_eq!(hello, b"ScFS\x01\x01\x13\0\x01\0\x01\0\0\0\0\0\0\0\0\x01node1:1");
    feed(&mut responder, &hello).unwrap();
    let answer = responder.take_output();
    assert_eq!(answer, b"ScFS\x01\x02\x13\0\x01\0\x02\0\0\0\0\0\0\0\0\x01node2:1");
    feed(&mut initiator, &answer).unwrap();
    initiator.confirm(true).unwrap();
    let confirm = initiator.take_output();
    assert_eq!(confirm, b"ScFS\x01\x03\x01\0\x01");
    assert_eq!(feed(&mut responder, &confirm), Ok(Progress::Confirmed { connected: true }));
    responder.verdict(false).unwrap();
    let verdict = responder.take_output();
    assert_eq!(verdict, b"ScFS\x01\x04\x01\0\0");
    assert_eq!(feed(&mut initiator, &verdict), Ok(Progress::Duplicate));
}

#[test]
fn padding_precedes_the_answer_and_is_rejected_before_a_hello() {
    let mut initiator = Handshake::initiator(&node(1, None)).unwrap();
    let mut responder = Handshake::responder(&node(2, None));
    feed(&mut responder, &initiator.take_padded_output()).unwrap();
    let padding = [&b"ScFS\x01\x06\0\x04"[..], &[0; 1024]].concat();
    let output = responder.take_padded_output();
    let answer = output.strip_prefix(padding.repeat(9).as_slice()).unwrap();
    assert_eq!(feed(&mut initiator, &padding), Ok(Progress::Waiting));
    assert_eq!(feed(&mut initiator, answer), Ok(Progress::Identified));
    let mut fresh = Handshake::responder(&node(2, None));
    assert_eq!(feed(&mut fresh, &padding), Err(HandshakeError::UnexpectedStep("padding")));
}
