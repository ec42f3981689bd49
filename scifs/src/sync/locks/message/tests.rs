//! Round-trip, golden, validation and fuzz tests of the wire format.

use super::*;
use crate::sync::common::testing::{
    assert_round_trips, assert_survives_corruption, checksum, encode, rejects,
};
use crate::sync::locks::{LockProtocol, LockSpace};

const OWNER: LocalOwner = LocalOwner { space: LockSpace::Flock, id: 7 };
const RANGE: Range = Range { start: 1, end: 2 };

fn examples() -> Vec<Body> {
    let owner = Owner { node: MemberNo(3), local: OWNER };
    let waiter = WaiterId { node: MemberNo(3), token: Token(9) };
    let acquire = Acquire {
        owner: OWNER,
        pid: 4,
        range: RANGE,
        kind: Kind::Write,
        wait: true,
        deadlock_check: false,
        since: Epoch(5),
        token: Token(9),
    };
    let held = vec![HeldEntry { owner, pid: 4, since: 6, range: RANGE, kind: Kind::Read }];
    let waiting = vec![WaiterEntry { node: MemberNo(3), position: 8, bypass_queue: true, acquire }];
    let edge = |reason| Edge { inode: 1, waiter, from: owner, to: owner, reason };
    let conflict = Conflict { kind: Kind::Read, range: RANGE, pid: 4, node: MemberNo(3) };
    let ops = [
        TableOp::Acquire(acquire),
        TableOp::Downgrade { owner: OWNER, range: RANGE, to: Some(Kind::Read), token: Token(9) },
        TableOp::Cancel { token: Token(9) },
        TableOp::Test { owner: OWNER, range: RANGE, kind: Kind::Read, token: Token(9) },
        TableOp::Sync { token: Token(9) },
        TableOp::Edges { search: 2, token: Token(9) },
        TableOp::Bypass { search: 2, waiter },
    ];
    let results = [
        OpResult::Granted,
        OpResult::Failed(LockError::WouldBlock),
        OpResult::Failed(LockError::Deadlock),
        OpResult::Failed(LockError::Interrupted),
        OpResult::Failed(LockError::TooManyWaiters),
        OpResult::Done,
        OpResult::Cancelled,
        OpResult::Tested(None),
        OpResult::Tested(Some(conflict)),
    ];
    let mut all = vec![
        Body::Transfer {
            inode: 1,
            snapshot: TableSnapshot { clock: 9, held, waiting },
            granted: vec![Token(9)],
        },
        Body::Transferred { inode: 1, to: MemberNo(3) },
        Body::TransferAck { inode: 1 },
        Body::DeadlockCheck(DeadlockCheck { waiter, owner: OWNER }),
        Body::QueryWaits { search: 2, owner: OWNER, only: Some(Token(9)) },
        Body::WaitCount { search: 2, requests: 3 },
        Body::Edges {
            search: 2,
            edges: vec![edge(WaitReason::Holds { since: 6 }), edge(WaitReason::QueuedAhead { position: 8 })],
            last: true,
        },
        Body::Abort { search: 2, token: Token(9) },
        Body::Resolved { search: 2 },
        Body::Report {
            held: vec![HeldReport { inode: 1, owner: OWNER, pid: 4, range: RANGE, kind: Kind::Write }],
            last: false,
        },
    ];
    all.extend(ops.iter().map(|op| Body::Forward { inode: 1, requester: MemberNo(3), op: op.clone() }));
    all.extend(ops.into_iter().map(|op| Body::Request { inode: 1, op }));
    all.extend(results.into_iter().map(|result| Body::Reply { token: Token(9), result }));
    all.extend([Body::Suspend { inode: 1 }, Body::Resume { inode: 1 }]);
    all
}

#[test]
fn messages_round_trip() {
    assert_round_trips(examples());
}

/// Any change to these bytes requires a new `PROTOCOL_VERSION`.
#[test]
fn wire_format_is_stable() {
    let op = TableOp::Downgrade { owner: OWNER, range: RANGE, to: None, token: Token(9) };
    assert_eq!(
        encode(Body::Forward { inode: 5, requester: MemberNo(3), op }),
        [11, 1, 5, 3, 1, 1, 7, 1, 2, 0, 9]
    );
    assert_eq!(checksum(examples()), 0xebc1_5001_ceed_cfdb);
}

#[test]
fn inverted_ranges_are_rejected() {
    let op =
        TableOp::Downgrade { owner: OWNER, range: Range { start: 2, end: 1 }, to: None, token: Token(9) };
    assert!(rejects(Body::Request { inode: 1, op }));
}

#[test]
fn clocks_and_list_lengths_are_bounded() {
    let transfer = |clock, grants| Body::Transfer {
        inode: 1,
        snapshot: TableSnapshot { clock, ..TableSnapshot::default() },
        granted: vec![Token(9); grants],
    };
    assert!(!rejects(transfer(CLOCK_MAX, TRANSFER_ITEMS_MAX)));
    assert!(rejects(transfer(CLOCK_MAX + 1, 0)));
    assert!(rejects(transfer(0, TRANSFER_ITEMS_MAX + 1)));
}

#[test]
fn corrupt_messages_cause_no_panic() {
    assert_survives_corruption::<LockProtocol>(4, examples());
}
