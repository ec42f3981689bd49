//! `scifs leave` on a host of a job. It asks the rank's supervisor, through a socket beside that of the node.

use std::io;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::thread;
use std::time::Duration;

use scifs_command::CliError;
use scifs_control::Client;
use scifs_control::exit::Exit;
use scifs_control::reports::departure::{Blocker, LeaveProgress};
use serde::{Deserialize, Serialize};

use crate::error::IoContext;
use crate::lines;
use crate::text::complain;

const SOCKET: &str = "leave";
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    Refused(String),
    /// Says why the host cannot leave yet.
    Blocked(String),
    /// The connection ends once the host has been cleaned up.
    Left,
}

/// Passes each request to `deliver`, on another thread.
pub(super) fn listen(runtime: &Path, deliver: impl Fn(UnixStream) + Send + 'static) -> io::Result<()> {
    let listener = UnixListener::bind(runtime.join(SOCKET))?;
    thread::spawn(move || {
        for request in listener.incoming().map_while(Result::ok) {
            deliver(request);
        }
    });
    Ok(())
}

/// Has a node hand over its pages and exit. Tells `on_blocked` once if it cannot, and returns after its exit.
pub(super) fn hand_over(node: &Client, on_blocked: impl FnOnce(String)) {
    if let Err(error) = node.leave() {
        return on_blocked(error.to_string());
    }
    let mut waited_ms = 0;
    while let Ok(progress) = node.leave_progress() {
        match progress {
            Some(LeaveProgress { blocker: Some(blocker), grace_ms, .. }) => {
                if waited_ms >= grace_ms {
                    return on_blocked(describe(&blocker));
                }
                waited_ms += PROGRESS_INTERVAL.as_millis() as u64;
            }
            _ => waited_ms = 0,
        }
        thread::sleep(PROGRESS_INTERVAL);
    }
}

/// The usual remedies are not for a job, which has no files to delete and which no host can join.
fn describe(blocker: &Blocker) -> String {
    match blocker {
        Blocker::NoMemory { .. } | Blocker::Stalled { .. } => {
            "the other hosts lack the room for them, until the program frees memory or ends".into()
        }
        other => other.to_string(),
    }
}

/// Returns whether a node belongs to a job with `--hosts`, and so must leave through [`leave_job`].
pub fn is_node_of_hosts(node: &Client) -> bool {
    node.socket().with_file_name(SOCKET).exists()
}

/// Takes this host out of the job to which a node belongs, and waits until that is done.
pub fn leave_job(node: &Client) -> Result<(), CliError> {
    let path = node.socket().with_file_name(SOCKET);
    let failed = |message| Err(CliError::Reported { message, exit: Exit::Failed });
    let mut has_left = false;
    for answer in lines::receive(UnixStream::connect(&path).context("connect to", &path)?) {
        match answer {
            Answer::Refused(reason) => return failed(format!("this host cannot leave the job: {reason}")),
            Answer::Blocked(message) => complain(&message),
            Answer::Left => has_left = true,
        }
    }
    if has_left { Ok(()) } else { failed("the job has ended or lost this host before it could leave".into()) }
}
