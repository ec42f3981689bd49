//! `soak --minutes 30`: checks that a busy cluster stays correct and leaks nothing. Exits with status 1 if
//! the run fails, and 2 if it cannot start.

use std::process::ExitCode;

use clap::Parser;
use scifs_tests::chaos::Result;
use scifs_tests::shared::summary::print_summary;
use scifs_tests::soak::{Footprint, Options, Report, run};

/// Run Java, OpenMP, PostgreSQL and file work on one cluster, and check for errors and leaks (needs root)
#[derive(Parser)]
#[command(bin_name = "cargo xtask soak")]
struct Cli {
    #[command(flatten)]
    options: Options,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

fn main() -> ExitCode {
    run_and_print(&Cli::parse()).unwrap_or_else(|error| {
        eprintln!("soak: {error}");
        ExitCode::from(2)
    })
}

fn run_and_print(cli: &Cli) -> Result<ExitCode> {
    if !rustix::process::geteuid().is_root() {
        return Err("cannot start PostgreSQL as another user; run this as root".into());
    }
    let report = run(&cli.options)?;
    if cli.json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        print(&report);
    }
    Ok(ExitCode::from(u8::from(!report.failures.is_empty())))
}

fn print(report: &Report) {
    for warning in &report.warnings {
        println!("{warning}");
    }
    println!("TIME (s)  NODE  ANONYMOUS (KiB)  FRAMES (KiB)  THREADS  DESCRIPTORS");
    for measurement in &report.measurements {
        let seconds = measurement.seconds;
        for (number, footprint) in (1..).zip(&measurement.nodes) {
            let Footprint { anonymous_kib, frames_kib, threads, descriptors } = footprint;
            println!(
                "{seconds:8}  n{number:<3}  {anonymous_kib:15}  {frames_kib:12}  {threads:7}  {descriptors:11}"
            );
        }
    }
    for (workload, rounds) in &report.rounds {
        println!("{workload}: {rounds} rounds");
    }
    println!("warnings of the daemons: {}", report.warnings.len());
    if let Some(logs) = &report.logs {
        println!("logs: {}", logs.display());
    }
    print_summary(report.rounds.values().sum(), &report.failures);
}
