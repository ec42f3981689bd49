//! Membership by example, in virtual time: founding, joining, refusals, death, leaving, and life without a quorum.

use std::time::Duration;

use scifs_tests::cluster::{Setup, World};
use scios::NodeId;
use scios::cluster::{Ended, JoinError, ProposeError, Quorum, Rejection, Standing};
use scios::verbs::Fabric;
use scios::verbs::sim::SimConfig;

const LONG: Duration = Duration::from_secs(30);

fn world(setup: Setup) -> World {
    World::new(7, SimConfig { tick_ms: 10, ..SimConfig::default() }, setup)
}

/// A world with so many members, all voters in place.
fn cluster_of(nodes: usize) -> World {
    formed(world(Setup::default()), nodes)
}

fn formed(mut world: World, nodes: usize) -> World {
    (0..nodes).for_each(|_| {
        world.add();
    });
    let formed = world.run(LONG, |w| w.is_converged() && w.has_all_voters()).unwrap();
    assert!(formed, "{world:?}");
    world
}

fn standing(world: &World, id: NodeId) -> Standing {
    world.node(id).cluster.status().standing
}

#[test]
fn one_node_is_a_cluster_of_one_and_serves_at_once() {
    let mut world = world(Setup::default());
    let id = world.add();
    let started = world.net.now();
    assert!(world.run(LONG, |w| standing(w, id) == Standing::Serving).unwrap());
    let took = world.net.now().since(started);
    assert!(took < Duration::from_millis(50), "took {took:?}");
    assert_eq!(world.node(id).cluster.view().member(id).unwrap().number, 1);
}

#[test]
fn the_first_three_vote_and_five_when_configured() {
    for (voters_max, nodes, expected) in [(3, 2, 1), (3, 6, 3), (5, 4, 3), (5, 7, 5)] {
        let mut world = world(Setup { voters_max, ..Setup::default() });
        let ids: Vec<_> = (0..nodes).map(|_| world.add()).collect();
        let voters = |w: &World| w.node(ids[0]).cluster.status().voters;
        let settled = |w: &World| w.is_converged() && voters(w).len() == expected;
        assert!(world.run(LONG, settled).unwrap(), "{voters_max} {nodes}: {world:?}");
        assert!(voters(&world).contains(&ids[0]));
    }
}

/// The renewal that it sent on waking was lost with a connection that the others had given up, and the next came too late.
#[test]
fn who_stands_still_for_less_than_the_failure_timeout_stays_a_member() {
    let mut world = cluster_of(5);
    for round in 0..45 {
        let id = world.nodes[4].id;
        world.net.pause(id);
        let pause = Duration::from_millis(1_000 + 10 * round);
        world.run(pause, |_| false).unwrap();
        world.net.resume(id);
        world.run(Duration::from_secs(4), |_| false).unwrap();
        assert_eq!(world.nodes[4].end(), None, "after {pause:?}");
        assert_eq!(standing(&world, id), Standing::Serving);
    }
}

/// While the voters change, those of before have to agree too. A founder that was killed as soon as all others served, which is
/// a little earlier than that, took the cluster with it.
#[test]
fn the_founder_may_die_as_soon_as_all_say_that_the_voters_are_settled() {
    for seed in 0..50 {
        let mut world = World::new(seed, SimConfig { tick_ms: 10, ..SimConfig::default() }, Setup::default());
        let founder = world.add();
        (0..2).for_each(|_| {
            world.add();
        });
        let settled = |w: &World| {
            w.nodes.iter().map(|n| n.cluster.status()).all(|s| s.voters_settled && s.view.len() == 3)
        };
        assert!(world.run(LONG, settled).unwrap(), "{world:?}");
        world.crash(founder);
        let went_on = world.run(LONG, |w| w.is_converged() && !w.nodes[1].cluster.view().contains(founder));
        assert!(went_on.unwrap(), "seed {seed}: {world:?}");
    }
}

/// A leader that leaves has another member vote instead. That one had died a moment before, and so had a voter: nobody could decide any more.
#[test]
fn a_leader_leaves_while_a_voter_and_the_next_one_are_silent() {
    for moment in 0..20 {
        let config = SimConfig { tick_ms: 10, crash_resets: false, ..SimConfig::default() };
        let mut world = formed(World::new(7, config, Setup::default()), 7);
        let leader = world.leader().unwrap();
        let votes = |w: &World, id| w.node(leader).cluster.status().voters.contains(&id);
        let members = world.node(leader).cluster.view();
        let ids: Vec<NodeId> = members.members().map(|member| member.id).filter(|id| *id != leader).collect();
        let voter = ids.iter().copied().find(|id| votes(&world, *id)).unwrap();
        let next = ids.iter().copied().find(|id| !votes(&world, *id)).unwrap();
        world.crash(voter);
        world.run(Duration::from_millis(50 * moment), |_| false).unwrap();
        world.crash(next);
        world.run(Duration::from_millis(50), |_| false).unwrap();
        world.node(leader).cluster.leave(None);
        let went_on = world.run(LONG, |w| w.node(leader).end().is_some() && w.is_converged());
        assert!(went_on.unwrap(), "{moment}: {world:?}");
    }
}

#[test]
fn a_second_node_of_one_name_is_refused_with_a_sentence_that_says_so() {
    let mut world = cluster_of(2);
    let join = vec![world.nodes[1].fabric.address()];
    let twin = world.add_named("node-1", join);
    assert!(world.run(LONG, |w| w.node(twin).end().is_some()).unwrap());
    let Some(Ended::JoinFailed(why)) = world.node(twin).end() else { panic!("{world:?}") };
    assert!(matches!(&why, JoinError::Rejected(Rejection::NameTaken { .. })), "{why:?}");
    assert!(why.to_string().contains("two nodes of one name"), "{why}");
}

#[test]
fn a_node_that_runs_anew_at_its_address_is_taken_in_once_its_old_lease_has_ended() {
    let mut world = cluster_of(3);
    world.crash(world.nodes[2].id);
    world.restart(2);
    let started = world.net.now();
    assert!(world.run(LONG, World::is_converged).unwrap(), "{world:?}");
    let took = world.net.now().since(started);
    assert!(took > world.setup.timing.lease / 2 && took < world.setup.timing.failure * 2, "took {took:?}");
    assert_eq!(world.nodes[2].cluster.view().member(world.nodes[2].id).unwrap().number, 4);
}

#[test]
fn joining_what_is_no_member_ends_in_a_sentence_that_says_what_it_is() {
    let mut world = world(Setup { patience: Duration::from_secs(5), ..Setup::default() });
    let stranger = world.net.add_stranger();
    let misled = world.add_named("misled", vec![stranger]);
    let lost = world.add_named("lost", vec!["sim-99:7000".into()]);
    let gone = world.add_named("gone", Vec::new());
    let join = vec![world.node(gone).fabric.address()];
    world.crash(gone);
    let early = world.add_named("early", join);
    let join = vec![world.node(early).fabric.address()];
    let follower = world.add_named("follower", join);
    let ended = |w: &World| w.nodes.iter().all(|n| n.crashed || n.end().is_some());
    assert!(world.run(LONG, ended).unwrap(), "{world:?}");
    for (id, words) in [
        (misled, "does not answer as a SciFS node"),
        (lost, "sim-99:7000"),
        (early, "is a node listening there?"),
        (follower, "not a member of a cluster itself; start one node without join= first"),
    ] {
        let Some(Ended::JoinFailed(why)) = world.node(id).end() else { panic!("{world:?}") };
        assert!(why.to_string().contains(words), "{why}");
    }
}

/// What the one had the other waited for, until somebody mended the network.
#[test]
fn of_two_members_that_lose_each_other_the_younger_goes() {
    let mut world = cluster_of(4);
    let ids: Vec<_> = world.nodes.iter().map(|node| node.id).collect();
    let leader = world.nodes.iter().position(|node| node.cluster.status().leader == Some(node.id)).unwrap();
    let mut others: Vec<_> = (0..4).filter(|at| *at != leader).collect();
    others.sort_by_key(|at| world.nodes[leader].cluster.view().member(ids[*at]).unwrap().number);
    let (older, younger) = (others[0], others[2]);
    world.nodes[older].cluster.reach(ids[younger]);
    world.run(Duration::from_secs(1), |_| false).unwrap();
    // A short cut does no harm.
    world.net.partition(&[ids[older]], &[ids[younger]]);
    world.run(world.setup.timing.failure * 3 / 4, |_| false).unwrap();
    world.net.heal();
    world.run(world.setup.timing.failure * 5, |_| false).unwrap();
    assert!(world.nodes.iter().all(|node| node.end().is_none()), "{world:?}");

    world.net.partition(&[ids[older]], &[ids[younger]]);
    let gone = |w: &World| w.nodes[younger].end().is_some();
    assert!(world.run(world.setup.timing.failure * 4, gone).unwrap(), "{world:?}");
    assert!(others[..2].iter().all(|at| standing(&world, ids[*at]) == Standing::Serving), "{world:?}");
}

#[test]
fn a_dead_member_is_removed_within_the_failure_timeout_and_a_little() {
    let mut world = cluster_of(5);
    for victim in [4, 1, 0] {
        let id = world.nodes[victim].id;
        world.crash(id);
        let crashed = world.net.now();
        assert!(world.run(LONG, World::is_converged).unwrap(), "{world:?}");
        let took = world.net.now().since(crashed);
        // Once for the silence, and at most once more where the leader died and its successor has to wait.
        assert!(took <= world.setup.timing.failure * 5 / 2, "member {victim} took {took:?}");
    }
}

#[test]
fn nobody_loses_its_lease_when_the_leader_dies() {
    let mut world = cluster_of(5);
    world.run(Duration::from_secs(1), |_| false).unwrap();
    let leader = world.leader().unwrap();
    world.crash(leader);
    let others: Vec<_> = world.nodes.iter().map(|n| n.id).filter(|id| *id != leader).collect();
    let anybody_isolated = |w: &World| others.iter().any(|id| !w.node(*id).cluster.may_act());
    assert!(!world.run(Duration::from_secs(10), anybody_isolated).unwrap(), "{world:?}");
    assert!(world.is_converged(), "{world:?}");
}

#[test]
fn without_a_majority_the_rest_stops_acting_says_why_and_leaves_nobody_waiting() {
    let mut world = cluster_of(3);
    let last = world.nodes[2].id;
    world.crash(world.nodes[0].id);
    world.crash(world.nodes[1].id);
    world.node(last).propose(1, Duration::from_secs(4));
    assert!(world.run(LONG, |w| !w.node(last).cluster.may_act()).unwrap());
    assert!(world.run(LONG, |w| w.calls()[0].ended.is_some()).unwrap(), "a command waits for ever");
    let why = world.calls()[0].ended.clone().unwrap().1.unwrap_err();
    assert!(matches!(&why, ProposeError::NoQuorum { .. }), "{why:?}");
    assert!(why.to_string().contains("1 of 3 voters are connected"), "{why}");
    let status = world.node(last).cluster.status();
    assert_eq!(status.standing, Standing::Isolated);
    assert!(matches!(status.quorum, Quorum::Lost { .. }), "{}", status.quorum);
    assert_eq!(status.view.len(), 3, "it still tells whom it knew");
}

#[test]
fn a_node_that_stood_still_for_long_acts_no_more_and_learns_that_it_was_removed() {
    let mut world = cluster_of(3);
    let id = world.nodes[1].id;
    world.net.pause(id);
    assert!(world.run(LONG, |w| !w.nodes[0].cluster.view().contains(id)).unwrap());
    world.net.resume(id);
    assert!(!world.node(id).cluster.may_act(), "its lease has ended while it stood still");
    assert!(world.run(LONG, |w| matches!(w.node(id).end(), Some(Ended::Expelled { .. }))).unwrap());
    world.restart(1);
    assert!(world.run(LONG, World::is_converged).unwrap(), "{world:?}");
}

#[test]
fn members_leave_in_order_the_leader_too_down_to_the_last() {
    let mut world = cluster_of(4);
    for left in (1..=4).rev() {
        assert!(world.run(LONG, |w| w.leader().is_some()).unwrap());
        let leader = world.leader().unwrap();
        let began = world.net.now();
        world.node(leader).cluster.leave(None);
        assert!(!world.node(leader).cluster.may_act(), "who leaves acts no more");
        assert!(world.run(LONG, |w| w.node(leader).end().is_some()).unwrap(), "{left}: {world:?}");
        assert_eq!(world.node(leader).end(), Some(Ended::Left { orderly: true }));
        let took = world.net.now().since(began);
        assert!(took < world.setup.timing.failure, "with {left} members it took {took:?}");
        world.crash(leader);
    }
}

#[test]
fn what_members_announce_is_known_to_all() {
    let mut world = cluster_of(5);
    for (at, node) in world.nodes.iter().enumerate() {
        node.cluster.announce(1000 + at as u64, at as u32);
    }
    let known = |w: &World| {
        w.nodes.iter().all(|n| {
            let said = n.cluster.status().announcements;
            w.nodes.iter().enumerate().all(|(at, m)| {
                said.iter().any(|a| a.member == m.id && a.free == 1000 + at as u64 && a.load == at as u32)
            })
        })
    };
    assert!(world.run(LONG, known).unwrap(), "{world:?}");
}

#[test]
fn one_seed_is_one_run() {
    let digest = || {
        let mut world = cluster_of(3);
        world.crash(world.nodes[1].id);
        world.restart(1);
        world.run(Duration::from_secs(5), |_| false).unwrap();
        (world.net.trace_digest(), world.net.events())
    };
    assert_eq!(digest(), digest());
}

/// Proposes commands of one member, one after the other, for a second; says how often these members could read meanwhile.
fn reads_while_proposing(world: &mut World, proposer: NodeId, readers: [NodeId; 2]) -> [usize; 2] {
    let mut reads = [0; 2];
    for command in 0..200 {
        world.node(proposer).propose(command, LONG);
        assert!(world.run(LONG, |w| w.calls().iter().all(|call| call.ended.is_some())).unwrap());
        for (reads, reader) in reads.iter_mut().zip(readers) {
            *reads += usize::from(world.node(reader).cluster.is_up_to_date());
        }
        world.run(Duration::from_millis(5), |_| false).unwrap();
    }
    reads
}

/// Whether others could read what was changed too early is what an invariant looks at in each step.
#[test]
fn who_alone_changes_something_reads_its_own_replica_meanwhile_and_others_ask_the_leader() {
    let mut world = cluster_of(3);
    let leader = world.leader().unwrap();
    let others: Vec<_> = world.nodes.iter().map(|n| n.id).filter(|id| *id != leader).collect();
    let [own, other] = reads_while_proposing(&mut world, others[0], [others[0], others[1]]);
    assert!(own > 150 && other < 10, "of 200 times {own} and {other}");
    let [first, second] = reads_while_proposing(&mut world, leader, [others[0], others[1]]);
    assert!(first < 10 && second < 10, "of 200 times {first} and {second}");
}

#[test]
fn a_command_that_was_given_up_may_still_be_applied_so_its_proposer_does_not_read_past_it() {
    let slow = SimConfig { delay_min_us: 30_000, delay_max_us: 30_000, tick_ms: 10, ..SimConfig::default() };
    let mut world = formed(World::new(7, slow, Setup::default()), 2);
    let leader = world.leader().unwrap();
    let member = world.nodes.iter().map(|n| n.id).find(|id| *id != leader).unwrap();
    let reads = |w: &World| w.node(member).cluster.is_up_to_date();
    assert!(world.run(LONG, reads).unwrap());
    world.node(member).propose(1, Duration::from_millis(1));
    assert!(world.run(LONG, |w| w.calls()[0].ended.is_some()).unwrap());
    let applied = |w: &World| w.node(member).cluster.with(|c| c.machine().commands() == [1]);
    assert!(
        !applied(&world) && world.run(LONG, applied).unwrap(),
        "an invariant looks who could read meanwhile"
    );
    world.node(member).propose(2, LONG);
    assert!(world.run(LONG, reads).unwrap(), "nothing can come of the first one any more");
}

#[test]
fn a_state_of_megabytes_reaches_a_new_member_in_parts() {
    let words = 3 << 17;
    let mut world = world(Setup { ballast: words, ..Setup::default() });
    let first = world.add();
    assert!(world.run(LONG, World::is_converged).unwrap());
    world.node(first).propose(1, Duration::from_secs(1));
    world.add();
    world.add();
    assert!(world.run(LONG, |w| w.is_converged() && w.has_all_voters()).unwrap(), "{world:?}");
    for node in &world.nodes {
        assert_eq!(node.cluster.with(|c| c.machine().commands().to_vec()), [1]);
    }
}

#[test]
fn a_member_that_gets_twenty_megabytes_over_a_slow_network_joins_however_long_it_takes_and_acts_only_then() {
    // A state of 20 MB at 10 MB/s, and no more than one second of patience for joining.
    let patience = Duration::from_secs(1);
    let slow = SimConfig { tick_ms: 10, bytes_per_us: 10, ..SimConfig::default() };
    let setup = Setup { ballast: 20_000_000 / 8, patience, ..Setup::default() };
    let mut world = World::new(7, slow, setup);
    let first = world.add();
    assert!(world.run(LONG, World::is_converged).unwrap());
    let (began, term) = (world.net.now(), world.node(first).cluster.with(|c| c.leading()));
    let late = world.add();
    let knows = |w: &World| !w.node(late).cluster.with(|c| c.machine().commands().is_empty());
    // More commands meanwhile than the log keeps otherwise: they must not make the snapshot worthless.
    for burst in 0..150 {
        (1..=40).for_each(|n| world.node(first).propose(burst * 40 + n, Duration::from_secs(1)));
        world.run(Duration::from_millis(10), |_| false).unwrap();
    }
    assert!(!knows(&world), "it takes longer");
    let serves_blindly = |w: &World| w.node(late).cluster.may_act() && !knows(w);
    let mut blind = false;
    let joined = |w: &World| {
        blind |= serves_blindly(w);
        w.is_converged()
    };
    assert!(world.run(LONG, joined).unwrap(), "{world:?}");
    assert!(!blind, "it acted without the state");
    let took = world.net.now().since(began);
    assert!(knows(&world) && took > 2 * patience && took < 3 * patience, "once is enough: {took:?}");
    world.run(Duration::from_secs(1), |_| false).unwrap();
    assert_eq!(world.node(late).cluster.with(|c| c.machine().commands().len()), 6000);
    assert_eq!(world.node(late).cluster.view().departures, 0, "nobody was given up meanwhile");
    assert_eq!(world.node(first).cluster.with(|c| c.leading()), term, "no election");
}

#[test]
fn members_that_do_not_vote_are_connected_once_one_reaches_for_the_other_and_again_after_a_cut() {
    let mut world = cluster_of(5);
    let voters = world.nodes[0].cluster.status().voters;
    let others: Vec<_> = world.nodes.iter().map(|n| n.id).filter(|id| !voters.contains(id)).collect();
    let [one, other] = others[..] else { panic!("two of five don't vote: {others:?}") };
    let connected = |w: &World| w.node(one).cluster.with(|c| c.is_connected(other));
    // They joined through each other; after that nothing needs the connection.
    world.node(one).fabric.disconnect(other);
    world.run(Duration::from_secs(5), |_| false).unwrap();
    assert!(!connected(&world), "nobody needs it");
    assert!(!world.node(one).cluster.reach(other));
    assert!(world.run(Duration::from_millis(100), connected).unwrap());
    assert!(world.node(one).cluster.reach(other));
    world.node(one).fabric.disconnect(other);
    assert!(world.run(LONG, |w| !connected(w)).unwrap());
    assert!(world.run(Duration::from_secs(1), connected).unwrap(), "it is kept up");
}
