//! `scifs shutdown`: stops all nodes of a cluster, after a final checkpoint.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;

use super::checkpoint::with_bar;
use super::leave::LocalNode;
use super::process::Process;
use super::report::count;
use super::{CliError, CommandError, print, query};
use scifs::daemon::{Blocker, LeaveOutcome, ShutdownReport, ShutdownStep, checkpoint_members, control};
use scifs::exit::Exit;

/// Stop all nodes of a cluster, after saving its files on the nodes with state=
///
/// Every node with state=DIR first writes a checkpoint. If that fails or a member does not respond, the
/// cluster keeps running. Otherwise all nodes unmount, the checkpoints are brought up to date, and the nodes
/// exit. The command returns when all have stopped, and no node can join meanwhile. Programs that still have
/// files open after five seconds get errors.
///
/// If no node has state=, ALL FILES ARE DISCARDED; save them first with scifs checkpoint.
///
/// Run it as root or as the user of the local daemon.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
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

impl From<Blocker> for CliError {
    fn from(blocker: Blocker) -> Self {
        ShutdownError::Refused(blocker).into()
    }
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let node = LocalNode::connect(&query::resolve_socket(&args.mountpoint)?, &args.mountpoint)?;
    let run = |step: ShutdownStep| -> Result<ShutdownReport, CliError> {
        let reply = node.request(&format!("shutdown {}", json!(step)))?;
        serde_json::from_value(reply).map_err(|error| CliError::Refused(error.to_string()))
    };
    let report = with_bar("writing a checkpoint", |on_progress| checkpoint_members(run, on_progress));
    let (report, processes) = (report?, local_processes(node.request("status")?["cluster"].as_str()));
    let outcome = node.start_and_follow(false, || run(ShutdownStep::Stop(report.newest)).map(drop))?;
    if outcome != LeaveOutcome::Ended {
        return Err(ShutdownError::Continues.into());
    }
    if let Some(process) = processes.into_iter().find(|process| !process.wait(EXIT_TIMEOUT)) {
        return Err(ShutdownError::StillRunning(process.pid()).into());
    }
    let states = report.states.iter();
    print(&if args.json {
        let images: Vec<_> =
            states.map(|(member, state)| json!({ "member": member, "image": state.image })).collect();
        format!("{:#}", json!({ "members": report.members, "checkpoints": images }))
    } else {
        let images: Vec<_> = states.map(|(member, state)| format!("{} on {member}", state.image)).collect();
        let stopped = count(report.members.len() as u64, "node");
        match images.is_empty() {
            true => format!("stopped {stopped} and discarded the files, because no node has state="),
            false => format!("stopped {stopped}; the files are saved in {}", images.join(", ")),
        }
    });
    Ok(())
}

/// Returns this user's nodes on this machine that belong to the cluster.
fn local_processes(cluster: Option<&str>) -> Vec<Process> {
    let is_member = |socket: &PathBuf| {
        control::request(&socket.to_string_lossy(), "status")
            .is_ok_and(|status| status["cluster"].as_str() == cluster)
    };
    let sockets = control::sockets().into_iter().filter(is_member);
    sockets.filter_map(|socket| Process::from_pid(control::pid_of(&socket)?)).collect()
}
