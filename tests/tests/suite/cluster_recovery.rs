//! Forced recovery from a lost quorum, in virtual time.

use std::time::Duration;

use scifs_tests::cluster::{Rng, Setup, SimNode, World};
use scifs_tests::invariants::Event;
use scios::cluster::{Cluster, Predecessor, RecoveryState, Termination};
use scios::verbs::Fabric;
use scios::verbs::sim::SimConfig;

use super::cluster_membership::{LONG, cluster_of, cluster_with_clients, formed};

/// Simulated clusters start with odd IDs.
const RECOVERED: u64 = 2;

fn commands(node: &SimNode) -> Vec<u64> {
    node.cluster.machine(|machine| machine.commands().to_vec())
}

fn search(world: &mut World, host: usize, cluster: Option<u64>) -> RecoveryState {
    let state = |w: &World| w.nodes[host].cluster.with(Cluster::recovery);
    world.nodes[host].cluster.recover(cluster);
    assert!(world.run(LONG, |w| state(w) != RecoveryState::Searching).unwrap(), "{world:?}");
    state(world)
}

fn wait_until_recovered(world: &mut World, cluster: u64) {
    let recovered =
        |w: &World| w.nodes.iter().all(|n| n.crashed || (n.is_live() && n.cluster.view().cluster == cluster));
    assert!(
        world.run(LONG, |w| recovered(w) && w.is_converged() && w.has_all_voters()).unwrap(),
        "{world:?}"
    );
}

/// The crash hits while commands, and sometimes a voter change, are in flight and one survivor lags behind.
#[test]
fn survivors_continue_from_their_most_advanced_log() {
    for seed in 0..scios::sample_size(30, 300) {
        println!("seed {seed}");
        let mut rng = Rng::new(seed);
        let config = SimConfig {
            tick_ms: 25,
            delay_max_us: 5_000,
            crash_resets: rng.one_in(2),
            ..SimConfig::default()
        };
        let setup = Setup { voters_max: if rng.one_in(2) { 3 } else { 5 }, ..Setup::default() };
        let nodes = rng.between(2, 8) as usize;
        let mut world = formed(World::new(seed, config, setup), nodes);
        let ids: Vec<_> = world.nodes.iter().map(|node| node.id).collect();
        let voters = world.nodes[0].cluster.status().voters;
        let lagging = rng.between(1, nodes as u64) as usize;
        let candidates = ids.iter().filter(|id| voters.contains(id) && **id != ids[lagging]);
        let victims: Vec<_> = candidates.take(voters.len() / 2 + 1 + rng.between(0, 2) as usize).collect();
        if rng.one_in(2) {
            world.net.partition(&ids[..1], &[ids[lagging]]);
        }
        if victims.len() > 1 && rng.one_in(2) {
            world.node(*victims[1]).cluster.leave(None);
        }
        for command in 1..=3 {
            world.nodes[0].propose(command, LONG);
        }
        world.run(Duration::from_micros(rng.between(0, 40_000)), |_| false).unwrap();
        for id in victims {
            world.crash(*id);
        }
        let longest = world.nodes.iter().filter(|n| !n.crashed).map(commands).max().unwrap();

        // A second operator may run the command on another survivor.
        let other = world.nodes.iter().find(|n| !n.crashed).unwrap();
        if rng.one_in(3) {
            other.cluster.recover(Some(RECOVERED));
        }
        let unchanged = other.cluster.view().cluster;
        let refused = search(&mut world, lagging, Some(RECOVERED)) == RecoveryState::HasQuorum;
        wait_until_recovered(&mut world, if refused { unchanged } else { RECOVERED });
        assert!(commands(&world.nodes[lagging]).starts_with(&longest));

        world.net.heal();
        world.restart(0);
        world.nodes[lagging].propose(9, LONG);
        let applied = |w: &World| w.is_converged() && commands(&w.nodes[0]).contains(&9);
        assert!(world.run(LONG, applied).unwrap(), "{world:?}");
    }
}

#[test]
fn recovery_is_refused_while_a_new_leader_can_be_elected() {
    let mut world = cluster_of(3);
    assert_eq!(world.nodes[1].cluster.status().failures_tolerated, 1);
    world.crash(world.nodes[0].id);
    assert_eq!(search(&mut world, 1, Some(RECOVERED)), RecoveryState::HasQuorum);
}

/// The founder has expelled the survivor, so it neither dials it nor knows its address.
#[test]
fn old_cluster_that_kept_running_is_fenced_once_it_is_reachable() {
    let mut world = cluster_of(2);
    world.net.partition(&[world.nodes[0].id], &[world.nodes[1].id]);
    world.diverged.push(world.nodes.remove(0));
    assert!(world.run(LONG, |w| w.diverged[0].cluster.view().len() == 1).unwrap());
    search(&mut world, 0, Some(RECOVERED));
    wait_until_recovered(&mut world, RECOVERED);
    world.diverged[0].propose(1, LONG);
    world.run(LONG, |_| false).unwrap();

    world.net.heal();
    assert!(world.run(LONG, |w| w.diverged[0].end().is_some()).unwrap());
    let old = &world.diverged[0];
    let new = &world.nodes[0];
    assert!(matches!(old.end(), Some(Termination::Expelled { why }) if why.contains("scifs recover")));
    assert_ne!(old.cluster.view().cluster, RECOVERED);
    assert_eq!(old.cluster.with(Cluster::rejoin_addresses), [new.fabric.address()]);
    assert!(new.has_lease() && commands(new).is_empty());
    world.check(&Event::End).unwrap();
}

/// Checkpoints are compared by log index, so claiming more would let the majority's image be overwritten.
#[test]
fn recovery_claims_the_history_of_the_old_cluster_only_as_far_as_it_was_committed() {
    let mut world = cluster_of(3);
    let ids: Vec<_> = world.nodes.iter().map(|node| node.id).collect();
    assert_eq!(world.leader(), Some(ids[0]));
    world.run(Duration::from_secs(1), |_| false).unwrap();
    let old = world.nodes[0].cluster.view().cluster;
    let committed = world.nodes[0].cluster.applied();

    world.net.partition(&ids[..1], &ids[1..]);
    for command in 1..=20 {
        world.nodes[0].propose(command, LONG);
    }
    world.crash(ids[1]);
    world.crash(ids[2]);
    search(&mut world, 0, Some(RECOVERED));
    wait_until_recovered(&mut world, RECOVERED);
    assert_eq!(commands(&world.nodes[0]).len(), 20);
    assert_eq!(world.nodes[0].cluster.view().predecessors, [Predecessor { cluster: old, index: committed }]);
}

#[test]
fn client_does_not_lead_a_recovery_even_if_its_log_is_ahead() {
    let mut world = cluster_with_clients(2, 1);
    let [voter, client, member] = [0, 1, 2].map(|host| world.nodes[host].id);
    world.net.partition(&[voter], &[member]);
    world.nodes[0].propose(1, LONG);
    assert!(world.run(LONG, |w| commands(w.node(client)) == [1]).unwrap(), "{world:?}");
    world.crash(voter);
    // The recovery discards the command, so the invariants do not hold for those that have applied it.
    for _ in 0..2 {
        world.diverged.push(world.nodes.remove(0));
    }

    search(&mut world, 0, Some(RECOVERED));
    let has_recovered = |w: &World| {
        let status = w.node(member).cluster.status();
        status.view.cluster == RECOVERED && status.voters == [member] && w.diverged[1].end().is_some()
    };
    assert!(world.run(LONG, has_recovered).unwrap(), "{world:?}");
}
