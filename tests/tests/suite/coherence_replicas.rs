//! Model checking of replicated pages. Any node may fail at any step, so the failures hit the home, the
//! owner, each replica and the requester. See "Replicas" in `scifs/src/coherence/PROTOCOL.md`.

use scifs_tests::model::explore::verify;
use scifs_tests::model::replicated::{
    combined_writers, first_write, invalidated_writer, invalidated_writers, lazy_writer, lazy_writers,
    one_writer, overwritten_diff, separate_roles, two_writers, writer_and_reader,
};
use scifs_tests::model::scopes::{bumping, crashing, expelling, leaving};
use scifs_tests::model::world::Scope;

const STATES_MAX: usize = 20_000_000;

/// The number of states visited per scope without `SCIFS_FULL=1`.
const STATES_SAMPLED: usize = 16_000;

/// A scope's name, and a function that creates it for a set of replicas.
type Program = (&'static str, fn(&[usize]) -> Scope);

const ONE_WRITER: Program = ("one writer", one_writer);
const LAZY_WRITER: Program = ("a lazy writer", lazy_writer);
const INVALIDATED_WRITER: Program = ("an invalidated writer", invalidated_writer);

const PAIRS: [&[usize]; 3] = [&[0, 1], &[0, 2], &[1, 2]];

fn check(programs: &[Program], replica_sets: &[&[usize]], disturb: impl Fn(Scope) -> Scope) {
    for (name, program) in programs {
        for replicas in replica_sets {
            let name = format!("{name}, replicas {replicas:?}");
            verify(&name, &disturb(program(replicas)), STATES_SAMPLED, STATES_MAX);
        }
    }
}

fn crashes(count: u8) -> impl Fn(Scope) -> Scope {
    move |scope| Scope { crashes: count, ..scope }
}

#[test]
fn a_crash_of_the_home_the_owner_a_replica_or_the_requester() {
    verify("separate roles", &crashes(1)(separate_roles()), STATES_SAMPLED, STATES_MAX);
    let programs: [Program; 3] = [
        ("a first write", first_write),
        ("a writer and a reader", writer_and_reader),
        ("two writers", two_writers),
    ];
    check(&programs, &PAIRS, crashes(1));
}

#[test]
fn a_crash_with_lazy_writers() {
    check(
        &[LAZY_WRITER, ("two lazy writers", lazy_writers), ("combined diffs", combined_writers)],
        &PAIRS,
        crashes(1),
    );
}

#[test]
fn diffs_survive_the_only_copy_that_received_them() {
    check(&[INVALIDATED_WRITER, ("an overwritten diff", overwritten_diff)], &PAIRS, crashes(1));
    verify("two invalidated writers", &crashing(invalidated_writers(), &[3]), STATES_SAMPLED, STATES_MAX);
}

#[test]
fn a_crash_with_slow_mappers_and_two_flushes() {
    check(&[LAZY_WRITER], &PAIRS[..1], |scope| Scope {
        sync_revoke: false,
        crashes: 1,
        ..scope.with_flushes(2)
    });
}

#[test]
fn a_second_crash_with_three_replicas() {
    check(&[ONE_WRITER, LAZY_WRITER, INVALIDATED_WRITER], &[&[0, 1, 2]], crashes(2));
}

#[test]
fn a_crash_and_another_epoch_change() {
    check(&[ONE_WRITER], &PAIRS[..1], |scope| bumping(crashing(scope, &[2])));
    check(&[INVALIDATED_WRITER], &PAIRS[1..2], |scope| bumping(crashing(scope, &[0])));
}

#[test]
fn a_crash_and_an_eviction() {
    check(&[ONE_WRITER, LAZY_WRITER], &PAIRS[..1], |scope| Scope { evictions: 1, crashes: 1, ..scope });
}

#[test]
fn a_crash_and_a_graceful_leave() {
    check(&[ONE_WRITER], &PAIRS, |scope| leaving(crashes(1)(scope)));
}

#[test]
fn a_crash_while_a_replica_is_replaced() {
    check(&[ONE_WRITER], &PAIRS[..2], |scope| crashes(1)(scope.retiring()));
}

#[test]
fn a_second_crash_during_a_repair() {
    check(&[ONE_WRITER], &PAIRS[2..], |scope| crashes(2)(scope.repairing()));
}

#[test]
fn a_replica_that_completes_after_the_writer_has_failed_rolls_its_write_back() {
    let mut scope = crashing(one_writer(&[2]).with_flushes(0).repairing(), &[2]);
    scope.replication.has_slow_jobs = true;
    verify("a late repair", &scope, STATES_MAX, STATES_MAX);
}

#[test]
fn an_expelled_node_does_not_undo_a_rollback() {
    check(&[ONE_WRITER], &PAIRS, |scope| expelling(scope, 1));
    check(&[LAZY_WRITER], &PAIRS[1..2], |scope| expelling(scope, 1));
}

#[test]
fn no_stale_copy_returns_after_the_last_replica_fails() {
    let holders_fail = |scope| expelling(Scope { may_fail: vec![1, 2], ..scope }, 1);
    check(&[ONE_WRITER], &[&[1]], holders_fail);
    check(&[ONE_WRITER], &PAIRS[2..], |scope| holders_fail(crashes(1)(scope.with_flushes(0))));
}
