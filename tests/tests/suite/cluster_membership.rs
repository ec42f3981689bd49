//! Membership scenarios in virtual time: bootstrap, joining, rejection, crashes, leaving and quorum loss.

use std::time::Duration;

use scifs_tests::cluster::{Setup, World};
use scios::NodeId;
use scios::cluster::{JoinError, ProposeError, Quorum, Rejection, Standing, Termination};
use scios::verbs::Fabric;
use scios::verbs::sim::SimConfig;

pub(crate) const LONG: Duration = Duration::from_secs(30);

fn world(setup: Setup) -> World {
    World::new(7, SimConfig { tick_ms: 10, ..SimConfig::default() }, setup)
}

/// Returns a converged cluster with a settled voter set.
pub(crate) fn cluster_of(nodes: usize) -> World {
    formed(world(Setup::default()), nodes)
}

pub(crate) fn formed(mut world: World, nodes: usize) -> World {
    for _ in 0..nodes {
        world.add();
    }
    let formed = world.run(LONG, |w| w.is_converged() && w.has_all_voters()).unwrap();
    assert!(formed, "{world:?}");
    world
}

fn standing(world: &World, id: NodeId) -> Standing {
    world.node(id).cluster.status().standing
}

#[test]
fn single_node_cluster_serves_immediately() {
    let mut world = world(Setup::default());
    let id = world.add();
    let started = world.net.now();
    assert!(world.run(LONG, |w| standing(w, id) == Standing::Serving).unwrap());
    let took = world.net.now().since(started);
    assert!(took < Duration::from_millis(50), "took {took:?}");
    assert_eq!(world.node(id).cluster.view().member(id).unwrap().number, 1);
}

#[test]
fn voter_count_follows_cluster_size_and_configured_maximum() {
    for (voters_max, nodes, expected) in [(3, 2, 1), (3, 6, 3), (5, 4, 3), (5, 7, 5)] {
        let mut world = world(Setup { voters_max, ..Setup::default() });
        let ids: Vec<_> = (0..nodes).map(|_| world.add()).collect();
        let voters = |w: &World| w.node(ids[0]).cluster.status().voters;
        let settled = |w: &World| w.is_converged() && voters(w).len() == expected;
        assert!(world.run(LONG, settled).unwrap(), "{voters_max} {nodes}: {world:?}");
        assert!(voters(&world).contains(&ids[0]));
    }
}

/// The first renewal after a pause can be lost on a connection that the peer has already closed. It must be
/// retried as soon as the node reconnects.
#[test]
fn pause_shorter_than_the_failure_timeout_does_not_expel_a_member() {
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

/// Members start serving before joint consensus ends, while the founder is still the only outgoing voter.
/// `voters_settled` must not be reported until the cluster can survive the founder's crash.
#[test]
fn cluster_survives_a_founder_crash_once_voters_are_settled() {
    for seed in 0..scios::sample_size(20, 50) {
        let mut world = World::new(seed, SimConfig { tick_ms: 10, ..SimConfig::default() }, Setup::default());
        let founder = world.add();
        for _ in 0..2 {
            world.add();
        }
        let settled = |w: &World| {
            w.nodes.iter().map(|n| n.cluster.status()).all(|s| s.voters_settled && s.view.len() == 3)
        };
        assert!(world.run(LONG, settled).unwrap(), "{world:?}");
        world.crash(founder);
        let recovered = world.run(LONG, |w| w.is_converged() && !w.nodes[1].cluster.view().contains(founder));
        assert!(recovered.unwrap(), "seed {seed}: {world:?}");
    }
}

/// A leaving leader must not promote a crashed learner: with one voter also down, that loses the quorum.
#[test]
fn leader_can_leave_while_a_voter_and_its_replacement_are_down() {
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
        let recovered = world.run(LONG, |w| w.node(leader).end().is_some() && w.is_converged());
        assert!(recovered.unwrap(), "{moment}: {world:?}");
    }
}

/// Returns a cluster in which a crash is silent, like a power failure.
fn cluster_without_resets(nodes: usize) -> World {
    let config = SimConfig { tick_ms: 10, crash_resets: false, ..SimConfig::default() };
    formed(World::new(7, config, Setup::default()), nodes)
}

#[test]
fn learners_that_just_crashed_are_not_promoted() {
    let mut world = cluster_without_resets(2);
    world.run(Duration::from_millis(100), |_| false).unwrap();
    world.crash(world.nodes[1].id);
    let third = world.add();
    assert!(world.run(LONG, |w| w.node(third).has_lease()).unwrap());
    world.run(Duration::from_millis(100), |_| false).unwrap();
    world.crash(third);
    assert!(world.run(LONG, World::is_converged).unwrap(), "{world:?}");
}

#[test]
fn leaving_leader_does_not_make_a_crashed_member_the_only_voter() {
    for (crashed, after_ms) in [(1, 0), (2, 0), (1, 100), (2, 100)] {
        let mut world = cluster_without_resets(3);
        world.run(Duration::from_millis(after_ms), |_| false).unwrap();
        world.crash(world.nodes[crashed].id);
        world.nodes[0].cluster.leave(None);
        assert!(world.run(LONG, World::is_converged).unwrap(), "{world:?}");
    }
}

/// A leader gives up its lease before a transfer. If the only voter that stays then crashes, the leader must
/// step down: without a lease it can never remove that voter and promote a learner.
#[test]
fn cluster_survives_a_leadership_transfer_to_its_crashed_last_candidate() {
    for successor in 0..3 {
        let mut world = cluster_without_resets(5);
        world.nodes[0].cluster.leave(None);
        assert!(world.run(LONG, |w| w.leader().is_none()).unwrap(), "{world:?}");
        let voters = world.nodes[0].cluster.status().voters;
        let mut candidates: Vec<_> = voters.into_iter().filter(|id| *id != world.nodes[0].id).collect();
        world.crash(candidates.remove(successor));
        for id in candidates.iter() {
            world.node(*id).cluster.leave(None);
        }
        let only_the_learner_remains = |w: &World| w.nodes.iter().filter(|n| n.is_live()).count() == 1;
        let recovered = world.run(LONG, |w| only_the_learner_remains(w) && w.is_converged());
        assert!(recovered.unwrap(), "{successor}: {world:?}");
    }
}

#[test]
fn duplicate_name_is_rejected_with_a_clear_error() {
    let mut world = cluster_of(2);
    let join = vec![world.nodes[1].fabric.address()];
    let duplicate = world.add_named("node-1", join);
    assert!(world.run(LONG, |w| w.node(duplicate).end().is_some()).unwrap());
    let Some(Termination::JoinFailed(why)) = world.node(duplicate).end() else { panic!("{world:?}") };
    assert!(matches!(&why, JoinError::Rejected(Rejection::NameTaken { .. })), "{why:?}");
    assert!(why.to_string().contains("duplicate node name"), "{why}");
}

#[test]
fn restarted_node_is_admitted_after_its_old_lease_expires() {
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
fn joining_through_a_non_member_fails_with_a_specific_error() {
    let mut world = world(Setup { timeout: Duration::from_secs(5), ..Setup::default() });
    let foreign_server = world.net.add_foreign_server();
    let misconfigured = world.add_named("misled", vec![foreign_server]);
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
        (misconfigured, "is not a SciFS node"),
        (lost, "sim-99:7000"),
        (early, "is a node listening there?"),
        (follower, "not a member of a cluster itself; start one node without join= first"),
    ] {
        let Some(Termination::JoinFailed(why)) = world.node(id).end() else { panic!("{world:?}") };
        assert!(why.to_string().contains(words), "{why}");
    }
}

/// Otherwise each would wait for the other's pages until the network is repaired.
#[test]
fn partial_partition_expels_the_newer_member() {
    let mut world = cluster_of(4);
    let ids: Vec<_> = world.nodes.iter().map(|node| node.id).collect();
    let leader = world.nodes.iter().position(|node| node.cluster.status().leader == Some(node.id)).unwrap();
    let mut others: Vec<_> = (0..4).filter(|at| *at != leader).collect();
    others.sort_by_key(|at| world.nodes[leader].cluster.view().member(ids[*at]).unwrap().number);
    let older = others[0];
    let younger = others[2];
    world.nodes[older].cluster.keep_connected(ids[younger]);
    world.run(Duration::from_secs(1), |_| false).unwrap();
    // A brief partition expels neither.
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
fn crashed_member_is_removed_in_bounded_time() {
    let mut world = cluster_of(5);
    for victim in [4, 1, 0] {
        let id = world.nodes[victim].id;
        world.crash(id);
        let crashed = world.net.now();
        assert!(world.run(LONG, World::is_converged).unwrap(), "{world:?}");
        let took = world.net.now().since(crashed);
        // One failure timeout for detection, plus the successor's grace period if the leader crashed.
        assert!(took <= world.setup.timing.failure * 5 / 2, "member {victim} took {took:?}");
    }
}

#[test]
fn member_leases_survive_a_leader_crash() {
    let mut world = cluster_of(5);
    world.run(Duration::from_secs(1), |_| false).unwrap();
    let leader = world.leader().unwrap();
    world.crash(leader);
    let others: Vec<_> = world.nodes.iter().map(|n| n.id).filter(|id| *id != leader).collect();
    let any_isolated = |w: &World| others.iter().any(|id| !w.node(*id).cluster.has_lease());
    assert!(!world.run(Duration::from_secs(10), any_isolated).unwrap(), "{world:?}");
    assert!(world.is_converged(), "{world:?}");
}

#[test]
fn quorum_loss_stops_serving_and_fails_pending_commands() {
    let mut world = cluster_of(3);
    let last = world.nodes[2].id;
    world.crash(world.nodes[0].id);
    world.crash(world.nodes[1].id);
    world.node(last).propose(1, Duration::from_secs(4));
    assert!(world.run(LONG, |w| !w.node(last).cluster.has_lease()).unwrap());
    assert!(world.run(LONG, |w| w.calls()[0].ended.is_some()).unwrap(), "the command never completed");
    let why = world.calls()[0].ended.clone().unwrap().1.unwrap_err();
    assert!(matches!(&why, ProposeError::NoQuorum { .. }), "{why:?}");
    assert!(why.to_string().contains("1 of 3 voters are connected"), "{why}");
    let status = world.node(last).cluster.status();
    assert_eq!(status.standing, Standing::Isolated);
    assert!(matches!(status.quorum, Quorum::Lost { .. }), "{}", status.quorum);
    assert_eq!(status.view.len(), 3, "the last view must remain available");
}

#[test]
fn long_pause_expires_the_lease_and_expels_the_node() {
    let mut world = cluster_of(3);
    let id = world.nodes[1].id;
    world.net.pause(id);
    assert!(world.run(LONG, |w| !w.nodes[0].cluster.view().contains(id)).unwrap());
    world.net.resume(id);
    assert!(!world.node(id).cluster.has_lease(), "the lease must expire during the pause");
    assert!(world.run(LONG, |w| matches!(w.node(id).end(), Some(Termination::Expelled { .. }))).unwrap());
    world.restart(1);
    assert!(world.run(LONG, World::is_converged).unwrap(), "{world:?}");
}

#[test]
fn successive_leaders_leave_gracefully_down_to_the_last_member() {
    let mut world = cluster_of(4);
    for left in (1..=4).rev() {
        assert!(world.run(LONG, |w| w.leader().is_some()).unwrap());
        let leader = world.leader().unwrap();
        let began = world.net.now();
        world.node(leader).cluster.leave(None);
        assert!(!world.node(leader).cluster.has_lease(), "a leaving node must release its lease");
        assert!(world.run(LONG, |w| w.node(leader).end().is_some()).unwrap(), "{left}: {world:?}");
        assert_eq!(world.node(leader).end(), Some(Termination::Left { orderly: true }));
        let took = world.net.now().since(began);
        assert!(took < world.setup.timing.failure, "with {left} members it took {took:?}");
        world.crash(leader);
    }
}

#[test]
fn member_with_an_outdated_handover_stays_until_it_repeats_it() {
    for host in 0..4 {
        let mut world = cluster_of(4);
        let leaver = world.nodes[host].id;
        let other = world.nodes[(host + 1) % 4].id;
        let view = world.node(leaver).cluster.view();
        world.node(leaver).cluster.report_message_loss(view.departures);
        world.node(leaver).cluster.leave(Some(view.departures));
        let ended = world.run(world.setup.timing.failure * 4, |w| w.node(leaver).end().is_some());
        assert!(!ended.unwrap() && world.node(other).cluster.view().contains(leaver), "{host}: {world:?}");
        world.node(leaver).cluster.leave(Some(view.departures + 1));
        let removed =
            |w: &World| w.node(leaver).end().is_some() && !w.node(other).cluster.view().contains(leaver);
        assert!(world.run(LONG, removed).unwrap(), "{host}: {world:?}");
        assert_eq!(world.node(leaver).end(), Some(Termination::Left { orderly: true }));
        assert_eq!(world.node(other).cluster.view().handed_over, view.member(leaver).map(|m| m.number));
    }
}

#[test]
fn announcements_reach_every_member() {
    let mut world = cluster_of(5);
    for (at, node) in world.nodes.iter().enumerate() {
        node.cluster.announce(1000 + at as u64, at as u32, Default::default());
    }
    let known = |w: &World| {
        w.nodes.iter().all(|n| {
            let announcements = n.cluster.status().announcements;
            w.nodes.iter().enumerate().all(|(at, m)| {
                announcements
                    .iter()
                    .any(|a| a.member == m.id && a.free == 1000 + at as u64 && a.load == at as u32)
            })
        })
    };
    assert!(world.run(LONG, known).unwrap(), "{world:?}");
}

#[test]
fn simulation_is_deterministic() {
    let digest = || {
        let mut world = cluster_of(3);
        world.crash(world.nodes[1].id);
        world.restart(1);
        world.run(Duration::from_secs(5), |_| false).unwrap();
        (world.net.trace_digest(), world.net.events())
    };
    assert_eq!(digest(), digest());
}

/// Proposes 200 commands in sequence. Returns how often each reader could read locally between them.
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

/// The `reads_are_fresh` invariant checks at every step that these reads are not stale.
#[test]
fn only_the_sole_proposer_keeps_its_read_lease() {
    let mut world = cluster_of(3);
    let leader = world.leader().unwrap();
    let others: Vec<_> = world.nodes.iter().map(|n| n.id).filter(|id| *id != leader).collect();
    let [own, other] = reads_while_proposing(&mut world, others[0], [others[0], others[1]]);
    assert!(own > 150 && other < 10, "local reads out of 200: {own} and {other}");
    let [first, second] = reads_while_proposing(&mut world, leader, [others[0], others[1]]);
    assert!(first < 10 && second < 10, "local reads out of 200: {first} and {second}");
}

#[test]
fn timed_out_command_blocks_local_reads_until_it_is_superseded() {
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
        "the command must be applied after it timed out"
    );
    world.node(member).propose(2, LONG);
    assert!(world.run(LONG, reads).unwrap(), "reads must resume after a later command");
}

#[test]
fn large_snapshot_reaches_new_members_in_chunks() {
    let words = 3 << 17;
    let mut world = world(Setup { snapshot_padding: words, ..Setup::default() });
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
fn slow_snapshot_extends_the_join_timeout_and_delays_serving() {
    // A 20 MB snapshot at 10 MB/s, with a join timeout of one second.
    let timeout = Duration::from_secs(1);
    let slow = SimConfig { tick_ms: 10, bytes_per_us: 10, ..SimConfig::default() };
    let setup = Setup { snapshot_padding: 20_000_000 / 8, timeout, ..Setup::default() };
    let mut world = World::new(7, slow, setup);
    let first = world.add();
    assert!(world.run(LONG, World::is_converged).unwrap());
    let began = world.net.now();
    let term = world.node(first).cluster.with(|c| c.leader_term());
    let late = world.add();
    let has_state = |w: &World| !w.node(late).cluster.with(|c| c.machine().commands().is_empty());
    // Propose more entries than the log normally retains. Compaction must not invalidate the snapshot.
    for burst in 0..150 {
        for n in 1..=40 {
            world.node(first).propose(burst * 40 + n, Duration::from_secs(1));
        }
        world.run(Duration::from_millis(10), |_| false).unwrap();
    }
    assert!(!has_state(&world), "the snapshot arrived too early for this test");
    let serves_without_state = |w: &World| w.node(late).cluster.has_lease() && !has_state(w);
    let mut served_early = false;
    let joined = |w: &World| {
        served_early |= serves_without_state(w);
        w.is_converged()
    };
    assert!(world.run(LONG, joined).unwrap(), "{world:?}");
    assert!(!served_early, "the node served before it had the state");
    let took = world.net.now().since(began);
    assert!(has_state(&world) && took > 2 * timeout && took < 3 * timeout, "expected one transfer: {took:?}");
    world.run(Duration::from_secs(1), |_| false).unwrap();
    assert_eq!(world.node(late).cluster.with(|c| c.machine().commands().len()), 6000);
    assert_eq!(world.node(late).cluster.view().departures, 0, "a member was removed");
    assert_eq!(world.node(first).cluster.with(|c| c.leader_term()), term, "unexpected election");
}

#[test]
fn learners_connect_on_demand_and_reconnect_after_a_disconnect() {
    let mut world = cluster_of(5);
    let voters = world.nodes[0].cluster.status().voters;
    let others: Vec<_> = world.nodes.iter().map(|n| n.id).filter(|id| !voters.contains(id)).collect();
    let [one, other] = others[..] else { panic!("expected two learners: {others:?}") };
    let connected = |w: &World| w.node(one).cluster.with(|c| c.is_connected(other));
    // They connected while joining, but the cluster itself no longer needs the connection.
    world.node(one).fabric.disconnect(other);
    world.run(Duration::from_secs(5), |_| false).unwrap();
    assert!(!connected(&world), "an unneeded connection was reopened");
    assert!(!world.node(one).cluster.keep_connected(other));
    assert!(world.run(Duration::from_millis(100), connected).unwrap());
    assert!(world.node(one).cluster.keep_connected(other));
    world.node(one).fabric.disconnect(other);
    assert!(world.run(LONG, |w| !connected(w)).unwrap());
    assert!(world.run(Duration::from_secs(1), connected).unwrap(), "the nodes did not reconnect");
}

/// Returns a cluster of `members`, which `clients` have joined after the first of them.
pub(crate) fn cluster_with_clients(members: usize, clients: usize) -> World {
    let mut world = cluster_of(1);
    world.setup.starts_clients = true;
    let mut world = formed(world, clients);
    world.setup.starts_clients = false;
    formed(world, members - 1)
}

#[test]
fn clients_never_vote_and_may_all_fail_at_once() {
    let mut world = cluster_with_clients(3, 4);
    let ids: Vec<_> = world.nodes.iter().map(|node| node.id).collect();
    let voters =
        |world: &World| std::collections::BTreeSet::from_iter(world.nodes[6].cluster.status().voters);
    assert_eq!(voters(&world), [ids[0], ids[5], ids[6]].into());

    // A client does not replace a voter that has failed.
    world.crash(ids[0]);
    assert!(world.run(LONG, |w| w.is_converged() && w.has_all_voters()).unwrap(), "{world:?}");
    assert!(voters(&world).is_subset(&[ids[5], ids[6]].into()));

    for id in &ids[1..5] {
        world.crash(*id);
    }
    assert!(world.run(LONG, World::is_converged).unwrap(), "{world:?}");
    let view = world.nodes[6].cluster.view();
    assert_eq!(Vec::from_iter(view.awaited().map(|absent| absent.id)), [ids[0]]);
}

#[test]
fn clients_that_cannot_reach_a_member_are_expelled_in_its_place() {
    let mut world = cluster_with_clients(3, 2);
    let ids: Vec<_> = world.nodes.iter().map(|node| node.id).collect();
    // This member is newer than the clients, and will have more broken links than either.
    let (clients, member) = (&ids[1..3], ids[4]);
    for &client in clients {
        world.node(member).cluster.keep_connected(client);
        world.node(client).cluster.keep_connected(member);
    }
    world.net.partition(clients, &[member]);
    let are_gone = |w: &World| {
        assert_eq!(standing(w, member), Standing::Serving);
        clients.iter().all(|client| w.node(*client).end().is_some())
    };
    assert!(world.run(world.setup.timing.failure * 4, are_gone).unwrap(), "{world:?}");
}

#[test]
fn client_does_not_found_a_cluster() {
    let mut world = world(Setup { starts_clients: true, ..Setup::default() });
    let id = world.add();
    assert!(!world.run(Duration::from_secs(5), |w| standing(w, id) == Standing::Serving).unwrap());
}
