//! Model checking of the coherence engine. See "Verification" in
//! `scifs/src/coherence/PROTOCOL.md`.

use scifs_tests::model::explore::verify;
use scifs_tests::model::scopes::{crash_and_restart, failure_free};
use scifs_tests::model::world::Scope;

/// Keeps the table of 8-byte fingerprints below 1 GiB.
const STATES_MAX: usize = 40_000_000;

/// The number of states visited per scope without `SCIFS_FULL=1`.
const STATES_SAMPLED: usize = 100_000;

fn check_scope(name: &str, scope: &Scope, states_min: usize) {
    if let Some(explored) = verify(name, scope, STATES_SAMPLED, STATES_MAX) {
        assert!(explored.states > states_min, "implausibly small state space");
    }
}

#[test]
fn three_nodes_two_pages_two_operations_each() {
    check_scope("3 nodes, 2 pages, 2 operations each", &failure_free(3, 2, 2), 500_000);
}

/// Explores the crash and restart of one node. Each node has its own test so that they run in parallel.
fn explore_crash_of(node: usize) {
    let (pages, states_min) = scios::sample_size((1, 10_000), (2, 1_000_000));
    let scope = Scope { may_fail: vec![node], ..crash_and_restart(3, pages, 1) };
    let name = format!("3 nodes, {pages} page(s), 1 operation each, node {node} crashes and restarts");
    check_scope(&name, &scope, states_min);
}

#[test]
fn crash_and_restart_of_node_0() {
    explore_crash_of(0);
}

#[test]
fn crash_and_restart_of_node_1() {
    explore_crash_of(1);
}

#[test]
fn crash_and_restart_of_node_2() {
    explore_crash_of(2);
}
