//! The server side of the control socket: performs each request on the running node.

use std::fmt::Display;
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use scifs_control::mounts::MountEntry;
use scifs_control::protocol::{Call, Request, Response};
use scifs_control::reports::departure::LeaveOutcome;
use scifs_control::reports::sample::Access;
use scifs_control::reports::status::{MountStatus, Status};
use scifs_control::size::Size;
use scifs_control::{ControlError, Refusal, VERSION};
use scios::limits::PAGE_BYTES;
use scios::memory::MachineMemory;

use super::listener::{Connection, Listener};
use super::observers::Observers;
use super::{cut, restore};
use crate::checkpoint::cut::{ClusterSource, Credentials};
use crate::daemon::{Donor, Mount, Startup, drain};
use crate::namespace::pages;

/// The node of this process.
#[derive(Debug)]
pub enum RunningNode {
    Mounted(Arc<Mount>),
    Donor(Donor),
}

impl RunningNode {
    pub fn donor(&self) -> &Donor {
        match self {
            Self::Mounted(mount) => mount.donor(),
            Self::Donor(donor) => donor,
        }
    }

    fn mount_status(&self) -> Option<MountStatus> {
        match self {
            Self::Mounted(mount) => Some(mount.status()),
            Self::Donor(_) => None,
        }
    }
}

/// A node's control socket. Dropping it stops serving and removes the socket file.
#[derive(Debug)]
pub struct Server {
    listener: Listener,
    state: Arc<ServerState>,
}

#[derive(Debug)]
struct ServerState {
    startup: Arc<Startup>,
    /// Set once the node is ready. The reference is weak so that the main thread controls its lifetime.
    node: OnceLock<Weak<RunningNode>>,
    exit_watchers: Mutex<ExitWatchers>,
}

impl Server {
    /// Binds the socket for node `name`, which reserves the name on this host. Until [`Self::serve`] is
    /// called, requests are refused with the progress of `startup`.
    pub fn start(name: &str, startup: &Arc<Startup>) -> Result<Self, ControlError> {
        let state = Arc::new(ServerState {
            startup: Arc::clone(startup),
            node: OnceLock::new(),
            exit_watchers: Mutex::default(),
        });
        let shared = Arc::clone(&state);
        let handler = move |request, connection| shared.handle(request, connection);
        Ok(Self { listener: Listener::start(name, Arc::new(handler))?, state })
    }

    /// Starts to perform requests on `node`.
    pub fn serve(&self, node: &Arc<RunningNode>) {
        self.state.node.get_or_init(|| Arc::downgrade(node));
    }

    /// Lets the other users of a mount observe the node until the result is dropped.
    pub fn admit_observers(&self, mounted: &MountEntry) -> io::Result<Observers> {
        let state = Arc::clone(&self.state);
        Observers::start(mounted, Arc::new(move |call, user| observe(call, &*state.node()?, user)))
    }

    /// Sends `outcome` to every [`ExitWatch`](scifs_control::ExitWatch).
    pub fn report_exit(&self, outcome: LeaveOutcome) {
        self.state.exit_watchers.lock().report(outcome);
    }

    pub fn path(&self) -> &Path {
        self.listener.path()
    }
}

impl ServerState {
    fn handle(&self, request: Request, connection: Connection) -> io::Result<()> {
        let refusal = match request {
            Request::Call(call) => {
                let response = self.node().and_then(|node| perform(call, &node, connection.user));
                return response.unwrap_or_else(Response::Refused).write_to(&connection.socket);
            }
            // A client may wait for the exit of a node that is still starting.
            Request::WatchExit => {
                self.exit_watchers.lock().add(connection.socket);
                return Ok(());
            }
            Request::Cut { base } => match self.cut_source() {
                Ok(source) => return cut::serve(&source, base, connection),
                Err(refusal) => refusal,
            },
            Request::Restore => match self.cut_source().map(|source| source.services()) {
                Ok(Some(services)) => {
                    return restore::serve(&services, connection.user.uid, &connection.socket);
                }
                Ok(None) => Refusal::Rejoining,
                Err(refusal) => refusal,
            },
        };
        Response::Refused(refusal).write_to(&connection.socket)
    }

    /// Returns all that a cut or a restore needs. They last long, and must not keep the node alive.
    fn cut_source(&self) -> Result<ClusterSource, Refusal> {
        Ok(self.node()?.donor().cut_source())
    }

    fn node(&self) -> Result<Arc<RunningNode>, Refusal> {
        match self.node.get() {
            Some(node) => node.upgrade().ok_or(Refusal::Exiting),
            None => Err(Refusal::Starting {
                reason: self.startup.message(),
                address: self.startup.address().map(String::from),
            }),
        }
    }
}

/// Performs a call that changes nothing, and removes the files that the user may not read from the response.
fn observe(call: Call, running: &RunningNode, user: Credentials) -> Result<Response, Refusal> {
    let call = match call {
        Call::Status | Call::Damage(_) | Call::Hot { reset: false } => call,
        Call::Sample(_) => Call::Sample(Access::Readable),
        Call::Browse { selection, .. } => Call::Browse { access: Access::Readable, selection },
        _ => return Err(Refusal::ReadOnly),
    };
    let monitor = running.donor().monitor();
    let mut response = perform(call, running, user.clone())?;
    match &mut response {
        Response::Hot(report) => {
            let readable = monitor.readable(user, report.rows.iter().map(|row| row.inode).collect());
            report.rows_hidden = report.rows.extract_if(.., |row| !readable.contains(&row.inode)).count();
        }
        Response::Damage(report) => {
            let inodes = report.ranges.iter().map(|(inode, ..)| inode).chain(&report.rolled_back);
            let readable = monitor.readable(user, inodes.copied().collect());
            let hidden = report.ranges.extract_if(.., |(inode, ..)| !readable.contains(inode));
            report.pages_hidden = hidden.map(|(_, offset, end)| pages(end - offset)).sum();
            report.rolled_back.retain(|inode| readable.contains(inode));
        }
        Response::Sample(sample) => {
            for node in &mut sample.nodes {
                node.job_note = None;
            }
        }
        _ => {}
    }
    Ok(response)
}

fn perform(call: Call, running: &RunningNode, user: Credentials) -> Result<Response, Refusal> {
    let donor = running.donor();
    let node = donor.node();
    let departure = donor.departure();
    let response = match call {
        Call::Status => Response::Status(Box::new(status(running))),
        Call::Ping => {
            let incarnation = node.incarnation();
            Response::Ping(incarnation.pinger().ping_all(&incarnation))
        }
        Call::Bandwidth { member } => Response::Bandwidth(node.bandwidth(&member)),
        Call::Damage(detail) => Response::Damage(donor.damage(detail).ok_or(Refusal::Rejoining)?),
        Call::Scrub { start } => Response::Scrub(donor.scrub(start).ok_or(Refusal::Rejoining)?),
        Call::Hot { reset } => Response::Hot(donor.hot(reset).ok_or(Refusal::Rejoining)?),
        Call::Sample(access) => {
            let sample = donor.monitor().sample(node, user, access).ok_or(Refusal::Rejoining)?;
            Response::Sample(Box::new(sample))
        }
        Call::Browse { access, selection } => {
            let files = donor.monitor().browse(user, access, selection).ok_or(Refusal::Rejoining)?;
            Response::Browse(Box::new(files))
        }
        Call::Resize { size } => Response::Resize { memory_bytes: resize(donor, &size)? },
        Call::Recover { force } => {
            node.recover(force).map_err(failed)?;
            Response::Done
        }
        Call::DeclareDead { address } => {
            node.declare_dead(&address);
            Response::Done
        }
        Call::CheckLeave { elapsed_ms } => {
            Response::CheckLeave(departure.check(Duration::from_millis(elapsed_ms)))
        }
        Call::Leave if departure.request_stop() => Response::Done,
        Call::Leave => return Err(Refusal::Exiting),
        Call::ForceLeave => {
            departure.force();
            Response::Done
        }
        Call::LeaveProgress => Response::LeaveProgress(departure.progress()),
        Call::Drain { member, step } => Response::Drain(drain::run_on(step, member, node, departure)),
        Call::Shutdown(step) => Response::Shutdown(departure.run_on_all(step)),
    };
    Ok(response)
}

fn status(running: &RunningNode) -> Status {
    let donor = running.donor();
    let leaving = donor.departure().progress();
    Status {
        node: donor.node().status(),
        pid: std::process::id(),
        version: Some(VERSION.into()),
        // A departure starts only after the unmount.
        mount: if leaving.is_none() { running.mount_status() } else { None },
        leaving,
        replication: donor.replication(),
        state: donor.departure().state_status(),
        metrics: donor.node().registry().snapshot(),
    }
}

/// Resolves a size against the limits of this process, which may differ from those of the command.
fn resize(donor: &Donor, size: &str) -> Result<u64, Refusal> {
    let machine = MachineMemory::read().map_err(failed)?;
    let bytes = Size::parse(size).map_err(failed)?.resolve(machine).map_err(failed)?;
    let bytes = bytes - bytes % PAGE_BYTES as u64;
    donor.resize(bytes).map_err(failed)?;
    Ok(bytes)
}

fn failed(error: impl Display) -> Refusal {
    Refusal::Failed(error.to_string())
}

/// The clients that wait for the node to exit.
#[derive(Debug, Default)]
struct ExitWatchers {
    sockets: Vec<UnixStream>,
    outcome: Option<LeaveOutcome>,
}

impl ExitWatchers {
    fn add(&mut self, socket: UnixStream) {
        // Forget the clients that have hung up. Even an empty write fails on a closed connection.
        self.sockets.retain(|mut socket| socket.write(&[]).is_ok());
        self.sockets.push(socket);
        if let Some(outcome) = self.outcome {
            self.report(outcome);
        }
    }

    fn report(&mut self, outcome: LeaveOutcome) {
        self.outcome = Some(outcome);
        for socket in self.sockets.drain(..) {
            // A failure only means that the client has exited.
            let _ = Response::Exit(outcome).write_to(&socket);
        }
    }
}
