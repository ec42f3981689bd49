//! `litmus --dirs A B`: runs memory-model litmus tests, with each test thread as a process on one of the
//! mounts. Prints one line per test and a summary. Exits with status 1 if a test produces a forbidden
//! outcome, hangs, or has too few iterations in which its threads observe each other's stores.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use scifs_tests::litmus::program::Program;
use scifs_tests::litmus::run::{Config, Runner};
use scifs_tests::litmus::verdict::Verdict;
use scifs_tests::litmus::{execute, latency, shapes};
use scifs_tests::shared::map_mode::{MapMode, MapModes, Placement};
use scifs_tests::shared::summary::print_summary;
use serde_json::json;

/// Abort after this many hung tests: the mount is broken, and the rest would only time out too.
const HANGS_MAX: usize = 3;

#[derive(Parser)]
#[command(about = "Run x86-TSO litmus tests across several mounts", args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    subcommand: Option<WorkerCommand>,
    #[command(flatten)]
    options: Options,
}

#[derive(Subcommand)]
enum WorkerCommand {
    /// Run as a worker process that executes test threads
    #[command(name = "play", hide = true)]
    Execute {
        #[arg(long = "surface")]
        mode: MapMode,
        #[arg(long)]
        delegate: Option<PathBuf>,
        control: PathBuf,
        dirs: Vec<PathBuf>,
    },
    /// Measure page migration latency
    #[command(name = "pace", hide = true)]
    Latency {
        #[arg(long = "surface")]
        mode: MapMode,
        dirs: Vec<PathBuf>,
    },
}

#[derive(Args)]
struct Options {
    /// Mount points, one per node; repeat one directory to test only the local machine
    #[arg(long, num_args = 1..)]
    dirs: Vec<PathBuf>,
    #[command(flatten)]
    modes: MapModes,
    /// Let this program, one of those in tests/delegates, map the files and access them
    #[arg(long, value_name = "PROGRAM")]
    delegate: Option<PathBuf>,
    /// Placement of a test's threads on nodes
    #[arg(long, default_value = "different")]
    place: Placement,
    /// Iterations per test
    #[arg(long, default_value_t = 1000)]
    iterations: usize,
    /// Seed for delays and thread placement
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run only tests whose name contains this string; prefix it with `=` for an exact match
    #[arg(long, default_value = "")]
    only: String,
    /// Deal the tests out to N shards and run only the K-th
    #[arg(long, value_name = "K/N", default_value = "1/1", value_parser = parse_shard)]
    shard: Shard,
    /// Page migration latency in µs, used to scale delays (measured by default)
    #[arg(long)]
    move_us: Option<u64>,
    /// Timeout for one round (up to a quarter of a test), in seconds
    #[arg(long = "patience-s", default_value_t = 120)]
    timeout_s: u64,
    /// Randomly reverse each thread's accesses, to verify that violations are detected
    #[arg(long)]
    sabotage: bool,
    /// Print one JSON object instead of a table
    #[arg(long)]
    json: bool,
    /// List the tests without running them
    #[arg(long)]
    list: bool,
}

#[derive(Clone, Copy)]
struct Shard {
    /// Counted from zero.
    index: usize,
    count: usize,
}

fn parse_shard(text: &str) -> Result<Shard, &'static str> {
    match text.split_once('/').map(|(number, count)| (number.parse::<usize>(), count.parse())) {
        Some((Ok(number), Ok(count))) if (1..=count).contains(&number) => {
            Ok(Shard { index: number - 1, count })
        }
        _ => Err("expected K/N with K from 1 to N, such as 2/3"),
    }
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let result = match cli.subcommand {
        Some(WorkerCommand::Execute { mode, delegate, control, dirs }) => {
            execute::serve(mode, delegate.as_deref(), &control, &dirs)
                .map(|()| true)
                .map_err(|error| error.to_string())
        }
        Some(WorkerCommand::Latency { mode, dirs }) => {
            latency::serve(mode, &dirs).map(|()| true).map_err(|error| error.to_string())
        }
        None => litmus(&cli.options),
    };
    match result {
        Ok(passed) => ExitCode::from(u8::from(!passed)),
        Err(error) => {
            eprintln!("litmus: {error}");
            ExitCode::from(2)
        }
    }
}

fn litmus(options: &Options) -> Result<bool, String> {
    let tests = select_tests(&options.only, options.shard)?;
    if options.list {
        for test in tests.iter() {
            println!("{:<20} {test}", test.name);
        }
        return Ok(true);
    }
    if !cfg!(target_arch = "x86_64") {
        return Err("these tests require x86-64: other CPUs reorder more than x86-TSO allows".into());
    }
    let config = Config {
        dirs: canonical_dirs(&options.dirs)?,
        modes: options.modes.clone(),
        delegate: options.delegate.clone(),
        place: options.place,
        iterations: options.iterations,
        seed: options.seed,
        migration_ns: options.move_us.map(|us| us.saturating_mul(1000)),
        sabotage: options.sabotage,
        timeout: Duration::from_secs(options.timeout_s),
    };
    let verdicts = run(&tests, &config, options.json)?;
    let mut failed: Vec<_> = verdicts
        .iter()
        .filter(|verdict| !verdict.passed())
        .map(|verdict| verdict.name().to_owned())
        .collect();
    failed.extend(tests[verdicts.len()..].iter().map(|test| format!("{} (not run)", test.name)));
    if options.json {
        println!(
            "{}",
            json!({ "seed": config.seed, "surfaces": config.modes.options(), "place": config.place.option(), "tests": verdicts.iter().map(as_json).collect::<Vec<_>>() })
        );
    } else {
        print_summary(tests.len() - failed.len(), &failed);
    }
    Ok(failed.is_empty())
}

fn select_tests(only: &str, shard: Shard) -> Result<Vec<Program>, String> {
    let mut tests: Vec<_> = shapes::all().into_iter().skip(shard.index).step_by(shard.count).collect();
    tests.retain(|test| match only.strip_prefix('=') {
        Some(name) => test.name == name,
        None => test.name.contains(only),
    });
    if tests.is_empty() { Err(format!("no test matches {only:?}; see --list")) } else { Ok(tests) }
}

fn canonical_dirs(dirs: &[PathBuf]) -> Result<Vec<PathBuf>, String> {
    if dirs.is_empty() {
        return Err("no mount points given; use --dirs DIR DIR …".into());
    }
    let absolute = |dir: &PathBuf| dir.canonicalize().map_err(|error| format!("{}: {error}", dir.display()));
    dirs.iter().map(absolute).collect()
}

fn run(tests: &[Program], config: &Config, quiet: bool) -> Result<Vec<Verdict>, String> {
    let with_context = |error: std::io::Error| format!("run aborted: {error}");
    let mut runner = Runner::new(config).map_err(with_context)?;
    let mut verdicts = Vec::new();
    let mut hangs = 0;
    if !quiet {
        println!("{:<20} iterations communicated overlapped forbidden  outcomes", "test");
    }
    for test in tests {
        let verdict = runner.test(test).map_err(|error| format!("{}: {}", test.name, with_context(error)))?;
        hangs += usize::from(verdict.failures.len() as u64 > verdict.forbidden());
        if !quiet {
            print(&verdict, config);
        }
        verdicts.push(verdict);
        if hangs >= HANGS_MAX {
            eprintln!("litmus: {hangs} tests hung or crashed; skipping the rest");
            break;
        }
    }
    Ok(verdicts)
}

fn print(verdict: &Verdict, config: &Config) {
    let outcomes: Vec<_> =
        verdict.histogram().into_iter().take(8).map(|(o, n, _)| format!("{n}× {o}")).collect();
    println!(
        "{:<20} {:>10} {:>11.1}% {:>9.1}% {:>9}  {}",
        verdict.name(),
        verdict.iterations(),
        verdict.communicated_percent(),
        verdict.overlapped_percent(),
        verdict.forbidden(),
        outcomes.join(", ")
    );
    if verdict.passed() {
        return;
    }
    println!("{} FAILED  {}", verdict.name(), verdict.program());
    for failure in verdict.failures.iter() {
        println!("    {failure}");
    }
    if verdict.failures.is_empty() {
        println!("    inconclusive: the threads communicated in too few iterations");
    }
    let name = verdict.name();
    let seed = config.seed;
    let iterations = config.iterations;
    let flags = format!("{} {}", config.modes.options(), config.place.option());
    println!("    reproduce: litmus --dirs … {flags} --only ={name} --seed {seed} --iterations {iterations}");
}

fn as_json(verdict: &Verdict) -> serde_json::Value {
    let outcome = |(outcome, times, allowed): (String, u64, bool)| json!({ "outcome": outcome, "times": times, "allowed": allowed });
    json!({
        "name": verdict.name(),
        "program": verdict.program().to_string(),
        "iterations": verdict.iterations(),
        "communicated_percent": verdict.communicated_percent(),
        "overlapped_percent": verdict.overlapped_percent(),
        "forbidden": verdict.forbidden(),
        "passed": verdict.passed(),
        "complaints": verdict.failures,
        "outcomes": verdict.histogram().into_iter().map(outcome).collect::<Vec<_>>(),
    })
}
