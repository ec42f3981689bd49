//! Runs the futex protocol in simulated clusters with delays, interrupts, crashes and broken connections.
//!
//! `SCIFS_SEED=n` runs only seed n, and `SCIFS_SEEDS=n` runs n seeds.

use scifs::sync::futex::Mutation;
use scifs::sync::futex::limits::TREES_MAX;
use scifs_tests::futex::groups;
use scifs_tests::futex::scale::{LargeCluster, Parties};
use scifs_tests::futex::sim::{run, run_lockstep};
use scifs_tests::sync_sim::{assert_mutations_caught, run_seeds};

#[test]
fn no_wakeup_is_lost_and_barriers_release_atomically() {
    run_seeds(|seed| run(seed, None), &["woken", "passed_barrier", "interrupted"]);
}

#[test]
fn every_mutation_of_waits_is_caught() {
    let hints = [
        (Mutation::ForgetUnackedNotify, 331),
        (Mutation::IgnoreRetryFlag, 1115),
        (Mutation::OmitSleepState, 109),
    ];
    assert_mutations_caught(&Mutation::WAITS, &hints, run);
}

#[test]
fn barriers_break_exactly_when_a_party_dies() {
    run_seeds(
        |seed| groups::run(seed, None),
        &["regroupings", "first_round_deaths", "leaves", "deaths_in_trees"],
    );
}

#[test]
fn every_mutation_of_breaks_is_caught() {
    assert_mutations_caught(&Mutation::BREAKS, &[(Mutation::RecoverDeparturesLast, 862)], groups::run);
}

#[test]
fn trees_release_atomically_even_if_an_inner_node_crashes() {
    let events = ["tree_releases", "inner_node_crashes", "timed_out", "invalid_parties"];
    run_seeds(|seed| run_lockstep(seed, None), &events);
}

#[test]
fn every_mutation_of_trees_is_caught() {
    assert_mutations_caught(&Mutation::TREES, &[], run_lockstep);
}

#[test]
fn messages_of_the_busiest_node_do_not_grow_with_the_cluster() {
    for nodes in [64, 256, 1024] {
        for (kind, per_node) in [(Parties::Anonymous, 2), (Parties::Participants, 1)] {
            let mut cluster = LargeCluster::new(nodes);
            let rounds: Vec<_> = (0..5).map(|_| cluster.meet("phase", kind, per_node)).collect();
            println!("{nodes} nodes, {kind:?}: {rounds:?}");
            // The first two rounds use the queue. Then each link to a parent or child carries two messages.
            assert_eq!(rounds[2..], [6; 3], "{nodes} nodes, {kind:?}");
        }
    }
}

#[test]
fn gathering_waits_for_all_parties_and_costs_as_much_as_a_round() {
    let mut cluster = LargeCluster::new(64);
    for _ in 0..2 {
        cluster.meet("phase", Parties::Anonymous, 2);
    }
    for _ in 0..3 {
        assert_eq!(cluster.gather("phase", 2), 6);
        assert_eq!(cluster.meet("phase", Parties::Anonymous, 2), 6);
    }
}

#[test]
fn a_changed_group_gets_a_new_tree() {
    let mut cluster = LargeCluster::new(16);
    for (kind, per_node) in [(Parties::Anonymous, 1), (Parties::Anonymous, 3), (Parties::Participants, 3)] {
        let rounds: Vec<_> = (0..3).map(|_| cluster.meet("phase", kind, per_node)).collect();
        assert!(rounds[1] > 16 && rounds[2] == 6, "{rounds:?}");
        assert_eq!(cluster.trees_max(), 1);
    }
}

#[test]
fn idle_trees_are_bounded() {
    let mut cluster = LargeCluster::new(2);
    for name in 0..4 * TREES_MAX {
        for _ in 0..2 {
            cluster.meet(&name.to_string(), Parties::Anonymous, 1);
        }
    }
    assert_eq!(cluster.trees_max(), 2 * TREES_MAX);
    // The barrier whose tree was dissolved first still works.
    cluster.meet("0", Parties::Anonymous, 1);
}
