//! `--nodes`: runs a supervisor for each node of a temporary cluster.

use std::io::Read;
use std::path::PathBuf;
use std::process::Stdio;

use scifs_command::CliError;
use scifs_control::exit::Exit;

use super::{Assignment, HELPER_COMMAND, Plan};
use crate::relay::Relay;
use crate::rendezvous::Place;
use crate::supervisor::{KILL_TIMEOUT, Supervisor};
use crate::temporary::TemporaryCluster;
use crate::{TemporaryClusters, children, lines};

/// Runs the job, and returns its exit code.
pub(super) fn run(
    plan: &Plan,
    cluster: &TemporaryCluster,
    launcher: impl Read + Send + 'static,
    clusters: &dyn TemporaryClusters,
) -> Result<u8, CliError> {
    let supervisor = Supervisor::behind(launcher)?;
    // The nodes detach themselves before the relay exists, so it does not adopt them.
    let result = cluster
        .start(clusters)
        .and_then(|mountpoints| run_ranks(plan, cluster, mountpoints, Relay::new(supervisor)?));
    children::kill(&[], KILL_TIMEOUT);
    cluster.remove(clusters)?;
    result
}

fn run_ranks(
    plan: &Plan,
    cluster: &TemporaryCluster,
    mountpoints: Vec<PathBuf>,
    mut relay: Relay,
) -> Result<u8, CliError> {
    for (rank, mountpoint) in (0..).zip(mountpoints) {
        let state = mountpoint.join(&plan.state);
        let place = Place { rank, ..plan.place.clone() };
        let assignment =
            Assignment::Rank(Plan { state, mountpoint: mountpoint.clone(), place, ..plan.clone() });
        // Ranks that shared the input would each get an arbitrary part of it.
        let stdin = if rank == 0 { Stdio::inherit() } else { Stdio::null() };
        let (pid, pipe) = relay.spawn(HELPER_COMMAND, |command| command.stdin(stdin))?;
        cluster.publish(&mountpoint, rank, pid);
        lines::send(pipe, &assignment);
    }
    // A supervisor that was killed or has lost its node does not know how the job has ended.
    let unknown = Exit::Failed.code();
    let mut codes = relay.wait().into_iter().filter_map(|status| Some(status.code()? as u8));
    Ok(codes.find(|code| *code != unknown).unwrap_or(unknown))
}
