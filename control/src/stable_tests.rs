//! Pins the stable messages of release 0.2 that the recordings in `tests/integration/releases` lack.
//!
//! Installed commands and nodes rely on these. If a test here fails, change the code and not the test.

use scios::cluster::RecoveryState;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::protocol::{CutEvent, Request, Response};
use crate::reports::checkpoint::CutError;
use crate::reports::departure::{Blocker, LeaveOutcome, LeaveProgress};
use crate::reports::status::Status;
use crate::{Refusal, VERSION};

const REQUESTS: &str = r#"{"call":{"check_leave":{"elapsed_ms":5}}}
{"call":"leave"}
{"call":"force_leave"}
{"call":{"recover":{"force":true}}}
{"cut":{"base":18446744073709551615}}
"#;

const RESPONSES: &str = r#""done"
{"exit":"Graceful"}
{"exit":"TimedOut"}
{"exit":{"Forced":{"lost_bytes":1}}}
{"refused":{"starting":{"reason":"a","address":"b"}}}
{"refused":"rejoining"}
{"refused":{"malformed":"a"}}
{"refused":{"failed":"a"}}
{"cut":{"failed":"Busy"}}
{"cut":{"failed":{"Interrupted":"a"}}}
{"check_leave":{"moved_bytes":1,"total_bytes":2,"checkpoint":{"done":3,"total":4},"grace_ms":5}}
{"leave_progress":{"blocker":{"reason":"no_memory","needed_bytes":1,"missing_bytes":2}}}
{"leave_progress":{"blocker":{"reason":"stalled","remaining_bytes":1}}}
{"leave_progress":{"blocker":{"reason":"unsaved","member":"a"}}}
{"leave_progress":{"blocker":{"reason":"unreachable","members":["a"]}}}
{"leave_progress":{"blocker":{"reason":"undecided","members":["a"]}}}
{"leave_progress":{"blocker":{"reason":"checkpoint","member":"a","error":"b"}}}
{"leave_progress":{"blocker":{"reason":"mounted","members":["a"]}}}
{"leave_progress":{"blocker":{"reason":"only_clients","members":["a"]}}}
{"status":{"version":"0.2.0","spill":{"used_bytes":1,"free_bytes":2}}}
{"status":{"recovery":{"planned":{"survivors":["a"],"missing":["b"]}}}}
"#;

fn encode(request: &Request) -> String {
    let mut bytes = Vec::new();
    request.write_to(&mut bytes).unwrap();
    String::from_utf8(bytes).unwrap()
}

/// Returns whether `new` differs from `old` at most by additional fields.
fn extends(new: &Value, old: &Value) -> bool {
    match old.as_object() {
        Some(fields) => fields.iter().all(|(name, value)| extends(&new[name], value)),
        None => new == old,
    }
}

/// Counts the variants of an enum, which serde quotes when it meets an unknown one.
fn count_variants<T: DeserializeOwned>(message: Value) -> usize {
    let error = serde_json::from_value::<T>(message).err().unwrap().to_string();
    error.split_once("expected").unwrap().1.matches('`').count() / 2
}

#[test]
fn stable_requests_keep_their_encoding() {
    for line in REQUESTS.split_inclusive('\n') {
        assert_eq!(encode(&Request::read_from(line.as_bytes()).unwrap()), line);
    }
}

#[test]
fn stable_responses_keep_their_fields() {
    for line in RESPONSES.split_inclusive('\n') {
        let new = json!(Response::read_from(&mut line.as_bytes()).unwrap());
        assert!(extends(&new, &serde_json::from_str(line).unwrap()), "{line} has become {new}");
    }
}

#[test]
fn stable_responses_gain_no_variant_that_an_older_command_cannot_parse() {
    assert_eq!(count_variants::<Refusal>(json!("?")), 7);
    assert_eq!(count_variants::<LeaveOutcome>(json!("?")), 4);
    assert_eq!(count_variants::<CutEvent>(json!("?")), 4);
    assert_eq!(count_variants::<CutError>(json!("?")), 5);
    assert_eq!(count_variants::<RecoveryState>(json!("?")), 4);
    assert_eq!(count_variants::<Status>(json!({ "mount": { "mountpoint": "/", "cache": "?" } })), 3);
    assert_eq!(count_variants::<Status>(json!({ "metrics": { "families": [{ "kind": "?" }] } })), 3);
}

#[test]
fn an_unknown_blocker_still_blocks() {
    let message = json!({ "blocker": { "reason": "later", "detail": 1 } });
    assert_eq!(serde_json::from_value::<LeaveProgress>(message).unwrap().blocker, Some(Blocker::Unknown));
}

#[test]
fn other_requests_are_refused_by_a_node_of_another_release() {
    let line = encode(&Request::Restore);
    assert!(matches!(Request::read_from(line.as_bytes()), Ok(Request::Restore)));
    let error = Request::read_from(line.replace(VERSION, "99.0.0").as_bytes()).unwrap_err();
    assert!(error.to_string().contains("the command is 99.0.0"), "{error}");
}
