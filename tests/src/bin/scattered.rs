//! `scattered --dirs A --surfaces vm --pages 1000000`: writes and verifies non-adjacent pages of one mapped
//! file. Checks that the VMA count stays bounded and that the node frees the memory afterwards.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use scifs_tests::scattered::{self, Config};
use scifs_tests::shared::map_mode::{MapMode, MapModes};
use scifs_tests::shared::summary::print_summary;

#[derive(Parser)]
#[command(about = "Write and verify non-adjacent pages of one file", args_conflicts_with_subcommands = true)]
struct Cli {
    #[command(subcommand)]
    subcommand: Option<WorkerCommand>,
    #[command(flatten)]
    options: Options,
}

#[derive(Subcommand)]
enum WorkerCommand {
    /// Run as the worker process that accesses the pages
    #[command(hide = true)]
    Touch {
        #[arg(long = "surface")]
        mode: MapMode,
        path: PathBuf,
        pages: u64,
        stride: u64,
    },
}

#[derive(Args)]
struct Options {
    /// Mount points; only the first is used
    #[arg(long, num_args = 1..)]
    dirs: Vec<PathBuf>,
    #[command(flatten)]
    modes: MapModes,
    /// Map through libscifs, ignoring --surfaces
    #[arg(long)]
    library: bool,
    /// Number of pages to access
    #[arg(long, default_value_t = 1_000_000)]
    pages: u64,
    /// Distance between accessed pages, in pages
    #[arg(long, default_value_t = 5)]
    stride: u64,
    /// Timeout in seconds
    #[arg(long = "patience-s", default_value_t = 300)]
    timeout_s: u64,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let result = match cli.subcommand {
        Some(WorkerCommand::Touch { mode, path, pages, stride }) => {
            scattered::serve(mode, &path, pages, stride).map(|()| true)
        }
        None => touch(cli.options),
    };
    match result {
        Ok(passed) => ExitCode::from(u8::from(!passed)),
        Err(error) => {
            eprintln!("scattered: {error}");
            ExitCode::from(2)
        }
    }
}

fn touch(options: Options) -> std::io::Result<bool> {
    let dir =
        options.dirs.first().ok_or_else(|| std::io::Error::other("no mount point given; use --dirs DIR"))?;
    let config = Config {
        dir: dir.canonicalize()?,
        modes: options.modes,
        library: options.library,
        pages: options.pages,
        stride: options.stride,
        timeout: Duration::from_secs(options.timeout_s),
    };
    let result = scattered::run(&config);
    let name = format!("{} pages", config.pages);
    let mut failed = Vec::new();
    match &result {
        Ok(stats) => println!("{name} ok      {stats:?}"),
        Err(error) => {
            println!("{name} FAILED  {error}");
            failed.push(name);
        }
    }
    print_summary(usize::from(result.is_ok()), &failed);
    Ok(result.is_ok())
}
