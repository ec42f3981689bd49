//! `fsxr --dirs A B --seed 1 --seeds 20`: applies random operations to one file through several mounts and
//! checks the results against a model. On failure, prints a minimized sequence and exits with status 1.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use scifs_tests::posix::execute::{self, Request};
use scifs_tests::posix::shrink::{Exerciser, Failure};
use scifs_tests::posix::steps::{Op, Steps};
use scifs_tests::shared::map_mode::{MapMode, MapModes};
use scifs_tests::shared::summary::print_summary;

#[derive(Parser)]
#[command(
    about = "Check random file operations across several mounts against a model",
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
    /// Run as a worker process that executes steps
    #[command(name = "play", hide = true)]
    Execute {
        #[arg(long = "surface")]
        mode: MapMode,
        progress: PathBuf,
        dirs: Vec<PathBuf>,
    },
}

#[derive(Args)]
struct Options {
    /// Mount points of the file system, one per node
    #[arg(long, num_args = 1..)]
    dirs: Vec<PathBuf>,
    #[command(flatten)]
    modes: MapModes,
    /// First seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of seeds
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Operations per seed
    #[arg(long, default_value_t = 1000)]
    ops: usize,
    /// Use system calls only, no mapped accesses
    #[arg(long)]
    no_mmap: bool,
    /// Use one process per mount (the default with more than one mount)
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    processes: Option<bool>,
    /// Timeout for one operation, in seconds
    #[arg(long = "patience-s", default_value_t = 120)]
    timeout_s: u64,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let result = match cli.subcommand {
        Some(WorkerCommand::Execute { mode, progress, dirs }) => {
            execute::serve(mode, &progress, &dirs).map(|()| 0)
        }
        None => exercise(&cli.options),
    };
    match result {
        Ok(failed) => ExitCode::from(u8::from(failed > 0)),
        Err(error) => {
            eprintln!("fsxr: {error}");
            ExitCode::from(2)
        }
    }
}

fn exercise(options: &Options) -> std::io::Result<usize> {
    let dirs = options.dirs.iter().map(|dir| dir.canonicalize()).collect::<Result<Vec<_>, _>>()?;
    if dirs.is_empty() {
        return Err(std::io::Error::other("no mount points given; use --dirs DIR DIR …"));
    }
    let processes = options.processes.unwrap_or(dirs.len() > 1);
    let mut exerciser =
        Exerciser::new(&dirs, &options.modes, Duration::from_secs(options.timeout_s), processes)?;
    let mut failed = Vec::new();
    let mut passed = 0;
    let mut unreached = Op::all(!options.no_mmap);
    for seed in options.seed..options.seed.saturating_add(options.seeds) {
        let count = options.ops;
        let maps = !options.no_mmap;
        let request = Request { seed, count, maps, kept: (0..count).collect() };
        if let Err(failure) = exerciser.execute(&request)? {
            failed.push(format!("seed {seed}"));
            println!("seed {seed} FAILED  {}", failure.reason);
            let (shorter, reason) = exerciser.shrink(&request, &failure)?;
            print(options, &dirs, &shorter, &reason);
        } else {
            passed += 1;
        }
        for step in Steps::new(seed, count, dirs.len(), maps).steps {
            if step.witness != step.node || dirs.len() == 1 {
                unreached.retain(|op| *op != step.op);
            }
        }
    }
    // The seeds alone decide this, so it cannot fail by chance.
    if !unreached.is_empty() {
        failed.push(format!("to reach {unreached:?} with a check on another node; raise --ops or --seeds"));
    }
    print_summary(passed, &failed);
    Ok(failed.len())
}

fn print(options: &Options, dirs: &[PathBuf], request: &Request, failure: &Failure) {
    let list = Steps::new(request.seed, request.count, dirs.len(), request.maps);
    println!("  minimized to {} steps: {}", request.kept.len(), failure.reason);
    for step in request.kept.iter().filter_map(|index| list.steps.get(*index)) {
        println!("    {step}");
    }
    let no_mmap = if options.no_mmap { " --no-mmap" } else { "" };
    let processes = options.processes.map(|all| format!(" --processes={all}")).unwrap_or_default();
    let modes = options.modes.options();
    println!(
        "  reproduce: fsxr --dirs … {modes} --seed {} --ops {}{no_mmap}{processes}",
        request.seed, request.count
    );
}
