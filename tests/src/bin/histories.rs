//! `histories --dirs A B C`: checks that reads and cached names and attributes are linearizable, and that
//! crossed changes of directories do not deadlock.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use std::{io, thread};

use clap::Parser;
use scifs_tests::histories::{Config, Error, STEP_COUNT, Trial, crossing};
use scifs_tests::shared::summary::print_summary;
use scifs_tests::shared::watchdog::Watchdog;

const PAUSE: Duration = Duration::from_micros(100);

/// All trials of an outage run at once, and for several seconds.
const OUTAGE_PAUSE: Duration = Duration::from_millis(20);

/// How many trials are added at most, while no observation has raced with a change.
const EXTRA_TRIALS_MAX: usize = 100;

#[derive(Parser)]
#[command(about = "Check that names, attributes and reads are linearizable")]
struct Options {
    /// One mount point for each node
    #[arg(long, num_args = 2.., required = true)]
    dirs: Vec<PathBuf>,
    /// Number of files to change. Six for each node cover every change on every node
    #[arg(long, default_value_t = 18)]
    trials: usize,
    /// Number of rounds of crossed mkdir and rename
    #[arg(long, default_value_t = 4)]
    crossings: usize,
    /// How often to look at a file before it changes
    #[arg(long, default_value = "100")]
    warm_passes: NonZeroUsize,
    /// Make the changes during an outage of the last node. Prints "warm" when the caller should begin it, and
    /// "changed" when the caller should end it. Each time, a line of input confirms that
    #[arg(long)]
    outage: bool,
    /// Timeout of one trial or round in seconds
    #[arg(long = "patience-s", default_value_t = 120)]
    timeout_s: u64,
}

fn main() -> ExitCode {
    let failures = Vec::from_iter(run(&Options::parse()).err());
    print_summary(usize::from(failures.is_empty()), &failures);
    ExitCode::from(u8::from(!failures.is_empty()))
}

fn run(options: &Options) -> Result<(), Error> {
    let watchdog = Watchdog::start(Duration::from_secs(options.timeout_s));
    let root = tempfile::TempDir::with_prefix_in("histories-", &options.dirs[0])?;
    let name = root.path().file_name().expect("a temporary directory has a name");
    let config = Config {
        dirs: options.dirs.iter().map(|dir| dir.join(name)).collect(),
        warm_passes: options.warm_passes.get(),
        pause: if options.outage { OUTAGE_PAUSE } else { PAUSE },
        has_outage: options.outage,
    };
    let nodes = config.dirs.len();
    // Creating the directories between the trials would keep their parent out of the caches.
    let mut trials = Vec::new();
    for number in 0..options.trials {
        watchdog.set_progress(format!("preparing trial {number}"));
        trials.push(Trial::prepare(&config, number)?);
    }
    if options.outage {
        watchdog.set_progress("changing files during the outage");
        advance_during_outage(&mut trials, nodes)?;
    }
    let mut observations = 0;
    let mut lacks_race = !trials.is_empty();
    let mut prepared = trials.into_iter();
    for number in 0..options.trials + EXTRA_TRIALS_MAX {
        let (mut trial, has_begun) = match prepared.next() {
            Some(trial) => (trial, options.outage),
            None if lacks_race => (Trial::prepare(&config, number)?, false),
            None => break,
        };
        watchdog.set_progress(format!("running trial {number}"));
        let node = first_changer(number, nodes);
        if !has_begun {
            trial.observe()?;
            trial.wait_until_warm();
            trial.advance(node)?;
        }
        // This change meets the leases that the first node has kept across its own.
        trial.advance((node + 1) % nodes)?;
        let coverage = trial.finish()?;
        observations += coverage.calls;
        lacks_race &= !coverage.has_raced;
    }
    if lacks_race {
        return Err(Error::Inconclusive(options.trials + EXTRA_TRIALS_MAX));
    }
    println!("{observations} observations");
    for round in 0..options.crossings {
        watchdog.set_progress(format!("crossing mkdir and rename in round {round}"));
        crossing::run(&config, round)?;
    }
    Ok(root.close()?)
}

/// Returns the node that makes the first change of a trial. Even a short run uses all nodes.
fn first_changer(number: usize, nodes: usize) -> usize {
    (number % STEP_COUNT + number / STEP_COUNT) % nodes
}

/// Takes one step in each trial while the last node is cut off with warm caches.
fn advance_during_outage(trials: &mut [Trial], nodes: usize) -> Result<(), Error> {
    for trial in trials.iter_mut() {
        trial.observe()?;
    }
    for trial in trials.iter() {
        trial.wait_until_warm();
    }
    wait_for_caller("warm")?;
    thread::scope(|scope| {
        let mut healthy = Vec::new();
        let mut cut_off = Vec::new();
        for (number, trial) in trials.iter_mut().enumerate() {
            let node = first_changer(number, nodes);
            let threads = if node == nodes - 1 { &mut cut_off } else { &mut healthy };
            threads.push(scope.spawn(move || trial.advance(node)));
        }
        // An error must wait too, because the remaining threads may be blocked until the outage ends.
        let mut results: Vec<_> = healthy.into_iter().map(|thread| thread.join()).collect();
        let changed = results.iter().filter(|result| matches!(result, Ok(Ok(true)))).count();
        wait_for_caller(&format!("changed {changed}"))?;
        results.extend(cut_off.into_iter().map(|thread| thread.join()));
        for result in results {
            result.expect("a change does not panic")?;
        }
        Ok(())
    })
}

fn wait_for_caller(message: &str) -> io::Result<()> {
    println!("{message}");
    io::stdin().read_line(&mut String::new()).map(drop)
}
