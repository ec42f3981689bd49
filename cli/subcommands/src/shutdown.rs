//! `scifs shutdown`: stops all nodes of a cluster, after a final checkpoint.

use std::time::Duration;

use serde_json::json;

use super::leave::LeavingNode;
use super::progress::with_bar;
use scifs_command::text::count;
use scifs_command::{CliError, CommandError, Process, nodes, print, print_json};
use scifs_control::exit::Exit;
use scifs_control::reports::departure::{Blocker, LeaveOutcome};
use scifs_control::reports::shutdown::checkpoint_members;
use scifs_control::{Client, ControlError};

/// Stop all nodes, after saving the files on those with state=
///
/// Every node with state=DIR first writes a checkpoint. If that fails or a member does not respond, the
/// cluster keeps running. Otherwise all nodes unmount, the checkpoints are brought up to date, and the nodes
/// exit. The command returns when all have stopped, and no node can join meanwhile. Programs that still have
/// files open after five seconds get errors.
///
/// If no node ever had state=, ALL FILES ARE DISCARDED; save them first with scifs checkpoint.
///
/// Run it as root or as the user of the local daemon.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Mountpoint, name or control socket path of a local node
    pub(crate) mountpoint: String,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// How long the other nodes on this machine may take to exit after the one that was named.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
enum ShutdownError {
    #[error("refusing to shut down, and the cluster keeps running: {0}")]
    Refused(Blocker),
    #[error(transparent)]
    Control(ControlError),
    #[error("process {0} of the cluster is still running; see: scifs status")]
    StillRunning(u32),
    #[error(
        "the local node has left, but the cluster continues, because a node joined before the shutdown could \
         complete; repeat scifs shutdown on that node"
    )]
    Continues,
}

impl CommandError for ShutdownError {
    fn exit(&self) -> Exit {
        Exit::Failed
    }
}

impl From<Blocker> for ShutdownError {
    fn from(blocker: Blocker) -> Self {
        Self::Refused(blocker)
    }
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let node = nodes::resolve(&args.mountpoint)?;
    let leaving = LeavingNode::connect(&node, &args.mountpoint)?;
    let run_step = |step| node.shutdown(step).map_err(ShutdownError::Control);
    let report = with_bar("writing a checkpoint", |on_progress| checkpoint_members(run_step, on_progress))?;
    let processes = local_processes(&node.status()?.node.cluster);
    let outcome = leaving.start_and_follow(false, || {
        run_step(report.stop_step())?;
        Ok(())
    })?;
    if outcome != LeaveOutcome::Ended {
        return Err(ShutdownError::Continues.into());
    }
    for process in processes {
        if !process.wait(EXIT_TIMEOUT) {
            return Err(ShutdownError::StillRunning(process.pid()).into());
        }
    }
    let states = report.states.iter();
    if args.json {
        let images: Vec<_> =
            states.map(|(member, state)| json!({ "member": member, "image": state.image })).collect();
        print_json(&json!({ "members": report.members, "checkpoints": images }));
        return Ok(());
    }
    let images: Vec<_> = states.map(|(member, state)| format!("{} on {member}", state.image)).collect();
    let stopped = count(report.members.len() as u64, "node");
    if images.is_empty() {
        print(&format!("stopped {stopped} and discarded the files, because no node has state="));
    } else {
        print(&format!("stopped {stopped}; the files are saved in {}", images.join(", ")));
    }
    Ok(())
}

/// Returns this user's nodes on this machine that belong to the cluster.
fn local_processes(cluster: &str) -> Vec<Process> {
    let is_member = |node: &Client| node.status().is_ok_and(|status| status.node.cluster == cluster);
    nodes::running().into_iter().filter(is_member).filter_map(|node| Process::from_pid(node.pid()?)).collect()
}
