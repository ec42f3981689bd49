//! `scifs recover`: re-forms a cluster that has lost its quorum.

use std::time::{Duration, Instant};

use scios::cluster::RecoveryState;

use crate::status::check_command;
use scifs_command::{CliError, CommandError, nodes, print};
use scifs_control::exit::Exit;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long the survivors may take to resume service once they have been found.
const RESUME_TIMEOUT: Duration = Duration::from_secs(30);

/// Re-form a cluster that has lost its quorum from its survivors
///
/// Run this on one survivor. All members that it can reach keep their files, pages and mounts. The others are
/// removed, and pages that only they hold are lost. If they are still running, they discard their data and
/// rejoin as soon as they are reachable.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Node name, mountpoint or control socket path
    node: String,
    /// Remove the missing members; without this, only report what would happen
    #[arg(long)]
    force: bool,
}

#[derive(Debug, thiserror::Error)]
enum RecoverError {
    #[error("the cluster has a quorum and removes failed members by itself; there is nothing to recover")]
    HasQuorum,
    #[error("this node is no longer a member; run scifs recover on a node that is (see scifs status)")]
    NotMember,
    #[error(
        "recovery would keep {survivors} and remove {missing}, losing the pages and recent changes that only \
         the removed nodes have; if they are gone for good, repeat with --force"
    )]
    NotForced { survivors: String, missing: String },
    #[error("recovery did not finish, because a member failed or returned; check scifs status and retry")]
    Unfinished,
}

impl CommandError for RecoverError {
    fn exit(&self) -> Exit {
        Exit::Failed
    }
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let node = nodes::resolve(&args.node)?;
    let old_cluster = node.status()?.node.cluster;
    node.recover(args.force)?;
    let spinner = indicatif::ProgressBar::new_spinner().with_finish(indicatif::ProgressFinish::AndClear);
    spinner.set_message("looking for survivors and waiting for leases to expire");
    let (survivors, missing) = loop {
        match node.status()?.node.recovery {
            RecoveryState::Searching => spinner.tick(),
            RecoveryState::Idle => return Err(RecoverError::NotMember.into()),
            RecoveryState::HasQuorum => return Err(RecoverError::HasQuorum.into()),
            RecoveryState::Planned { survivors, missing } => {
                break (survivors.join(", "), missing);
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    };
    drop(spinner);
    let missing = missing.join(", ");
    if !args.force {
        return Err(RecoverError::NotForced { survivors, missing }.into());
    }
    let deadline = Instant::now() + RESUME_TIMEOUT;
    while Instant::now() < deadline {
        let status = node.status()?;
        if status.node.cluster != old_cluster && status.node.is_serving() {
            print(&format!("recovered the cluster with {survivors}; removed {missing}"));
            print(&format!("list damaged files with: {}", check_command(&status)));
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(RecoverError::Unfinished.into())
}
