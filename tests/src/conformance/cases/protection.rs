//! Memory protection: a peer can access only what it was granted. A violation closes the offender's
//! connection and affects no other peer.

use std::sync::Arc;

use scios::limits::{GRANTS_MAX, PAGE_BYTES};
use scios::memory::Region;
use scios::verbs::{DownReason, FabricError, OpError, Operation, RemoteKey, RemoteSlice, Rights};

use crate::conformance::harness::{Harness, Node, filled, pattern, region};

const PAGE: u64 = PAGE_BYTES as u64;

/// An owner with three pages. The offender is granted the middle page, and a bystander is granted all three.
struct Fixture<'l, 'w> {
    harness: &'l Harness<'w>,
    owner: Arc<Node>,
    offender: Arc<Node>,
    bystander: Arc<Node>,
    memory: Arc<Region>,
    key: RemoteKey,
    bystander_key: RemoteKey,
}

impl<'l, 'w> Fixture<'l, 'w> {
    fn new(harness: &'l Harness<'w>, rights: Rights) -> Self {
        let (owner, offender, bystander) = (harness.node(), harness.node(), harness.node());
        harness.connect(&offender, &owner);
        harness.connect(&bystander, &owner);
        let memory = region(3 * PAGE);
        memory.whole().write_from(&[0xaa; 3 * PAGE_BYTES]).expect("in range");
        let middle = memory.slice(PAGE, PAGE_BYTES).expect("in range");
        let key = owner.fabric.grant(offender.id, &middle, rights, owner.grant_expiry()).expect("grant");
        let bystander_key = owner
            .fabric
            .grant(bystander.id, &memory.whole(), Rights::ALL, owner.grant_expiry())
            .expect("grant");
        Self { harness, owner, offender, bystander, memory, key, bystander_key }
    }

    /// Checks that the operation is denied, disconnects the offender and has no other effect.
    fn assert_denied(&self, operation: &Operation<'_>) {
        self.harness.post(&self.offender, self.owner.id, 1, operation);
        let result = self.harness.result(&self.offender, self.owner.id, 1);
        // A `Place` may still complete successfully, since its `Done` only means that the source can be
        // reused.
        if !(matches!(operation, Operation::Place { .. }) && result.is_ok()) {
            assert_eq!(result, Err(OpError::Denied));
        }
        let reason = self.harness.wait_down(&self.offender, self.owner.id);
        assert_eq!(reason, DownReason::Denied);
        self.harness.wait_down(&self.owner, self.offender.id);
        assert_eq!(self.owner.message_count(self.offender.id), 0);
        let untouched = self.memory.whole().to_vec().iter().all(|byte| *byte == 0xaa);
        assert!(untouched, "memory was changed by an operation that was denied");
        self.assert_bystander_unaffected();
    }

    fn assert_bystander_unaffected(&self) {
        let add = Operation::FetchAdd { at: self.bystander_key.slice(0, 8), add: 0 };
        let op = self.bystander.done_count(self.owner.id) as u64;
        let found = self.harness.run(&self.bystander, self.owner.id, op, &add);
        assert_eq!(found, Ok(u64::from_le_bytes([0xaa; 8])));
        self.harness.round_trip(&self.bystander, &self.owner);
        assert_eq!((self.bystander.downs(self.owner.id), self.owner.downs(self.bystander.id)), (0, 0));
    }

    fn assert_read_denied(&self, from: RemoteSlice) {
        self.assert_denied(&Operation::Read {
            from,
            into: region(2 * PAGE).slice(0, from.bytes).expect("in range"),
        });
    }

    fn assert_write_denied(&self, into: RemoteSlice) {
        self.assert_denied(&Operation::Write { from: &[filled(&vec![0x55; into.bytes])], into });
    }
}

const ATOMIC: Rights = Rights { read: false, write: false, atomic: true };

pub(super) fn a_read_without_permission_is_denied(harness: &Harness<'_>) {
    let fixture = Fixture::new(harness, Rights::WRITE);
    fixture.assert_read_denied(fixture.key.slice(0, 64));
}

pub(super) fn a_write_without_permission_is_denied(harness: &Harness<'_>) {
    for rights in [Rights::READ, ATOMIC] {
        let fixture = Fixture::new(harness, rights);
        fixture.assert_write_denied(fixture.key.slice(0, 64));
    }
}

pub(super) fn a_place_without_permission_is_denied(harness: &Harness<'_>) {
    let fixture = Fixture::new(harness, Rights::READ);
    let from = [filled(&[0x55; PAGE_BYTES])];
    fixture.assert_denied(&Operation::Place {
        head: b"must not be delivered",
        from: &from,
        into: fixture.key.slice(0, PAGE_BYTES),
    });
}

pub(super) fn an_atomic_without_permission_is_denied(harness: &Harness<'_>) {
    let fixture = Fixture::new(harness, Rights { read: true, write: true, atomic: false });
    fixture.assert_denied(&Operation::FetchAdd { at: fixture.key.slice(0, 8), add: 1 });
    let fixture = Fixture::new(harness, Rights { read: true, write: true, atomic: false });
    let expected = u64::from_le_bytes([0xaa; 8]);
    fixture.assert_denied(&Operation::CompareAndSwap { at: fixture.key.slice(0, 8), expected, new: 0 });
}

pub(super) fn a_read_beyond_the_end_is_denied(harness: &Harness<'_>) {
    let fixture = Fixture::new(harness, Rights::ALL);
    fixture.assert_read_denied(fixture.key.slice(PAGE, 1));
}

pub(super) fn a_write_across_the_end_is_denied(harness: &Harness<'_>) {
    let fixture = Fixture::new(harness, Rights::ALL);
    fixture.assert_write_denied(fixture.key.slice(PAGE - 1, 2));
}

/// Uses an offset that wraps around to the byte before the grant.
pub(super) fn a_write_before_the_beginning_is_denied(harness: &Harness<'_>) {
    let fixture = Fixture::new(harness, Rights::ALL);
    fixture.assert_write_denied(fixture.key.slice(1u64.wrapping_neg(), 1));
}

pub(super) fn a_forged_key_cannot_extend_a_grant(harness: &Harness<'_>) {
    let fixture = Fixture::new(harness, Rights::ALL);
    let moved = RemoteKey { base: fixture.key.base.wrapping_sub(PAGE), bytes: 3 * PAGE, ..fixture.key };
    fixture.assert_read_denied(moved.slice(0, PAGE_BYTES));
    let fixture = Fixture::new(harness, Rights::ALL);
    let longer = RemoteKey { bytes: 2 * PAGE, ..fixture.key };
    fixture.assert_write_denied(longer.slice(0, 2 * PAGE_BYTES));
}

pub(super) fn an_unknown_key_is_denied(harness: &Harness<'_>) {
    let fixture = Fixture::new(harness, Rights::ALL);
    let unknown = RemoteKey { key: fixture.key.key ^ 0x5a5a, ..fixture.key };
    fixture.assert_read_denied(unknown.slice(0, 8));
}

pub(super) fn an_expired_grant_is_denied(harness: &Harness<'_>) {
    let fixture = Fixture::new(harness, Rights::READ);
    let until = fixture.owner.fabric.now() + std::time::Duration::from_millis(50);
    let page = fixture.memory.slice(PAGE, PAGE_BYTES).expect("in range");
    let key = fixture.owner.fabric.grant(fixture.offender.id, &page, Rights::ALL, until).expect("grant");
    harness.wait("the grant to expire", || fixture.owner.fabric.now() > until);
    // A backend may defer expiry until its next tick.
    let ticks = fixture.owner.recorder.ticks() + 2;
    harness.wait("two ticks", || fixture.owner.recorder.ticks() >= ticks);
    fixture.assert_write_denied(key.slice(0, 8));
}

pub(super) fn a_revoked_grant_is_denied(harness: &Harness<'_>) {
    let fixture = Fixture::new(harness, Rights::ALL);
    let add = Operation::FetchAdd { at: fixture.key.slice(0, 8), add: 0 };
    assert!(harness.run(&fixture.offender, fixture.owner.id, 9, &add).is_ok());
    fixture.owner.fabric.revoke(fixture.offender.id, &fixture.key);
    fixture.assert_write_denied(fixture.key.slice(0, 8));
}

pub(super) fn a_deregistered_region_is_denied(harness: &Harness<'_>) {
    let fixture = Fixture::new(harness, Rights::ALL);
    let other = region(PAGE);
    other.whole().write_from(&[0xaa; PAGE_BYTES]).expect("in range");
    let key = fixture
        .owner
        .fabric
        .grant(fixture.offender.id, &other.whole(), Rights::ALL, fixture.owner.grant_expiry())
        .expect("grant");
    fixture.owner.fabric.deregister(other.id());
    fixture.assert_write_denied(key.slice(0, PAGE_BYTES));
    assert_eq!(other.whole().to_vec(), [0xaa; PAGE_BYTES]);
}

pub(super) fn the_key_of_another_peer_is_denied(harness: &Harness<'_>) {
    let fixture = Fixture::new(harness, Rights::ALL);
    fixture.assert_write_denied(fixture.bystander_key.slice(0, 8));
}

pub(super) fn disconnect_revokes_grants(harness: &Harness<'_>) {
    let fixture = Fixture::new(harness, Rights::ALL);
    fixture.offender.fabric.disconnect(fixture.owner.id);
    harness.wait_down(&fixture.owner, fixture.offender.id);
    harness.wait_down(&fixture.offender, fixture.owner.id);
    harness.connect(&fixture.offender, &fixture.owner);
    harness.post(
        &fixture.offender,
        fixture.owner.id,
        1,
        &Operation::FetchAdd { at: fixture.key.slice(0, 8), add: 1 },
    );
    assert_eq!(harness.result(&fixture.offender, fixture.owner.id, 1), Err(OpError::Denied));
    assert!(fixture.memory.whole().to_vec().iter().all(|byte| *byte == 0xaa));
    fixture.assert_bystander_unaffected();
}

pub(super) fn grant_requires_a_connected_peer(harness: &Harness<'_>) {
    let (a, b) = (harness.node(), harness.node());
    let refused = a.fabric.grant(b.id, &region(PAGE).whole(), Rights::ALL, a.grant_expiry());
    assert!(matches!(refused, Err(FabricError::NotConnected(peer)) if peer == b.id), "{refused:?}");
}

pub(super) fn a_peer_can_reconnect_after_a_violation(harness: &Harness<'_>) {
    let fixture = Fixture::new(harness, Rights::READ);
    fixture.assert_write_denied(fixture.key.slice(0, 64));
    harness.connect(&fixture.offender, &fixture.owner);
    let (_, key) = fixture.owner.grant_region(fixture.offender.id, 8, Rights::ALL);
    let add = Operation::FetchAdd { at: key.slice(0, 8), add: 1 };
    assert_eq!(harness.run(&fixture.offender, fixture.owner.id, 2, &add), Ok(0));
    fixture.assert_bystander_unaffected();
}

pub(super) fn grants_are_bounded_and_revoke_frees_a_slot(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let word = region(8).whole();
    let grant = || a.fabric.grant(b.id, &word, Rights::READ, a.grant_expiry());
    let first = grant().expect("grant");
    for _ in 1..GRANTS_MAX {
        grant().expect("grant");
    }
    let refused = grant();
    assert!(matches!(refused, Err(FabricError::Grants { max: GRANTS_MAX })), "{refused:?}");
    a.fabric.revoke(b.id, &first);
    let last = grant().expect("grant after revoke");
    let read = Operation::Read { from: last.slice(0, 8), into: region(8).whole() };
    assert_eq!(harness.run(&b, a.id, 1, &read), Ok(0));
}

pub(super) fn memory_can_be_registered_and_deregistered_repeatedly(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let (granted, local) = (region(PAGE), region(PAGE));
    for op in 0..20 {
        b.fabric.register(&granted).expect("register");
        a.fabric.register(&local).expect("register");
        a.fabric.register(&local).expect("register again");
        let key = b.fabric.grant(a.id, &granted.whole(), Rights::ALL, b.grant_expiry()).expect("grant");
        let bytes = pattern(op, PAGE_BYTES);
        local.whole().write_from(&bytes).expect("in range");
        let write = Operation::Write { from: &[local.whole()], into: key.slice(0, PAGE_BYTES) };
        assert_eq!(harness.run(&a, b.id, op, &write), Ok(0));
        assert!(granted.whole().to_vec() == bytes);
        a.fabric.deregister(local.id());
        b.fabric.deregister(granted.id());
        granted.punch(0, PAGE).expect("punch");
        assert!(granted.whole().to_vec() == [0; PAGE_BYTES]);
    }
    assert_eq!((a.downs(b.id), b.downs(a.id)), (0, 0));
}
