//! Runs the policy against simulated programs, and replays traces of real ones.

use super::*;

const INTERVAL: f64 = 0.02;
/// These are for each interval. New pages explain less than a third of the faults in a slow start.
const FAULTS: u64 = 200;
const NEW_PAGES_OF_SLOW_START: u64 = 30;

/// What a simulated program does at some time.
#[derive(Clone, Copy)]
struct Behaviour {
    /// The threads with lower IDs than this are busy.
    busy_threads: usize,
    /// The share of its CPU time in which a thread works, with all threads on rank 0 and otherwise.
    home_efficiency: f64,
    spread_efficiency: f64,
    /// For this long after they have been spread, the threads do no work, and new pages arrive slowly.
    start_seconds: f64,
    phase: Phase,
}

impl Behaviour {
    fn new(busy_threads: usize, spread_efficiency: f64) -> Self {
        Self { busy_threads, home_efficiency: 1.0, spread_efficiency, start_seconds: 0.0, phase: 0 }
    }
}

struct Simulation {
    cpus: Vec<u32>,
    policy: Policy,
    /// The index is a thread's ID. `preferred`, `calls` and `needs_home` describe the thread.
    threads: Vec<Sample>,
    now: f64,
    /// The time since all threads were last on rank 0.
    spread_seconds: f64,
    work: f64,
    moves: usize,
    /// The times at which attempts have failed.
    failures: Vec<f64>,
}

impl Simulation {
    fn new(cpus: &[u32], threads: usize) -> Self {
        let threads = (0..threads).map(|id| Sample { thread: id as ThreadId, ..Sample::default() }).collect();
        let policy = Policy::new(cpus);
        Self {
            cpus: cpus.into(),
            policy,
            threads,
            now: 0.0,
            spread_seconds: 0.0,
            work: 0.0,
            moves: 0,
            failures: Vec::new(),
        }
    }

    fn busy_threads_by_rank(&self, busy_threads: usize) -> Vec<u32> {
        let mut counts = vec![0; self.cpus.len()];
        for sample in &self.threads[..busy_threads] {
            counts[sample.rank] += 1;
        }
        counts
    }

    /// Returns the work per second, in units of the CPUs of rank 0.
    fn run(&mut self, seconds: f64, behaviour: Behaviour) -> f64 {
        let before = self.work;
        for _ in 0..(seconds / INTERVAL).round() as usize {
            self.step(behaviour);
        }
        (self.work - before) / seconds / f64::from(self.cpus[0])
    }

    fn step(&mut self, behaviour: Behaviour) {
        let Behaviour { busy_threads, home_efficiency, spread_efficiency, start_seconds, phase } = behaviour;
        let counts = self.busy_threads_by_rank(busy_threads);
        let is_spread = counts[1..].iter().any(|count| *count > 0);
        self.spread_seconds = if is_spread { self.spread_seconds + INTERVAL } else { 0.0 };
        let (efficiency, new_pages) = match is_spread {
            true if self.spread_seconds <= start_seconds => (0.0, NEW_PAGES_OF_SLOW_START),
            true => (spread_efficiency, 0),
            false => (home_efficiency, 0),
        };
        let mut threads = self.threads.clone();
        for sample in &mut threads[..busy_threads] {
            let share = (f64::from(self.cpus[sample.rank]) / f64::from(counts[sample.rank])).min(1.0);
            sample.active = INTERVAL;
            sample.work = INTERVAL * share * efficiency;
            sample.needs_home &= sample.rank != 0;
            self.work += sample.work;
        }
        for sample in threads.iter_mut().filter(|sample| sample.needs_home) {
            sample.rank = 0;
            self.threads[sample.thread as usize].rank = 0;
        }
        self.now += INTERVAL;
        let review = self.policy.review(&Interval {
            seconds: INTERVAL,
            phase,
            new_pages,
            faults: FAULTS,
            threads,
            ..Interval::default()
        });
        self.moves += review.moves.len();
        for Move { thread, rank } in review.moves {
            self.threads[thread as usize].rank = rank;
        }
        if review.has_failed {
            self.failures.push(self.now);
        }
    }
}

#[test]
fn independent_threads_fill_64_ranks_of_32_cpus_and_then_stay() {
    let mut simulation = Simulation::new(&[32; 64], 2048);
    simulation.run(0.1, Behaviour::new(2048, 1.0));
    assert_eq!(simulation.busy_threads_by_rank(2048), [32; 64]);
    assert!(simulation.run(5.0, Behaviour::new(2048, 1.0)) > 63.9);
    assert_eq!(simulation.moves, 2048 - 32);
}

#[test]
fn new_threads_fill_the_ranks_in_order_and_then_overload_them_evenly() {
    let policy = Policy::new(&[32; 64]);
    let mut ranks = vec![0];
    while ranks.len() < 2048 + 64 {
        ranks.push(policy.admit((0..).zip(ranks.iter().copied())));
    }
    let in_order = (0..2048).map(|thread| thread / 32);
    assert!(ranks.into_iter().eq(in_order.chain(0..64)));
}

#[test]
fn new_thread_avoids_a_rank_whose_thread_has_only_just_started() {
    let mut policy = Policy::new(&[1, 1]);
    let threads = vec![Sample { active: INTERVAL / 20.0, ..Sample::default() }];
    policy.review(&Interval { seconds: INTERVAL, threads, ..Interval::default() });
    assert_eq!(policy.admit([(0, 0)].into_iter()), 1);
}

#[test]
fn threads_that_fit_on_rank_0_never_leave_it() {
    let mut simulation = Simulation::new(&[32; 64], 2048);
    simulation.run(2.0, Behaviour::new(32, 1.0));
    assert_eq!(simulation.moves, 0);
}

#[test]
fn surplus_threads_are_divided_in_proportion_to_the_cpus() {
    let mut simulation = Simulation::new(&[8, 32, 16], 112);
    simulation.run(1.0, Behaviour::new(112, 1.0));
    let counts = simulation.busy_threads_by_rank(112);
    assert!(counts.iter().zip([16, 64, 32]).all(|(count, fair)| count.abs_diff(fair) <= 2), "{counts:?}");
    let moves = simulation.moves;
    simulation.run(5.0, Behaviour::new(112, 1.0));
    assert_eq!(simulation.moves, moves);
}

#[test]
fn team_is_divided_as_it_prefers() {
    let mut simulation = Simulation::new(&[32; 64], 100);
    for (number, sample) in simulation.threads.iter_mut().enumerate() {
        sample.preferred = Some(number / 32);
    }
    simulation.run(0.1, Behaviour::new(100, 1.0));
    assert!(simulation.threads.iter().all(|sample| sample.preferred == Some(sample.rank)));
}

#[test]
fn loss_is_undone_soon_and_further_attempts_cost_a_bounded_share() {
    for (cpus, threads, efficiency) in [(&[32; 64][..], 2048, 0.001), (&[1, 1], 2, 0.1), (&[32, 32], 64, 0.2)]
    {
        let mut simulation = Simulation::new(cpus, threads);
        assert!(simulation.run(30.0, Behaviour::new(threads, efficiency)) > 0.96);
        assert!(simulation.failures[0] < 0.35 && simulation.failures.len() > 1, "{:?}", simulation.failures);
        assert!(simulation.run(120.0, Behaviour::new(threads, efficiency)) > 0.975);
    }
}

#[test]
fn pauses_between_failed_attempts_double_up_to_two_minutes() {
    let mut simulation = Simulation::new(&[1, 1], 2);
    simulation.run(600.0, Behaviour::new(2, 0.01));
    let gaps: Vec<_> = simulation.failures.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(gaps[0] < 4.0 && gaps.len() > 6, "{gaps:?}");
    for pair in gaps.windows(2) {
        assert!(pair[1] > (1.8 * pair[0]).min(120.0) && pair[1] < 124.0, "{gaps:?}");
    }
}

#[test]
fn long_job_gets_past_a_start_that_is_too_slow_for_its_first_attempts() {
    let mut simulation = Simulation::new(&[32, 32], 64);
    let behaviour = Behaviour { start_seconds: 1.5, ..Behaviour::new(64, 1.0) };
    simulation.run(240.0, behaviour);
    assert!(!simulation.failures.is_empty());
    assert!(simulation.run(10.0, behaviour) > 1.99, "{:?}", simulation.failures);
}

#[test]
fn start_that_never_ends_costs_a_bounded_share() {
    let mut simulation = Simulation::new(&[32; 64], 2048);
    let behaviour = Behaviour { start_seconds: f64::INFINITY, ..Behaviour::new(2048, 1.0) };
    assert!(simulation.run(30.0, behaviour) > 0.93);
    assert!(simulation.failures[0] < 1.5, "{:?}", simulation.failures);
    assert!(simulation.run(600.0, behaviour) > 0.965);
}

#[test]
fn program_that_changes_is_followed_in_both_directions() {
    let mut simulation = Simulation::new(&[32; 4], 128);
    simulation.run(20.0, Behaviour::new(128, 0.01));
    simulation.run(20.0, Behaviour::new(128, 1.0));
    assert!(simulation.run(100.0, Behaviour::new(128, 1.0)) > 3.99);
    // However much it has gained before, it loses little now.
    assert!(simulation.run(5.0, Behaviour::new(128, 0.01)) > 0.8);
}

#[test]
fn slightly_slower_last_thread_stays_if_its_return_would_cost_more() {
    for (fetching_intervals, final_rank) in [(0, 0), (100, 1)] {
        let mut simulation = Simulation::new(&[1, 1], 2);
        simulation.threads[0].rank = 1;
        let threads = vec![Sample { active: INTERVAL, ..simulation.threads[0] }];
        let start =
            Interval { seconds: INTERVAL, new_pages: FAULTS, faults: FAULTS, threads, ..Interval::default() };
        for _ in 0..fetching_intervals {
            simulation.policy.review(&start);
        }
        simulation.run(10.0, Behaviour::new(2, 1.0));
        simulation.run(4.0, Behaviour::new(1, 0.7));
        assert_eq!(simulation.threads[0].rank, final_rank);
    }
}

#[test]
fn stopping_the_job_does_not_end_an_attempt() {
    let mut simulation = Simulation::new(&[1, 1], 2);
    simulation.run(1.0, Behaviour::new(2, 1.0));
    let threads = simulation.threads.iter().map(|sample| Sample { active: 600.0, ..*sample }).collect();
    assert_eq!(
        simulation.policy.review(&Interval { seconds: 600.0, threads, ..Interval::default() }).moves,
        []
    );
}

#[test]
fn each_phase_is_placed_on_its_own() {
    let mut simulation = Simulation::new(&[4; 4], 16);
    let mut gaining = 0.0;
    let mut losing = 0.0;
    for _ in 0..40 {
        gaining += simulation.run(1.0, Behaviour { phase: 1, ..Behaviour::new(16, 1.0) }) / 40.0;
        losing += simulation.run(1.0, Behaviour { phase: 2, ..Behaviour::new(16, 0.01) }) / 40.0;
    }
    assert!(gaining > 3.9 && losing > 0.94, "{gaining} {losing}");
}

#[test]
fn many_short_losing_phases_do_not_each_get_an_attempt() {
    let mut simulation = Simulation::new(&[4; 4], 16);
    let speeds = (1..=300).map(|phase| simulation.run(0.2, Behaviour { phase, ..Behaviour::new(16, 0.01) }));
    assert!(speeds.sum::<f64>() / 300.0 > 0.95);
}

#[test]
fn after_a_loss_only_a_phase_that_lasts_is_tried() {
    let mut simulation = Simulation::new(&[4; 4], 16);
    for phase in 1..=10 {
        simulation.run(0.5, Behaviour { phase, ..Behaviour::new(16, 0.01) });
    }
    assert_eq!(simulation.failures.len(), 1);
    let gaining = Behaviour { phase: 11, ..Behaviour::new(16, 1.0) };
    simulation.run(1.0, gaining);
    assert!(simulation.run(1.0, gaining) > 3.99);
}

#[test]
fn last_measurements_of_a_failed_attempt_do_not_start_one_for_the_next_phase() {
    let mut simulation = Simulation::new(&[1, 1], 2);
    while simulation.failures.is_empty() {
        simulation.step(Behaviour::new(2, 0.01));
    }
    let busy = |sample: &Sample| Sample { active: INTERVAL, ..*sample };
    let threads = simulation.threads.iter().map(busy).collect();
    let ended = Some(Sample { rank: 1, active: INTERVAL / 10.0, ..Sample::default() });
    let interval = Interval { seconds: INTERVAL, phase: 1, threads, ended, ..Interval::default() };
    assert_eq!(simulation.policy.review(&interval).moves, []);
}

#[test]
fn waiting_is_excused_only_as_far_as_its_faults_are_for_new_pages() {
    let fails = |ranks: usize, new_pages: u64| {
        let stalled = |rank| Sample { thread: rank as ThreadId, rank, active: INTERVAL, ..Sample::default() };
        let threads = (1..ranks).map(stalled).collect();
        let interval =
            Interval { seconds: INTERVAL, new_pages, faults: FAULTS, threads, ..Interval::default() };
        let mut policy = Policy::new(&vec![1; ranks]);
        (0..500).any(|_| policy.review(&interval).has_failed)
    };
    for ranks in [2, 8, 64] {
        assert!(!fails(ranks, 10 * FAULTS), "the pages arrive in bulk");
        assert!(!fails(ranks, FAULTS / 2), "each page is loaded and then stored to");
        assert!(fails(ranks, FAULTS / 4));
    }
}

#[test]
fn new_pages_excuse_a_loss_unless_they_stop_the_threads_of_rank_0_too() {
    let fails = |home_active: f64, home_work: f64| {
        let home = Sample { active: home_active * INTERVAL, work: home_work * INTERVAL, ..Sample::default() };
        let threads = vec![home, Sample { thread: 1, rank: 1, active: INTERVAL, ..Sample::default() }];
        let interval = Interval { seconds: INTERVAL, new_pages: 1024, threads, ..Interval::default() };
        let mut policy = Policy::new(&[1, 1]);
        (0..50).any(|_| policy.review(&interval).has_failed)
    };
    assert!(!fails(1.0, 0.5), "rank 0 supplies the pages");
    assert!(!fails(0.0, 0.0), "rank 0 waits at a barrier");
    assert!(fails(1.0, 0.0));
}

#[test]
fn threads_avoid_the_cpus_that_other_processes_use() {
    let busy = |thread| Sample { thread, active: INTERVAL, work: INTERVAL, ..Sample::default() };
    let threads = (0..4).map(busy).collect();
    let other_loads = vec![1.0, 2.0, 0.0, 1.0];
    let interval = Interval { seconds: INTERVAL, threads, other_loads, ..Interval::default() };
    let mut policy = Policy::new(&[2; 4]);
    let moves = (0..10).map(|_| policy.review(&interval).moves).find(|moves| !moves.is_empty()).unwrap();
    assert_eq!(moves.iter().map(|it| it.rank).collect::<Vec<_>>(), [2, 2, 3]);
}

#[test]
fn threads_that_only_spin_on_a_crowded_rank_0_spend_most_of_the_time_spread() {
    let mut simulation = Simulation::new(&[32, 32], 64);
    let speed = simulation.run(30.0, Behaviour { home_efficiency: 0.02, ..Behaviour::new(64, 0.2) });
    assert!(speed > 0.2, "{speed}");
}

#[test]
fn thread_with_many_system_calls_stays_while_the_others_leave() {
    let mut simulation = Simulation::new(&[1, 1], 2);
    simulation.threads[1].calls = 100;
    simulation.run(1.0, Behaviour::new(2, 1.0));
    assert_eq!(simulation.threads.iter().map(|sample| sample.rank).collect::<Vec<_>>(), [1, 0]);
}

#[test]
fn thread_that_has_been_away_for_long_returns_only_if_its_system_calls_last() {
    let mut simulation = Simulation::new(&[1, 1], 2);
    simulation.run(10.0, Behaviour::new(2, 1.0));
    simulation.threads[1].calls = 100;
    simulation.run(0.5, Behaviour::new(2, 1.0));
    assert_eq!(simulation.moves, 1);
    simulation.run(5.0, Behaviour::new(2, 1.0));
    assert_eq!(simulation.threads[1].rank, 0);
}

#[test]
fn new_thread_stays_away_although_its_first_calls_precede_its_work() {
    let threads = vec![Sample { rank: 1, active: INTERVAL, calls: 5, ..Sample::default() }];
    let interval = Interval { seconds: INTERVAL, threads, ..Interval::default() };
    assert_eq!(Policy::new(&[1, 1]).review(&interval).moves, []);
}

#[test]
fn threads_that_need_rank_0_leave_it_less_and_less_often() {
    let mut simulation = Simulation::new(&[1, 1], 2);
    for sample in &mut simulation.threads {
        sample.needs_home = true;
    }
    simulation.run(60.0, Behaviour::new(2, 1.0));
    assert!((4..=16).contains(&simulation.moves), "{}", simulation.moves);
}

/// Returns the time of each review of a trace from two ranks with one CPU each. `SCIFS_SPREAD_TRACE` records
/// them.
fn replay(trace: &str) -> Vec<(f64, Review)> {
    let mut policy = Policy::new(&[1, 1]);
    let mut now = 0.0;
    let mut reviews = Vec::new();
    for line in trace.lines() {
        let interval: Interval = serde_json::from_str(line).unwrap();
        now += interval.seconds;
        reviews.push((now, policy.review(&interval)));
    }
    reviews
}

/// Returns how long the first attempt lasts, unless it lasts to the end.
fn time_to_failure(trace: &str) -> Option<f64> {
    let reviews = replay(trace);
    let (start, _) = reviews.iter().find(|(_, review)| review.gain.is_some()).unwrap();
    reviews.iter().find(|(_, review)| review.has_failed).map(|(end, _)| end - start)
}

#[test]
fn xz_is_sent_to_the_idle_rank() {
    let reviews = replay(include_str!("../../traces/xz-never.jsonl"));
    let (time, review) = reviews.iter().find(|(_, review)| !review.moves.is_empty()).unwrap();
    assert!(*time < 0.3 && matches!(review.moves[..], [Move { rank: 1, .. }]), "{time} {review:?}");
}

#[test]
fn xz_stays_spread_although_its_start_is_slow() {
    assert_eq!(time_to_failure(include_str!("../../traces/xz-always.jsonl")), None);
}

#[test]
fn xz_stays_spread_on_a_slow_link_only_because_its_pages_are_new() {
    let trace = include_str!("../../traces/xz-slow-link.jsonl");
    assert_eq!(time_to_failure(trace), None);
    assert!(time_to_failure(&trace.replace(r#""new_pages":"#, r#""new_pages":0,"ignored":"#)).is_some());
}

#[test]
fn hmmer_returns_because_it_hands_over_small_pieces() {
    assert!(time_to_failure(include_str!("../../traces/hmmer-always.jsonl")).unwrap() < 0.8);
}

#[test]
fn threads_that_spin_at_a_barrier_return_although_they_keep_both_cpus_busy() {
    assert!(time_to_failure(include_str!("../../traces/spinners-always.jsonl")).unwrap() < 0.5);
}
