//! Founding, joining and stopping in virtual time. `scios/src/cluster/FOUNDING.md` has the rules.

use std::time::Duration;

use scifs_tests::cluster::{Restarts, World, first_failure, run_simulations};
use scifs_tests::invariants::across_clusters;
use scios::NodeId;
use scios::cluster::{Address, ClusterPhase, DataVersion, Discovery, JoinError, SavePoint, Termination};
use scios::sample_size;
use scios::verbs::Fabric;

use super::cluster_membership::{LONG, cluster_of};

const THREE: Restarts = Restarts { listed: 3, unlisted: 0, has_disks: false, ignores_silence: false };

#[test]
fn restarts_during_partitions_never_yield_two_clusters() {
    run_simulations("restarts_during_partitions", sample_size(40, 2_000), &|seed| THREE.simulate(seed));
}

#[test]
fn machines_with_disks_find_unlisted_members_and_start_from_the_newest_data() {
    let plan = Restarts { listed: 2, unlisted: 2, has_disks: true, ..THREE };
    run_simulations("machines_with_disks", sample_size(40, 2_000), &|seed| plan.simulate(seed));
}

#[test]
fn taking_silence_for_absence_is_caught() {
    let plan = Restarts { ignores_silence: true, ..THREE };
    let (_, failure) = first_failure(1..=200, &|seed| plan.simulate(seed)).expect("the mutation survived");
    assert_eq!(failure.invariant, "one_cluster");
}

fn addresses(world: &World) -> Vec<Address> {
    world.nodes.iter().map(|node| Address::new(&node.fabric.address())).collect()
}

fn waiting_for(world: &World, host: usize) -> String {
    world.nodes[host].cluster.with(|cluster| cluster.waiting_for()).expect("the node is not waiting")
}

fn ids(world: &World) -> Vec<NodeId> {
    world.nodes.iter().map(|node| node.id).collect()
}

#[test]
fn a_restarted_founder_waits_for_silent_members_and_names_them() {
    let mut world = cluster_of(3);
    let cluster = world.nodes[0].cluster.view().cluster;
    let ids = ids(&world);
    world.net.partition(&ids[..1], &ids[1..]);
    world.restart_with(0, Discovery { listed: addresses(&world), ..Discovery::default() });
    world.run(world.setup.timeout + LONG, |_| false).unwrap();
    let message = waiting_for(&world, 0);
    assert!(message.contains("sim-2:7000, sim-3:7000") && message.contains("found_without="), "{message}");
    world.net.heal();
    assert!(world.run(LONG, World::is_converged).unwrap(), "{world:?}");
    assert_eq!(world.nodes[0].cluster.view().cluster, cluster);
}

#[test]
fn a_founder_without_a_list_waits_for_remembered_members_that_have_been_replaced() {
    let mut world = cluster_of(2);
    let remembered = addresses(&world)[1..].to_vec();
    for host in 0..2 {
        world.add();
        assert!(
            world.run(LONG, |world| world.is_converged() && world.has_all_voters()).unwrap(),
            "{world:?}"
        );
        world.nodes[host].leaving = true;
        world.nodes[host].cluster.leave(None);
        assert!(world.run(LONG, |world| world.nodes[host].end().is_some()).unwrap(), "{world:?}");
        world.crash(world.nodes[host].id);
    }
    let cluster = world.nodes[2].cluster.view().cluster;
    world.invariants = across_clusters();
    world.restart_with(0, Discovery { remembered, ..Discovery::default() });
    world.run(LONG, |_| false).unwrap();
    let message = waiting_for(&world, 0);
    assert!(message.contains("waiting for sim-2:7000") && message.contains("refused"), "{message}");

    world.restart_with(1, Discovery { listed: addresses(&world)[2..].to_vec(), ..Discovery::default() });
    assert!(world.run(LONG, World::is_converged).unwrap(), "{world:?}");
    assert_eq!(world.nodes[0].cluster.view().cluster, cluster);
}

#[test]
fn a_dead_machine_that_is_declared_on_one_node_holds_up_no_other() {
    let mut world = cluster_of(3);
    let listed = addresses(&world);
    for id in ids(&world) {
        world.crash(id);
    }
    world.invariants = across_clusters();
    let data = DataVersion { generation: 1, index: 1 };
    world.restart_with(0, Discovery { listed: listed.clone(), ..Discovery::default() });
    world.restart_with(1, Discovery { listed: listed.clone(), data, ..Discovery::default() });
    assert!(!world.run(LONG, World::is_converged).unwrap());
    world.restart_with(0, Discovery { dead: listed[2..].to_vec(), listed, ..Discovery::default() });
    assert!(world.run(LONG, World::is_converged).unwrap(), "{world:?}");
    assert_eq!(world.nodes[0].cluster.view().member_by_number(1).unwrap().id, world.nodes[1].id);
}

#[test]
fn a_node_advises_declaring_only_machines_that_are_not_declared_dead_yet() {
    let mut world = cluster_of(3);
    let listed = addresses(&world);
    let ids = ids(&world);
    world.net.partition(&ids[..1], &ids[1..]);
    world.restart_with(0, Discovery { dead: vec![listed[1].clone()], listed, ..Discovery::default() });
    let names_dead_machine = |world: &World| {
        let message = world.nodes[0].cluster.with(|cluster| cluster.waiting_for());
        message.is_some_and(|message| message.contains("found_without=sim-2:7000"))
    };
    assert!(!world.run(LONG, names_dead_machine).unwrap());
    let message = waiting_for(&world, 0);
    assert!(message.contains("found_without=sim-3:7000"), "{message}");
}

/// Cuts off the first of three members. The others expel it, save their data and restart.
fn restart_majority_without_first(is_final: bool) -> World {
    let mut world = cluster_of(3);
    let ids = ids(&world);
    world.net.partition(&ids[..1], &ids[1..]);
    assert!(world.run(LONG, |world| world.nodes[1].cluster.view().len() == 2).unwrap(), "{world:?}");
    let cluster = world.nodes[1].cluster.view().cluster;
    let index = world.nodes[1].cluster.applied();
    let discovery = Discovery {
        listed: addresses(&world),
        data: DataVersion { generation: 1, index },
        saved: Some(SavePoint { cluster, index, is_final }),
        ..Discovery::default()
    };
    world.invariants = across_clusters();
    world.restart_with(1, discovery.clone());
    world.restart_with(2, discovery);
    world.net.heal();
    world
}

#[test]
fn a_member_that_missed_the_end_of_its_cluster_does_not_hold_up_the_next() {
    let mut world = restart_majority_without_first(true);
    let former_cluster = Some(world.nodes[0].cluster.view().cluster);
    assert!(world.run(LONG, |world| world.nodes[0].end().is_some()).unwrap(), "{world:?}");
    assert!(matches!(world.nodes[0].end(), Some(Termination::Expelled { .. })), "{world:?}");
    // The daemon now tries to rejoin.
    world.restart_with(0, Discovery { listed: addresses(&world), former_cluster, ..Discovery::default() });
    let is_serving = |world: &World| world.nodes[1..].iter().all(|node| node.has_lease());
    assert!(world.run(LONG, is_serving).unwrap(), "{world:?}");
}

#[test]
fn recovery_is_not_advised_on_a_member_that_missed_a_checkpoint() {
    let mut world = restart_majority_without_first(false);
    // The cluster has not ended, so it may be running elsewhere.
    assert!(!world.run(LONG, |world| world.nodes[0].end().is_some()).unwrap(), "{world:?}");
    let message = waiting_for(&world, 1);
    assert!(message.starts_with("sim-1:7000 was cut off") && !message.contains("recover"), "{message}");
}

#[test]
fn a_node_that_reaches_two_clusters_becomes_a_member_of_one() {
    let mut world = cluster_of(1);
    world.invariants.clear();
    world.add_named("other", Vec::new());
    world.run(Duration::from_secs(1), |_| false).unwrap();
    let joiner = world.add();
    let counts =
        |world: &World| world.nodes[..2].iter().filter(|n| n.cluster.view().contains(joiner)).count();
    assert!(!world.run(LONG, |world| counts(world) == 2).unwrap(), "{world:?}");
    assert_eq!(counts(&world), 1);
}

#[test]
fn an_expelled_node_does_not_join_another_cluster() {
    let mut world = cluster_of(2);
    world.setup.timeout = Duration::from_secs(5);
    let former_cluster = Some(world.nodes[0].cluster.view().cluster + 1);
    world.restart_with(1, Discovery { listed: addresses(&world), former_cluster, ..Discovery::default() });
    assert!(world.run(LONG, |world| world.nodes[1].end().is_some()).unwrap(), "{world:?}");
    let Some(Termination::JoinFailed(JoinError::TimedOut { why, .. })) = world.nodes[1].end() else {
        panic!("{world:?}")
    };
    assert!(why.contains("another cluster than the one that expelled this node"), "{why}");
}

#[test]
fn a_stopping_cluster_admits_nobody_until_it_runs_again() {
    let mut world = cluster_of(2);
    let set_phase = |world: &mut World, phase, newest| {
        world.nodes[1].cluster.set_phase(phase, newest);
        world.run(Duration::from_secs(1), |_| false).unwrap();
        world.nodes[0].cluster.view().phase
    };
    assert_eq!(set_phase(&mut world, ClusterPhase::Stopping, 2), ClusterPhase::Stopping);
    world.add();
    assert!(!world.run(LONG, World::is_converged).unwrap());
    assert!(waiting_for(&world, 2).contains("is shutting down"));
    set_phase(&mut world, ClusterPhase::Running, 0);
    assert!(world.run(LONG, World::is_converged).unwrap(), "{world:?}");

    // The new member has not saved its data.
    assert_eq!(set_phase(&mut world, ClusterPhase::Ended, 2), ClusterPhase::Running);
    assert_eq!(set_phase(&mut world, ClusterPhase::Ended, 3), ClusterPhase::Ended);
    assert_eq!(set_phase(&mut world, ClusterPhase::Running, 0), ClusterPhase::Ended);
}
