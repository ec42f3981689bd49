//! Model checking of lazy pages: each program of `model::programs` with each kind of disturbance.

use scifs_tests::model::explore::verify;
use scifs_tests::model::programs::{large, small};
use scifs_tests::model::scopes::{bumping, crowded, expelling, leaving};
use scifs_tests::model::world::Scope;

const STATES_MAX: usize = 20_000_000;

/// The number of states visited per scope without `SCIFS_FULL=1`. Most scopes have fewer.
const STATES_SAMPLED: usize = 20_000;

fn check(programs: Vec<(&str, Scope)>, disturb: fn(Scope) -> Scope) {
    for (name, scope) in programs {
        verify(name, &disturb(scope), STATES_SAMPLED, STATES_MAX);
    }
}

#[test]
fn programs_see_released_stores() {
    check([small(), large()].concat(), |scope| scope);
}

#[test]
fn slow_mappers_and_releases() {
    check([small(), large()].concat(), |scope| Scope { sync_revoke: false, ..scope });
}

#[test]
fn background_flushes_protections_and_pins() {
    check(small(), |scope| Scope { background: scope.background + 1, ..scope });
}

#[test]
fn an_eviction() {
    check(small(), |scope| Scope { evictions: 1, ..scope });
}

#[test]
fn diffs_resent_in_a_new_epoch() {
    check(small(), bumping);
}

#[test]
fn a_crash_of_the_home_a_writer_or_a_reader() {
    check(small(), |scope| Scope { crashes: 1, ..scope });
}

#[test]
fn a_graceful_leave() {
    check(small(), leaving);
}

#[test]
fn an_expulsion() {
    check(small(), |scope| expelling(scope, 1));
}

#[test]
fn writers_of_a_crowded_page_are_invalidated_without_losing_stores() {
    check([small(), large()].concat(), |scope| crowded(Scope { sync_revoke: false, ..scope }));
}

#[test]
fn a_crash_while_a_page_is_crowded() {
    check(small(), |scope| crowded(Scope { crashes: 1, ..scope }));
}
