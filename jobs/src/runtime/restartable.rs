//! A runtime's `--state`: a restartable job whose command is an ordinary rank of that runtime.

use std::ffi::OsString;
use std::path::{Component, Path, PathBuf};

use scifs_command::CliError;
use scifs_control::tools::SELF_EXE;

use super::Runtime;
use super::job::{Cluster, Job, Membership};
use crate::error::{IoContext, JobError};
use crate::rank::{RANK_VARIABLE, SIZE_VARIABLE};
use crate::rendezvous::Place;
use crate::restart::{self, ATTEMPT_VARIABLE, CONTROL_DIR, Policy, Request, RunError, STATE_VARIABLE};
use crate::{Site, TemporaryClusters};

const DEFAULT_HEAP: &str = "heap";

/// A job that restarts after a failure.
#[derive(Debug)]
pub struct Restartable<'a> {
    site: &'a Site,
    state: &'a Path,
    /// The path of the heap, relative to the state directory.
    heap: PathBuf,
}

impl<'a> Restartable<'a> {
    pub fn new(site: &'a Site, state: &'a Path, heap_file: Option<&Path>) -> Result<Self, CliError> {
        let heap = match heap_file {
            Some(heap) => heap_in_state(site, state, heap)?,
            None => DEFAULT_HEAP.into(),
        };
        Ok(Self { site, state, heap })
    }

    /// Runs the job and exits with its status. Returns only on failure.
    ///
    /// Each rank runs the command line of this process with the further option `--restartable-heap PATH`, for
    /// which the runtime must call [`Self::rank`].
    pub fn run<R: Runtime>(
        self,
        policy: Policy,
        program: &[OsString],
        clusters: &dyn TemporaryClusters,
    ) -> Result<(), CliError> {
        let Self { site, state, heap } = self;
        let mut command = vec![SELF_EXE.into(), R::NAME.into(), "--restartable-heap".into(), heap.into()];
        command.extend(std::env::args_os().skip(2));
        restart::launch(Request { site, state, policy, program, command, is_collective: false }, clusters)
    }

    /// Describes the rank that a supervisor has started this process as.
    pub fn rank(site: &Site, heap: &Path) -> Result<Job, CliError> {
        let variable = |name: &str| std::env::var(name).map_err(|_| JobError::NoCluster);
        let number = |name: &str| variable(name)?.parse().map_err(|_| JobError::NoCluster);
        let membership = Membership {
            // The ranks meet in the one directory that is no part of a checkpoint.
            dir: Path::new(&variable(STATE_VARIABLE)?).join(CONTROL_DIR),
            place: Place {
                name: variable(ATTEMPT_VARIABLE)?,
                rank: number(RANK_VARIABLE)?,
                size: number(SIZE_VARIABLE)?,
                timeout: site.timeout(),
            },
            heap_file: Some(Path::new("..").join(heap)),
            is_supervised: true,
            ends_cluster: false,
        };
        Ok(Job::of_this_process(crate::random_id()?, Cluster::Mounted(membership)))
    }
}

fn heap_in_state(site: &Site, state: &Path, heap: &Path) -> Result<PathBuf, RunError> {
    let mount = site.mount_or_inherited();
    let base = mount.clone().unwrap_or_default();
    let state = std::path::absolute(base.join(state)).context("resolve", state)?;
    // As in any job, a relative path is in the directory of --mount, if there is one.
    let path = std::path::absolute(mount.as_ref().unwrap_or(&state).join(heap)).context("resolve", heap)?;
    match path.strip_prefix(&state) {
        Ok(relative) if relative.components().all(|part| matches!(part, Component::Normal(_))) => {
            Ok(relative.into())
        }
        _ => Err(RunError::HeapOutside(heap.into())),
    }
}
