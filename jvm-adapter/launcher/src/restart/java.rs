//! `scifs java --state`: a restartable job whose command is an ordinary rank of `scifs java`.

use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use scifs::tools::SELF_EXE;
use scifs_command::CliError;

use super::board::CONTROL_DIR;
use super::error::RunError;
use super::ranks::{ATTEMPT_VARIABLE, STATE_VARIABLE};
use super::{Request, launch};
use crate::error::{IoContext, JavaError};
use crate::protocol::Membership;
use crate::rank::{RANK_VARIABLE, SIZE_VARIABLE};
use crate::{Args, TemporaryClusters, image, jdk, rank};

const DEFAULT_HEAP: &str = "heap";

/// Runs the job and exits with its status. Returns only on failure.
pub(crate) fn run(args: &Args, state: &Path, clusters: &dyn TemporaryClusters) -> Result<(), CliError> {
    // These errors would otherwise use up the restarts.
    let heap = heap_in_state(args)?;
    crate::find_library()?;
    image::ensure(&jdk::Jdk::find()?, &crate::find_jar()?)?;
    let mut command = vec![SELF_EXE.into(), "java".into(), "--restartable-heap".into(), heap.into()];
    command.extend(std::env::args_os().skip(2));
    let request = Request {
        state,
        policy: args.restart,
        nodes: args.nodes,
        options: &args.options,
        mount: args.mount.clone(),
        given: rank::Partial { job: args.job.clone(), rank: args.rank, size: args.size },
        timeout: args.timeout,
        program: &args.arguments,
        command,
        is_collective: false,
    };
    launch(request, clusters)
}

/// Returns the path of the heap, relative to the state directory.
fn heap_in_state(args: &Args) -> Result<PathBuf, RunError> {
    let (Some(heap), Some(state)) = (&args.heap_file, &args.state) else { return Ok(DEFAULT_HEAP.into()) };
    let mount = args.mount.clone().or_else(crate::inherited_mount);
    let base = mount.clone().unwrap_or_default();
    let state = std::path::absolute(base.join(state)).context("resolve", state)?;
    // As in any job, a relative path is in the directory of --mount, if there is one.
    let path = std::path::absolute(mount.as_ref().unwrap_or(&state).join(heap)).context("resolve", heap)?;
    match path.strip_prefix(&state) {
        Ok(relative) if relative.components().all(|part| matches!(part, Component::Normal(_))) => {
            Ok(relative.into())
        }
        _ => Err(RunError::HeapOutside(heap.clone())),
    }
}

/// Describes the rank that a supervisor has started this process as.
pub(crate) fn membership(args: &Args, heap: &Path) -> Result<Membership, CliError> {
    let variable = |name: &str| std::env::var(name).map_err(|_| JavaError::NoCluster);
    let number = |name: &str| variable(name)?.parse().map_err(|_| JavaError::NoCluster);
    Ok(Membership {
        // The ranks meet in the one directory that is no part of a checkpoint.
        dir: Path::new(&variable(STATE_VARIABLE)?).join(CONTROL_DIR),
        name: variable(ATTEMPT_VARIABLE)?,
        rank: number(RANK_VARIABLE)?,
        size: number(SIZE_VARIABLE)?,
        timeout: Duration::from_secs(args.timeout.into()),
        heap_file: Some(Path::new("..").join(heap)),
        is_supervised: true,
    })
}
