//! `scifs resize`: changes the memory that a running node donates.

use std::time::{Duration, Instant};

use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use serde_json::json;

use scifs_command::{CliError, CommandError, nodes, print, print_json};
use scifs_control::Client;
use scifs_control::exit::Exit;
use scifs_control::options::{Size, SizeError};

/// Change the memory that a running node donates
///
/// Growing takes effect at once. To shrink, the node moves its coldest pages to the other members while
/// programs keep running, and returns the memory to its kernel. If the data does not fit elsewhere, the node
/// keeps its size. Interrupting the command does not stop the node from shrinking; resize it again for that.
///
/// The size lasts until the node exits. Change memory= in its options to make it permanent.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Mountpoint, name or control socket path of a local node
    mountpoint: String,
    /// The new size, as for memory=: for example 512M, 1.5G or 50%
    #[arg(value_parser = check_size)]
    size: String,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// A node that has not shrunk for this long gets its previous size back.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

const TEMPLATE: &str = "shrinking [{wide_bar}] {bytes}/{total_bytes}, {bytes_per_sec}, {eta} left";

#[derive(Debug, thiserror::Error)]
enum ResizeError {
    #[error(
        "the node could not shrink below {} and has its previous size again; the other members are full or \
         unreachable, or it holds replicas, which only scifs drain moves",
        HumanBytes(*.0)
    )]
    Stalled(u64),
}

impl CommandError for ResizeError {
    fn exit(&self) -> Exit {
        Exit::Failed
    }
}

fn check_size(text: &str) -> Result<String, SizeError> {
    Size::parse(text).map(|_| text.trim().into())
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let node = nodes::resolve(&args.mountpoint)?;
    let status = node.status()?.node;
    let before = status.memory.budget_bytes;
    let target = node.resize(&args.size)?;
    let style = ProgressStyle::with_template(TEMPLATE).unwrap_or_else(|_| ProgressStyle::default_bar());
    let bar = ProgressBar::new(before.saturating_sub(target)).with_style(style);
    let reached = follow(&node, before, target, &bar);
    bar.finish_and_clear();
    let reached = reached?;
    if reached > target {
        node.resize(&before.to_string())?;
        return Err(ResizeError::Stalled(reached).into());
    }
    let name = status.name;
    if args.json {
        print_json(&json!({ "name": name, "previous_bytes": before, "memory_bytes": target }));
    } else {
        print(&format!("{name} donates {} (previously {})", HumanBytes(target), HumanBytes(before)));
    }
    Ok(())
}

/// Waits until the node and the cluster's view of it have the target size, or nothing changes any more.
/// Returns the node's budget.
fn follow(node: &Client, before: u64, target: u64, bar: &ProgressBar) -> Result<u64, CliError> {
    let mut budget = before;
    let mut last_change = Instant::now();
    loop {
        let status = node.status()?.node;
        if status.memory.budget_bytes != budget {
            budget = status.memory.budget_bytes;
            last_change = Instant::now();
        }
        bar.set_position(before.saturating_sub(budget));
        let is_announced =
            status.members.iter().any(|member| member.id == status.id && member.memory_bytes == target);
        if (budget == target && is_announced) || last_change.elapsed() > STALL_TIMEOUT {
            return Ok(budget);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
