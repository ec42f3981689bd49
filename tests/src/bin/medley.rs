//! `medley --dirs A B --seconds 60 --seed 1`: checks the bytes, the size and the mode of a file that stopped
//! and starved processes on several mounts change at once. Exits with status 1 if any round fails,
//! or if the rounds have not reached their races.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Parser, Subcommand};
use scifs_tests::medley::races::RaceCounts;
use scifs_tests::medley::round::{self, Config};
use scifs_tests::medley::worker;
use scifs_tests::shared::map_mode::{MapMode, MapModes};
use scifs_tests::shared::summary::print_summary;
use scifs_tests::shared::watchdog::Watchdog;

#[derive(Parser)]
#[command(
    about = "Check concurrent appends, truncations, mapped accesses and attribute changes",
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true
)]
struct Cli {
    #[command(subcommand)]
    subcommand: Option<WorkerCommand>,
    #[command(flatten)]
    options: Options,
}

#[derive(Subcommand)]
enum WorkerCommand {
    /// Run as a worker process
    #[command(hide = true)]
    Work {
        #[arg(long = "surface")]
        mode: MapMode,
    },
}

#[derive(Args)]
struct Options {
    /// Mount points of the file system, one per node
    #[arg(long, num_args = 1.., required = true)]
    dirs: Vec<PathBuf>,
    #[command(flatten)]
    modes: MapModes,
    /// Time after which no further round starts, once the races have been reached
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// How often each kind of race must occur
    #[arg(long, default_value_t = 20)]
    races: u64,
    /// Further seconds after which the run fails if it has not reached the races
    #[arg(long, default_value_t = 480)]
    extension_s: u64,
    /// Seed of the first round; each further round adds one
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Duration of one round
    #[arg(long, default_value_t = 1500)]
    round_ms: u64,
    /// Seconds a process may overrun before it is reported as hung
    #[arg(long = "patience-s", default_value_t = 120)]
    timeout_s: u64,
}

fn main() -> std::io::Result<ExitCode> {
    let cli = Cli::parse();
    match cli.subcommand {
        Some(WorkerCommand::Work { mode }) => worker::serve(mode).map(|()| ExitCode::SUCCESS),
        None => Ok(run_rounds(cli.options)),
    }
}

fn run_rounds(options: Options) -> ExitCode {
    let config = Config {
        dirs: options.dirs,
        modes: options.modes,
        duration: Duration::from_millis(options.round_ms),
        timeout: Duration::from_secs(options.timeout_s),
    };
    let watchdog = Watchdog::start(config.duration + 3 * config.timeout);
    let started = Instant::now();
    let mut passed = 0;
    let mut failed = Vec::new();
    let mut races = RaceCounts::default();
    for seed in options.seed.. {
        watchdog.set_progress(format!("running seed {seed}"));
        match round::run(&config, seed) {
            Ok(coverage) => {
                passed += 1;
                races.add(coverage.races);
                println!("seed {seed} ok      {} steps", coverage.steps);
            }
            Err(error) => {
                failed.push(format!("seed {seed}"));
                println!("seed {seed} FAILED  {error}");
            }
        }
        let seconds = started.elapsed().as_secs();
        if seconds < options.seconds {
            continue;
        }
        if !failed.is_empty() {
            break;
        }
        // Rounds with only the two roles of a race would reach it sooner, but the known bugs need a third.
        let Some(race) = races.lacking(options.races) else { break };
        if seconds >= options.seconds + options.extension_s {
            failed.push(format!("to reach the race {race} {} times in {seconds} s", options.races));
            break;
        }
    }
    println!("races: {races}");
    print_summary(passed, &failed);
    ExitCode::from(u8::from(!failed.is_empty()))
}
