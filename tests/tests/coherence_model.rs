//! Exhaustive model checking of the coherence engine. See "Verification" in
//! `scifs/src/coherence/PROTOCOL.md`.

use scifs_tests::model::explore::explore;
use scifs_tests::model::scopes::{crash_and_restart, failure_free};
use scifs_tests::model::world::Scope;

/// Keeps the table of 8-byte fingerprints below 1 GiB.
const STATES_MAX: usize = 40_000_000;

fn explore_all(name: &str, scope: &Scope, states_min: usize) {
    match explore(scope, STATES_MAX) {
        Ok(explored) => {
            println!("{name}: {explored:?}");
            assert!(explored.states > states_min, "implausibly small state space");
        }
        Err(counterexample) => panic!("{name}: {counterexample}"),
    }
}

#[test]
fn three_nodes_two_pages_two_operations_each() {
    explore_all("3 nodes, 2 pages, 2 operations each", &failure_free(3, 2, 2), 500_000);
}

/// Explores the crash and restart of one node. Each node has its own test so that they run in parallel.
fn explore_crash_of(node: usize) {
    let (pages, states_min) = scios::sample_size((1, 10_000), (2, 1_000_000));
    let scope = Scope { may_fail: vec![node], ..crash_and_restart(3, pages, 1) };
    let name = format!("3 nodes, {pages} page(s), 1 operation each, node {node} crashes and restarts");
    explore_all(&name, &scope, states_min);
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
