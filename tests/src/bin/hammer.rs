//! `hammer --dirs A B`: stress test in which processes on several mounts contend for the same pages. Prints
//! one line per case and a summary. Exits with status 1 on a lost update, starvation or a hung worker.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use scifs_tests::hammer::run::{Config, HammerError, hammer, hammer_and_kill};
use scifs_tests::hammer::storm::storm;
use scifs_tests::hammer::victim;
use scifs_tests::hammer::workload::{self, Workload};
use scifs_tests::shared::map_mode::{MapMode, MapModes, Placement};
use scifs_tests::shared::summary::print_summary;
use scifs_tests::shared::watchdog::Watchdog;

#[derive(Parser)]
#[command(
    about = "Stress shared pages from processes on several mounts",
    args_conflicts_with_subcommands = true
)]
struct Cli {
    #[command(subcommand)]
    subcommand: Option<WorkerCommand>,
    #[command(flatten)]
    options: Options,
}

#[derive(Subcommand)]
enum WorkerCommand {
    /// Run as a worker process that executes a workload
    #[command(name = "work", hide = true)]
    Workload {
        #[arg(long = "surface")]
        mode: MapMode,
        dirs: Vec<PathBuf>,
    },
    /// Run as a killer or survivor in the kill storm
    #[command(hide = true)]
    Storm {
        #[arg(long = "surface")]
        mode: MapMode,
        control: PathBuf,
        dirs: Vec<PathBuf>,
    },
    /// Update the file until killed
    #[command(name = "stranger", hide = true)]
    ExecVictim {
        #[arg(long = "surface")]
        mode: MapMode,
        control: PathBuf,
        dir: PathBuf,
        file: String,
    },
}

#[derive(Args)]
struct Options {
    /// Mount points of the file system, one per node
    #[arg(long, num_args = 1..)]
    dirs: Vec<PathBuf>,
    #[command(flatten)]
    modes: MapModes,
    /// Placement of the processes on nodes
    #[arg(long, default_value = "different")]
    place: Placement,
    /// Duration of each case
    #[arg(long, default_value_t = 2000)]
    milliseconds: u64,
    /// Seed for the timing of kills
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of processes that the `storm` case kills
    #[arg(long, default_value_t = 200)]
    kills: u64,
    /// Run only cases whose name contains this string
    #[arg(long, default_value = "")]
    only: String,
    /// Skip cases whose name contains this string
    #[arg(long)]
    skip: Option<String>,
    /// Assume an otherwise idle machine and apply the strict fairness thresholds
    #[arg(long)]
    undisturbed: bool,
    /// Seconds a process may overrun before it is reported as hung
    #[arg(long = "patience-s", default_value_t = 120)]
    timeout_s: u64,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let result = match cli.subcommand {
        Some(WorkerCommand::Workload { mode, dirs }) => workload::serve(mode, &dirs).map(|()| 0),
        Some(WorkerCommand::Storm { mode, control, dirs }) => {
            victim::serve(mode, &control, &dirs).map(|()| 0)
        }
        Some(WorkerCommand::ExecVictim { mode, control, dir, file }) => {
            victim::run_exec_victim(mode, &control, &dir, &file).map(|()| 0)
        }
        None => run_cases(&cli.options),
    };
    match result {
        Ok(failed) => ExitCode::from(u8::from(failed > 0)),
        Err(error) => {
            eprintln!("hammer: {error}");
            ExitCode::from(2)
        }
    }
}

#[derive(Default)]
struct Results {
    passed: usize,
    failed: Vec<String>,
}

/// Runs the selected cases and returns the number of failures.
fn run_cases(options: &Options) -> std::io::Result<usize> {
    let dirs = options.dirs.iter().map(|dir| dir.canonicalize()).collect::<Result<Vec<_>, _>>()?;
    if dirs.is_empty() {
        return Err(std::io::Error::other("no mount points given; use --dirs DIR DIR …"));
    }
    let config = Config {
        dirs,
        modes: options.modes.clone(),
        place: options.place,
        duration: Duration::from_millis(options.milliseconds),
        timeout: Duration::from_secs(options.timeout_s),
        seed: options.seed,
        undisturbed: options.undisturbed,
    };
    let watchdog = Watchdog::start(config.duration + 2 * config.timeout);
    let mut results = Results::default();
    for work in Workload::ALL {
        for processes in [2, config.dirs.len().max(4)] {
            let name = format!("{}-{processes}", work.name());
            watchdog.set_progress(name.clone());
            run_case(options, &mut results, &name, || {
                hammer(&config, work, processes).map(|done| format!("{done:?}"))
            });
        }
    }
    watchdog.set_progress("kill");
    run_case(options, &mut results, "kill", || {
        hammer_and_kill(&config).map(|killed| format!("{killed} killed"))
    });
    run_case(options, &mut results, "storm", || {
        storm(&config, options.kills, |detail| watchdog.set_progress(detail)).map(|done| format!("{done:?}"))
    });
    print_summary(results.passed, &results.failed);
    Ok(results.failed.len())
}

fn run_case(
    options: &Options,
    results: &mut Results,
    name: &str,
    case: impl FnOnce() -> Result<String, HammerError>,
) {
    let skipped = options.skip.as_ref().is_some_and(|skip| name.contains(skip));
    if skipped || !name.contains(&options.only) {
        return;
    }
    match case() {
        Ok(detail) => {
            results.passed += 1;
            println!("{name:<12} ok      {detail}");
        }
        Err(error) => {
            results.failed.push(name.to_owned());
            println!("{name:<12} FAILED  {error}");
        }
    }
}
