//! Model checking of readahead and of runs of pages: each program of `model::readahead` with each kind of
//! disturbance. Every run is also compared with its single pages.

use scifs_tests::model::explore::verify;
use scifs_tests::model::readahead;
use scifs_tests::model::scopes::{bumping, expelling, leaving};
use scifs_tests::model::world::Scope;

const STATES_MAX: usize = 20_000_000;

/// The number of states visited per scope without `SCIFS_FULL=1`.
const STATES_SAMPLED: usize = 10_000;

fn check(disturb: fn(Scope) -> Scope) {
    for (name, scope) in readahead::all() {
        verify(name, &disturb(scope), STATES_SAMPLED, STATES_MAX);
    }
}

#[test]
fn runs_behave_like_their_single_pages() {
    check(|scope| scope);
    check(|scope| Scope { sync_revoke: false, ..scope });
}

#[test]
fn an_eviction_from_a_chain() {
    check(|scope| Scope { evictions: 1, ..scope });
}

#[test]
fn a_crash_of_the_home_a_supplier_or_a_reader() {
    check(|scope| Scope { crashes: 1, ..scope });
}

#[test]
fn a_new_epoch_a_leave_or_an_expulsion() {
    check(bumping);
    check(leaving);
    check(|scope| expelling(scope, 1));
}
