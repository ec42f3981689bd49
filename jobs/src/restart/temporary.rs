//! `--nodes`: runs a supervisor for each node of a temporary cluster.

use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::time::Duration;

use crossbeam_channel::Receiver;
use scifs::exit::Exit;
use scifs_command::CliError;

use super::{Assignment, HELPER_COMMAND, Plan};
use crate::relay::{self, Notice, Relay};
use crate::temporary::TemporaryCluster;
use crate::{TemporaryClusters, children};

/// How long the cluster stays for killed processes. One that is blocked on it exits only after its node.
const KILL_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs the job, and returns its exit code.
pub(super) fn run(
    plan: &Plan,
    cluster: &TemporaryCluster,
    notices: &Receiver<Notice>,
    clusters: &dyn TemporaryClusters,
) -> Result<u8, CliError> {
    let result = cluster.start(clusters).and_then(|mountpoints| supervise(plan, mountpoints, notices));
    children::kill(&[], KILL_TIMEOUT);
    cluster.remove(clusters)?;
    result
}

fn supervise(plan: &Plan, mountpoints: Vec<PathBuf>, notices: &Receiver<Notice>) -> Result<u8, CliError> {
    // The nodes have detached themselves by now, so they are not adopted.
    children::adopt_orphans()?;
    let mut relays = Vec::new();
    for (rank, mountpoint) in (0..).zip(mountpoints) {
        let relay = Relay::spawn(HELPER_COMMAND, &[])?;
        let state = mountpoint.join(&plan.state);
        relay.send(&Assignment::Rank(Plan { state, mountpoint, rank, ..plan.clone() }));
        relays.push(relay);
    }
    let mut code = Exit::Failed.code();
    while !relays.is_empty() {
        match notices.recv() {
            Ok(Notice::Signal(signal)) => {
                for relay in &relays {
                    relay.send(&signal);
                }
            }
            Ok(Notice::ChildExited) => {
                let mut was_killed = false;
                for mut relay in std::mem::take(&mut relays) {
                    match relay.try_wait()? {
                        None => relays.push(relay),
                        Some(status) if status.signal().is_some() => was_killed = true,
                        // A supervisor that has lost its node does not know how the job has ended.
                        Some(status) if code == Exit::Failed.code() => code = relay::exit_code(status),
                        Some(_) => {}
                    }
                }
                if was_killed {
                    children::kill(&Vec::from_iter(relays.iter().map(Relay::pid)), KILL_TIMEOUT);
                }
            }
            Ok(Notice::LauncherKilled) | Err(_) => break,
        }
    }
    Ok(code)
}
