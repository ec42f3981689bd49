//! Randomized cluster simulation with partitions, crashes, restarts, pauses, clock drift, joins and leaves.
//! Every invariant in `tests/src/invariants` is checked after every event. `SCIFS_FULL=1` runs 2,100 seeds.

use scifs_tests::cluster::{Scenario, run_seeds};
use scios::sample_size;

#[test]
fn clusters_of_3_nodes_keep_every_invariant() {
    run_seeds("clusters_of_3_nodes_keep_every_invariant", &Scenario::with_nodes(3), sample_size(90, 900));
}

#[test]
fn clusters_of_5_nodes_keep_every_invariant() {
    run_seeds("clusters_of_5_nodes_keep_every_invariant", &Scenario::with_nodes(5), sample_size(70, 700));
}

#[test]
fn clusters_of_7_nodes_keep_every_invariant() {
    run_seeds("clusters_of_7_nodes_keep_every_invariant", &Scenario::with_nodes(7), sample_size(50, 500));
}
