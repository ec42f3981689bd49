//! `chaos --faults 200`: checks that pauses, partitions, joins, leaves and kills lose no data. Exits with
//! status 1 if the run fails, and 2 if it cannot start.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use clap::Parser;
use scifs_tests::chaos::run::{Options, Report, run};
use scifs_tests::chaos::{Result, client};
use scifs_tests::shared::summary::print_summary;

/// Check that pauses, partitions, joins and leaves lose no data, and kills no synced data (needs root)
#[derive(Parser)]
#[command(bin_name = "cargo xtask chaos")]
struct Cli {
    #[command(flatten)]
    options: Options,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    /// Run as a client of this mount
    #[arg(long, hide = true)]
    client: Option<PathBuf>,
    /// The process already has its own namespaces
    #[arg(long, hide = true)]
    unshared: bool,
}

fn main() -> ExitCode {
    dispatch(&Cli::parse()).unwrap_or_else(|error| {
        eprintln!("chaos: {error}");
        ExitCode::from(2)
    })
}

fn dispatch(cli: &Cli) -> Result<ExitCode> {
    if let Some(dir) = &cli.client {
        client::serve(dir)?;
        return Ok(ExitCode::SUCCESS);
    }
    if !rustix::process::geteuid().is_root() {
        return Err("cannot create network namespaces; run this as root".into());
    }
    if !cli.unshared {
        // The kernel removes all mounts and interfaces with these namespaces, however the run ends.
        let mut unshare = Command::new("unshare");
        unshare.args(["--mount", "--net"]).arg(std::env::current_exe()?).arg("--unshared");
        let error = unshare.args(std::env::args_os().skip(1)).exec();
        return Err(format!("cannot run unshare: {error}; install util-linux").into());
    }
    let report = run(&cli.options)?;
    if cli.json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        print(&report);
    }
    Ok(ExitCode::from(u8::from(report.failure.is_some())))
}

fn print(report: &Report) {
    let Report { seed, faults, operations, failed_operations, commits, lock_takeovers, seconds, .. } = report;
    if let Some(logs) = &report.logs {
        println!("fault history:");
        for event in report.history.iter() {
            println!("  {event}");
        }
        println!("daemon logs: {}", logs.display());
        println!("to repeat these faults, use the same options and --seed {seed}");
    }
    println!(
        "seed {seed}: survived {faults} faults in {seconds} s; {operations} operations succeeded, \
         {failed_operations} got EIO or SIGBUS during faults; {commits} database commits and \
         {lock_takeovers} lock takeovers were checked"
    );
    print_summary(*faults as usize, report.failure.as_slice());
}
