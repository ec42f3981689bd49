//! `scifs expel`: makes the failure timeout pass for one node of a test. [`scios::failpoint`] explains how.

use std::fs;
use std::io;
use std::time::Duration;

use scifs_command::{CliError, CommandError};
use scifs_control::exit::Exit;
use scios::failpoint::{Directory, Registration};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Only detects hangs.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The name of a node that is stopped or dead. A stopped one must not continue before this command exits
    node: String,
}

#[derive(Debug, thiserror::Error)]
enum ExpelError {
    #[error("this command is for tests; use a debug build, and set SCIFS_FAILPOINT_DIR for it and all nodes")]
    Unavailable,
    #[error("cannot read the node's registration: {0}; start it with the same SCIFS_FAILPOINT_DIR")]
    Registration(io::Error),
    #[error("cannot write to SCIFS_FAILPOINT_DIR: {0}")]
    Write(io::Error),
    #[error("the node is running; send it SIGSTOP or SIGKILL first")]
    Running,
    #[error("the node's mount guard has not suspended its processes")]
    NotSuspended,
    #[error("no member has removed the node; check that the others have a quorum")]
    NotRemoved,
}

impl CommandError for ExpelError {
    fn exit(&self) -> Exit {
        Exit::Failed
    }
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let directory = Directory::get().ok_or(ExpelError::Unavailable)?;
    let Registration { pid, id, failure_timeout } =
        directory.registration(&args.node).map_err(ExpelError::Registration)?;
    // A running node could renew its lease after its clock has skipped.
    wait_until(|| !can_run(pid), ExpelError::Running)?;
    let clock = directory.clock_of(pid).map_err(ExpelError::Write)?;
    clock.skip(failure_timeout);
    wait_until(|| !clock.lets_processes_run(), ExpelError::NotSuspended)?;
    directory.declare_silent(id).map_err(ExpelError::Write)?;
    Ok(wait_until(|| directory.was_removed(id), ExpelError::NotRemoved)?)
}

fn wait_until(condition: impl FnMut() -> bool, error: ExpelError) -> Result<(), ExpelError> {
    if scios::timer::poll_until(POLL_INTERVAL, TIMEOUT, condition) { Ok(()) } else { Err(error) }
}

/// Returns whether a process has a thread that runs or sleeps interruptibly. A thread in uninterruptible
/// sleep may be waiting for a stopped one, and handles the signal before it leaves the kernel.
fn can_run(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads
        .filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok())
        .any(|status| status.contains("\nState:\tR") || status.contains("\nState:\tS"))
}
