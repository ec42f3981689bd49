//! Model checking of nodes with `role=client`. See "Clients" in `scifs/src/coherence/PROTOCOL.md`.

use scifs_tests::model::explore::{explore, verify};
use scifs_tests::model::host::Op;
use scifs_tests::model::replicated::{
    client_and_contributor_write, client_keeps_a_page, client_stores_lazily, client_writes, two_clients_write,
};
use scifs_tests::model::scopes::{
    bumping, cold, crashing, evicting, expelling, failure_free, leaving, leaving_and_crashing, page,
};
use scifs_tests::model::violation::Violation;
use scifs_tests::model::world::Scope;

const STATES_MAX: usize = 40_000_000;
const STATES_SAMPLED: usize = 20_000;

/// Has the lowest number, which the protocol would otherwise prefer as a supplier.
const READER: usize = 0;

/// Returns scopes in which a node that only reads may crash at any point.
fn scopes() -> [(&'static str, Scope); 4] {
    let reading = |nodes, operations| Scope {
        readers: vec![READER],
        ..crashing(failure_free(nodes, 1, operations), &[READER])
    };
    [
        ("the reader touches the page first", cold(reading(3, 1))),
        ("members evict", evicting(reading(3, 1), 2)),
        ("members read and write", reading(3, 2)),
        (
            "an epoch change interrupts a write",
            Scope {
                setup: vec![(1, Op::Write(page(0))), (READER, Op::Read(page(0)))],
                ..bumping(reading(3, 1))
            },
        ),
    ]
}

#[test]
fn crash_of_a_client_that_only_reads_loses_no_page() {
    for (name, scope) in scopes() {
        verify(name, &Scope { clients: vec![READER], ..scope }, STATES_SAMPLED, STATES_MAX);
    }
}

#[test]
fn crash_of_a_member_that_only_reads_can_lose_a_page() {
    for (name, scope) in scopes() {
        let violation = explore(&scope, STATES_MAX).expect_err(name).violation;
        assert!(matches!(violation, Violation::SpuriousLoss(_)), "{name}: {violation}");
    }
}

#[test]
fn member_leaves_although_a_client_reads_writes_and_evicts() {
    let scope = leaving(evicting(failure_free(3, 1, 1), 1));
    let scope = Scope { clients: vec![READER], may_fail: vec![1, 2], ..scope };
    verify("a member leaves", &scope, STATES_SAMPLED, STATES_MAX);
}

#[test]
fn failure_of_a_writing_client_rolls_back_only_its_unflushed_writes() {
    let scopes = [
        ("a client writes", client_writes()),
        ("a first write", Scope { setup: Vec::new(), ..client_writes() }),
        ("a contributor writes too", client_and_contributor_write()),
        ("a lazy page", client_stores_lazily()),
    ];
    for (name, scope) in scopes {
        let scope = crashing(scope, &[2]);
        verify(name, &bumping(scope.clone()), STATES_SAMPLED, STATES_MAX);
        verify(name, &expelling(Scope { crashes: 0, ..scope }, 1), STATES_SAMPLED, STATES_MAX);
    }
    let both_crash = Scope { crashes: 2, ..crashing(two_clients_write(), &[2, 3]) };
    verify("two clients", &both_crash, STATES_SAMPLED, STATES_MAX);
}

#[test]
fn departure_of_a_contributor_never_exposes_a_fallback() {
    let scope = crashing(client_and_contributor_write(), &[0, 1]);
    verify("a contributor crashes", &scope, STATES_SAMPLED, STATES_MAX);
    let scope = leaving(Scope { crashes: 0, ..scope.with_flushes(0) });
    verify("a contributor leaves", &scope, STATES_SAMPLED, STATES_MAX);
}

#[test]
fn crash_of_a_client_loses_no_page_before_or_after_a_contributor_has_left() {
    let scopes = [
        ("node 1 has the fallback", client_keeps_a_page()),
        (
            "the home has the fallback",
            Scope { setup: vec![(0, Op::Write(page(0)))], ..client_keeps_a_page() },
        ),
        ("a first write", Scope { setup: Vec::new(), ..client_keeps_a_page() }),
        ("the client writes again", client_writes().with_flushes(0)),
        ("a contributor writes too", client_and_contributor_write().with_flushes(0)),
        ("a lazy page", client_stores_lazily().with_flushes(0)),
    ];
    for (name, scope) in scopes {
        for contributor in [0, 1] {
            verify(name, &leaving_and_crashing(scope.clone(), contributor, 2), STATES_SAMPLED, STATES_MAX);
        }
    }
}
