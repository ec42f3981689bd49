//! Mutation tests for the invariants: each breaks one timing rule of `LEASES.md` and must be caught.

use std::time::Duration;

use scifs_tests::cluster::{Scenario, first_failure};
use scios::cluster::Timing;

/// Runs seeds until an invariant is violated, and returns its name.
fn caught(nodes: usize, mutate: impl FnOnce(&mut Timing)) -> &'static str {
    let mut scenario = Scenario::with_nodes(nodes);
    mutate(&mut scenario.timing);
    let (_, failure) =
        first_failure(1..=600, &|seed| scenario.simulate(seed)).expect("the mutation survived 600 seeds");
    failure.invariant
}

#[test]
fn a_lease_that_outlives_the_failure_timeout_is_caught() {
    assert_eq!(caught(3, |t| t.lease = t.failure * 3 / 2), "lease_ends_before_death");
}

#[test]
fn a_new_leader_that_does_not_wait_is_caught() {
    assert_eq!(caught(3, |t| t.leader_wait = Duration::ZERO), "lease_ends_before_death");
}

#[test]
fn a_read_lease_that_outlives_the_leader_lease_is_caught() {
    assert_eq!(caught(3, |t| t.read_lease_percent = 1000), "reads_are_fresh");
}

/// Overlapping leader leases show up either directly or as a stale read.
const TWO_LEADERS: [&str; 2] = ["no_split_brain", "reads_are_fresh"];

#[test]
fn a_leader_lease_that_outlives_the_vote_promises_is_caught() {
    assert!(TWO_LEADERS.contains(&caught(3, |t| t.leader_lease = t.promise * 20)));
}

#[test]
fn missing_vote_promises_are_caught() {
    let without = |t: &mut Timing| (t.promise, t.leader_lease) = (Duration::ZERO, t.failure);
    let invariant = caught(5, without);
    assert!(TWO_LEADERS.contains(&invariant), "{invariant}");
}
