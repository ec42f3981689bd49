//! `scifs top` and `scifs dashboard`, two displays of the same samples (see `scifs_control::reports::sample`).
//!
//! - `top`, `dashboard`: the commands.
//! - `slow_path`: one of their tables, for `scifs hot`.
//! - `tables`: what both display, as text.
//! - `feed`: samples in the background and keeps a history.
//! - `report`: derives rates and health from consecutive samples.

pub mod dashboard;
mod feed;
mod report;
mod slow_path;
mod tables;
pub mod top;

use std::path::PathBuf;
use std::time::Duration;

use scifs_control::reports::sample::Access;

pub use slow_path::SlowPath;

#[derive(Debug, clap::Args)]
struct Target {
    /// A SciFS mountpoint, or any path below it
    mountpoint: PathBuf,
    /// The time between samples (0.1 to 3600)
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = parse_interval)]
    interval: Duration,
}

fn parse_interval(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse().ok().filter(|seconds| (0.1..=3600.0).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or("use a number of seconds from 0.1 to 3600")
}

fn access() -> Access {
    if scifs_command::is_privileged() { Access::All } else { Access::Readable }
}
