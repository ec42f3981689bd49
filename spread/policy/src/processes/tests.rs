//! Runs simulated jobs, and tests the table with single reviews. `--nocapture` shows the figures.

use std::sync::Barrier;
use std::sync::atomic::Ordering::Relaxed;

use super::simulation::{LAN, Random, SLOW_LINK, Simulation, Stage, call, compute, sleep, table, threaded};
use super::*;

fn copies(count: usize, stages: &[Stage]) -> Vec<Vec<Stage>> {
    vec![stages.to_vec(); count]
}

/// Returns programs whose work is between 0.3 and 2 seconds.
fn varied(count: usize, program: impl Fn(f64) -> Vec<Stage>) -> Vec<Vec<Stage>> {
    let mut random = Random(0x9e37_79b9_7f4a_7c15);
    (0..count).map(|_| program(random.between(0.3, 2.0))).collect()
}

fn compiler(seconds: f64) -> Vec<Stage> {
    vec![call(8000, 0.25), compute(seconds)]
}

fn bzip2(seconds: f64) -> Vec<Stage> {
    vec![call((3700.0 * seconds) as u32, seconds)]
}

#[track_caller]
fn assert_result(job: &Simulation, speed_min: f64, moves_max: usize) {
    let figures = format!("speed {:.2} with {} moves in {:.1} s", job.speed(), job.moves, job.now);
    println!("{figures}");
    assert!(job.speed() >= speed_min && job.moves <= moves_max, "{figures}");
}

#[test]
fn a_lone_process_never_leaves() {
    let mut job = Simulation::new(&[1, 8], [vec![compute(2.0), sleep(1.0), call(1000, 1.0)]]);
    job.finish();
    assert_eq!(job.moves, 0);
}

#[test]
fn processes_that_take_turns_do_not_leave() {
    let first = [compute(0.1), sleep(0.1)].repeat(20);
    let second = [sleep(0.1), compute(0.1)].repeat(20);
    let mut job = Simulation::new(&[1, 1], [first, second]);
    job.finish();
    assert_eq!(job.moves, 0);
}

#[test]
fn two_processes_get_a_rank_each_at_once_and_stay() {
    for cpus in [&[1, 1][..], &[1, 1, 1]] {
        let mut job = Simulation::new(cpus, copies(2, &[compute(10.0)]));
        job.run_until(0.05);
        assert_eq!(job.processes_by_rank()[..2], [1, 1]);
        job.finish();
        assert_result(&job, 1.98, 1);
    }
}

#[test]
fn three_processes_on_two_cpus_do_not_trade_places() {
    let mut job = Simulation::new(&[1, 1], copies(3, &[compute(20.0)]));
    job.run_until(15.0);
    assert_eq!(job.processes_by_rank(), [1, 2]);
    assert_result(&job, 1.98, 2);
}

#[test]
fn short_commands_never_move_however_crowded_their_rank_is() {
    let mut job = Simulation::new(&[1, 8], copies(500, &[compute(0.008)]));
    job.jobs = 20;
    job.finish();
    assert_eq!(job.moves, 0);

    // A system call may cause a review before the first tick.
    let cells = table(2);
    let loads = Loads::new(&cells, &[1, 8]);
    Placement::default().claim_spread(loads, 1.0, &[100.0]);
    let sample = ProcessSample { work: 0.008, ..crowded(1.0) };
    assert_eq!(Placement::default().review(loads, &sample).rank, HOME);
}

#[test]
fn an_expensive_move_waits_until_the_process_has_worked_about_as_long() {
    let mut job = Simulation::new(&[1, 1], copies(2, &[compute(20.0)]));
    job.move_seconds = 2.0;
    job.run_until(2.0);
    assert_eq!(job.moves, 0);
    job.run_until(4.0);
    assert_eq!(job.moves, 1);
    // The claim covers the move, so the other process does not follow.
    job.finish();
    assert_eq!(job.moves, 1);
}

#[test]
fn workers_leave_only_after_their_imports() {
    for workers in [2, 16] {
        let mut job = Simulation::new(&[1, 1], copies(workers, &[call(16_000, 0.5), compute(15.0)]));
        job.run_until(0.5 * workers as f64);
        assert_eq!(job.moves, 0);
        job.run_until(0.7 * workers as f64);
        assert_ne!(job.moves, 0);
        job.finish();
        assert_result(&job, 1.9, 2 * workers);
    }
}

#[test]
fn three_jobs_at_a_time_keep_two_cpus_busy() {
    let mut job = Simulation::new(&[1, 1], varied(60, |seconds| vec![compute(seconds)]));
    job.jobs = 3;
    job.finish();
    assert_result(&job, 1.95, 60);
}

#[test]
fn two_jobs_at_a_time_keep_two_cpus_busy() {
    let mut job = Simulation::new(&[1, 1], varied(60, |seconds| vec![compute(seconds)]));
    job.jobs = 2;
    job.finish();
    assert_result(&job, 1.85, 45);
}

#[test]
fn compilers_leave_when_they_have_read_their_headers() {
    let mut job = Simulation::new(&[1, 1], varied(60, compiler));
    job.jobs = 3;
    job.finish();
    assert_result(&job, 1.85, 65);
}

#[test]
fn processes_with_many_calls_still_gain_on_either_link() {
    for (round_trip, speed_min) in [(LAN, 1.75), (SLOW_LINK, 1.2)] {
        let mut job = Simulation::new(&[1, 1], varied(60, bzip2));
        job.jobs = 3;
        job.round_trip = round_trip;
        job.finish();
        assert_result(&job, speed_min, 70);
    }
}

#[test]
fn processes_that_wait_for_round_trips_share_a_cpu() {
    let mut job = Simulation::new(&[1, 1], copies(3, &bzip2(20.0)));
    job.run_until(10.0);
    assert_eq!(job.processes_by_rank(), [1, 2]);
    assert_result(&job, 1.8, 2);
}

#[test]
fn a_process_returns_when_it_begins_to_make_many_calls() {
    let mut job = Simulation::new(&[1, 1], []);
    job.start(HOME, vec![compute(10.0)]).is_pinned = true;
    job.start(1, vec![compute(1.0), call(100_000, 2.0)]);
    job.run_until(1.4);
    assert_eq!(job.processes_by_rank(), [2, 0]);
    job.run_until(4.0);
    assert_eq!(job.moves, 1);
}

#[test]
fn processes_lose_nothing_by_bursts_of_calls_and_do_not_follow_short_ones() {
    for seconds in [0.01, 0.03, 0.1, 0.3, 1.0] {
        for calls_per_second in [10_000.0, 30_000.0, 100_000.0] {
            let cycle = [compute(seconds), call((calls_per_second * seconds) as u32, seconds)];
            let mut job = Simulation::new(&[1, 1], copies(3, &cycle.repeat((10.0 / seconds) as usize)));
            job.finish();
            // Following bursts pays only if they are much longer than a move.
            assert_result(&job, 0.99, if seconds <= 0.1 { 25 } else { 220 });
        }
    }
}

#[test]
fn a_process_does_not_return_without_a_gain() {
    let mut job = Simulation::new(&[1, 1], []);
    job.start(1, vec![call(1000, 5.0)]);
    job.finish();
    assert_eq!(job.moves, 0);
}

#[test]
fn the_cpu_of_a_killed_process_is_soon_used_again() {
    for victims_rank in [HOME, 1] {
        let mut job = Simulation::new(&[1, 1], []);
        for rank in [victims_rank, 1 - victims_rank, 1 - victims_rank] {
            job.start(rank, vec![compute(10.0)]);
        }
        job.run_until(1.0);
        job.processes.remove(0);
        job.run_until(1.4);
        assert_eq!((job.processes_by_rank(), job.moves), (vec![1, 1], 1));
    }
}

#[test]
fn a_process_that_cannot_move_makes_another_leave() {
    let mut job = Simulation::new(&[1, 1], []);
    job.start(HOME, vec![compute(5.0)]).is_pinned = true;
    job.start(HOME, vec![compute(5.0)]);
    job.run_until(1.0);
    assert_eq!([job.processes[0].rank, job.processes[1].rank], [HOME, 1]);
}

#[test]
fn ranks_are_filled_according_to_their_cpus() {
    let mut job = Simulation::new(&[2, 8, 1, 4], copies(15, &[compute(5.0)]));
    job.run_until(1.0);
    assert_eq!((job.processes_by_rank(), job.moves), (vec![2, 8, 1, 4], 13));
}

#[test]
fn processes_with_threads_move_as_a_whole() {
    let mut job = Simulation::new(&[8; 4], copies(8, &[threaded(4, 10.0)]));
    job.run_until(1.0);
    assert_eq!(job.processes_by_rank(), [2; 4]);
    job.finish();
    assert_result(&job, 31.0, 6);
    assert_eq!(job.spread_at, None);
}

#[test]
fn a_pool_fills_64_ranks_with_one_move_for_each_worker() {
    let mut job = Simulation::new(&[32; 64], copies(2048, &[compute(15.0)]));
    job.run_until(3.0);
    assert_eq!(job.processes_by_rank(), [32; 64]);
    job.finish();
    // Rank 0 needs 1.3 seconds to give each worker its first tick.
    assert_result(&job, 1850.0, 2016);
}

#[test]
fn a_pool_with_twice_as_many_workers_as_cpus_is_balanced_and_spares_rank_0() {
    let mut job = Simulation::new(&[32; 16], copies(1024, &[compute(10.0)]));
    job.run_until(5.0);
    let counts = job.processes_by_rank();
    assert!((40..60).contains(&counts[HOME]), "{counts:?}");
    assert!(counts[1..].iter().all(|count| (60..=80).contains(count)), "{counts:?}");
    job.finish();
    // The ranks finish at slightly different times, and then take work from each other.
    assert_result(&job, 490.0, 1600);
}

#[test]
fn a_stream_of_jobs_keeps_64_ranks_busy() {
    // Each job starts on rank 0, whose 32 CPUs can give 1,600 of them a first tick in a second.
    for (factor, speed_min) in [(1.0, 1500.0), (3.0, 1800.0)] {
        let mut job = Simulation::new(&[32; 64], varied(40_000, |seconds| vec![compute(factor * seconds)]));
        job.jobs = 2048;
        job.run_until(15.0);
        assert_result(&job, speed_min, (1.1 * job.work / (1.15 * factor)) as usize + 2048);
    }
}

#[test]
fn a_lone_process_with_more_threads_than_a_rank_may_soon_spread_them() {
    for (cpus, threads) in [(&[1, 1][..], 2), (&[4, 8], 12), (&[32; 64], 2048)] {
        let mut job = Simulation::new(cpus, [vec![threaded(threads, 10.0)]]);
        job.run_until(3.0);
        println!("{threads} threads spread at {:.2?}", job.spread_at);
        // The first tick alone takes long if the threads far outnumber the CPUs.
        let tick = 0.02 * f64::from(threads / cpus[0]);
        assert!(job.spread_at.is_some_and(|time| time < 0.11 + 2.0 * tick));
        assert_eq!(job.moves, 0);
    }
}

#[test]
fn threads_that_spin_briefly_are_not_spread() {
    // The threads share the CPU, so this lasts for 0.1 seconds.
    let mut job = Simulation::new(&[1, 1], [vec![call(5000, 0.2), threaded(2, 0.05), compute(2.0)]]);
    job.finish();
    assert_eq!((job.spread_at, job.moves), (None, 0));
}

#[test]
fn threads_are_not_spread_if_whole_processes_can_use_the_cpus() {
    for (cpus, processes, threads) in [(&[1, 1][..], 2, 2), (&[8; 8], 8, 16), (&[4, 8], 1, 8)] {
        let mut job = Simulation::new(cpus, copies(processes, &[threaded(threads, 10.0)]));
        job.run_until(5.0);
        assert_eq!(job.spread_at, None);
        assert!(job.speed() > 0.85 * f64::from(processes as u32 * cpus[1]), "{}", job.speed());
    }
}

#[test]
fn a_process_returns_to_spread_its_threads() {
    let mut job = Simulation::new(&[4, 4], []);
    job.start(1, vec![compute(1.0), threaded(8, 10.0)]);
    job.run_until(1.5);
    assert!(job.spread_at.is_some());
    assert_eq!((job.processes_by_rank(), job.moves), (vec![1, 0], 1));
}

/// Returns the sample of a busy thread that has had a quarter of a CPU on rank 0.
fn crowded(now: f64) -> ProcessSample {
    let (seconds, work, move_seconds) = (0.1, 0.025, 0.02);
    ProcessSample { now, seconds, active: seconds, work, move_seconds, can_move: true, ..Default::default() }
}

fn published(loads: Loads<'_>, now: f64) -> Vec<f64> {
    loads.ranks().map(|rank| loads.others(rank, Claim::default(), now)).collect()
}

#[test]
fn each_hold_lasts_longer() {
    let cells = table(2);
    let loads = Loads::new(&cells, &[1, 64]);
    let (mut placement, mut rival) = (Placement::default(), Placement::default());
    let mut now = 0.0;
    for expected in [0.25, 0.5, 1.0] {
        placement.hold(now);
        let began = now;
        loop {
            now += 0.125;
            rival.claim_spread(loads, now, &[3.0]);
            if placement.review(loads, &crowded(now)).rank != HOME {
                break;
            }
        }
        assert_eq!(now - began, expected);
    }
}

#[test]
fn a_claim_is_renewed_without_growing_and_lapses_by_itself() {
    let cells = table(2);
    let loads = Loads::new(&cells, &[4, 4]);
    let mut placement = Placement::default();
    for review in 0..=100 {
        let now = f64::from(review) * 0.1;
        placement.review(loads, &crowded(now));
        assert_eq!(published(loads, now + 0.2), [1.0, 0.0]);
    }
    for epoch in 0..200 {
        assert_eq!(published(loads, 10.31 + f64::from(epoch) * 0.05), [0.0, 0.0]);
    }
}

#[test]
fn spread_claims_replace_the_whole_claim_and_release_withdraws_them() {
    let cells = table(3);
    let loads = Loads::new(&cells, &[4, 4, 4]);
    let mut placement = Placement::default();
    placement.review(loads, &crowded(1.0));
    placement.claim_spread(loads, 1.02, &[4.0, 2.5, 1.0]);
    placement.claim_spread(loads, 1.06, &[3.0, 2.5]);
    assert_eq!(published(loads, 1.06), [3.0, 2.5, 0.0]);
    assert_eq!(placement.other_loads(loads, 1.06), [0.0; 3]);
    assert_eq!(Placement::default().other_loads(loads, 1.06), [3.0, 2.5, 0.0]);
    placement.release(loads, 1.07);
    for epoch in 0..10 {
        assert_eq!(published(loads, 1.07 + f64::from(epoch) * 0.05), [0.0; 3]);
    }
}

#[test]
fn garbage_causes_no_panic_and_is_soon_gone() {
    let cells = table(3);
    let loads = Loads::new(&cells, &[1, 0, 2, 7]);
    let mut random = Random(1);
    let mut placement = Placement::default();
    let odd = [0.0, -1.0, 0.02, 1.0, 1e300, f64::INFINITY, f64::NAN];
    for _ in 0..20_000 {
        // Small numbers in the upper half belong to the epochs that the samples use.
        cells[random.bits() as usize % cells.len()].store(random.bits() >> (random.bits() % 32), Relaxed);
        let rank = random.bits() as usize % 4;
        let [now, seconds, active, work, move_seconds] = [(); 5].map(|()| odd[random.bits() as usize % 7]);
        let sample = ProcessSample { rank, seconds, active, work, move_seconds, ..crowded(now) };
        for placement in [&mut placement, &mut Placement::default()] {
            let decision = placement.review(loads, &sample);
            assert!([rank, 0, 2].contains(&decision.rank));
        }
    }
    Placement::default().review(loads, &crowded(100.0));
    assert_eq!(published(loads, 100.0), [1.0, 0.0, 0.0]);
}

#[test]
fn a_rival_in_the_next_epoch_does_not_get_the_same_cpu() {
    let cells = table(2);
    let loads = Loads::new(&cells, &[1, 1]);
    let claim = |now| loads.claim_if(Claim::new(1, 1.0, now, 0.25), now, |others| others == 0.0);
    assert!(claim(1.051));
    assert!(!claim(1.049));
    assert_eq!([published(loads, 1.049), published(loads, 1.051)], [[0.0, 0.0], [0.0, 1.0]]);
}

/// Lets processes on rank 0 decide at the same time on real threads, and returns how many chose each rank.
fn decide_at_once(cpus: &[u32], processes: usize) -> Vec<f64> {
    let cells = table(cpus.len());
    let loads = Loads::new(&cells, cpus);
    let barrier = Barrier::new(processes);
    let decide = || {
        let mut placement = Placement::default();
        placement.review(loads, &ProcessSample { can_move: false, ..crowded(1.0) });
        barrier.wait();
        placement.review(loads, &crowded(1.0)).rank
    };
    let mut counts = vec![0.0; cpus.len()];
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..processes).map(|_| scope.spawn(decide)).collect();
        for thread in threads {
            counts[thread.join().unwrap()] += 1.0;
        }
    });
    assert_eq!(published(loads, 1.0), counts);
    counts
}

#[test]
fn simultaneous_deciders_neither_take_the_same_cpu_nor_all_leave() {
    for _ in 0..100 {
        let counts = decide_at_once(&[1; 8], 4);
        assert!((1.0..4.0).contains(&counts[HOME]), "{counts:?}");
        assert!(counts[1..].iter().all(|count| *count <= 1.0), "{counts:?}");
    }
}
