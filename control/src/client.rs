//! The client side of the control socket.

use std::io::{self, BufReader};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use rustix::event::{PollFd, PollFlags, poll};
use scios::node::{Bandwidth, RoundTrips};

use crate::ControlError;
use crate::mounts::MountEntry;
use crate::protocol::{Call, EXCHANGE_TIMEOUT, Request, Response};
use crate::reports::browse::{Files, Selection};
use crate::reports::damage::{DamageDetail, DamageReport, MemberScrub};
use crate::reports::departure::{DrainState, DrainStep, LeaveOutcome, LeaveProgress};
use crate::reports::hot::HotReport;
use crate::reports::sample::{Access, Sample};
use crate::reports::shutdown::{ShutdownReport, ShutdownStep};
use crate::reports::status::Status;

/// Exceeds the node's own timeouts for a measurement, so that a silent member is not blamed on the node.
const BANDWIDTH_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends requests to a node on this host. Each request makes its own connection.
#[derive(Clone, Debug)]
pub struct Client {
    /// For an observer, `@` and the abstract name.
    socket: PathBuf,
    observed: Option<MountEntry>,
}

impl Client {
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self { socket: socket.into(), observed: None }
    }

    /// Returns a client of the observer socket of another user's mount. It can only read.
    pub fn observer(mounted: &MountEntry) -> Self {
        Self { socket: format!("@{}", mounted.observer_name()).into(), observed: Some(mounted.clone()) }
    }

    pub fn is_observer(&self) -> bool {
        self.observed.is_some()
    }

    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Returns the node's process ID. Uses `SO_PEERCRED`, so it works even if the node is hung.
    pub fn pid(&self) -> Option<u32> {
        peer_pid(&self.connect().ok()?)
    }

    pub fn is_reachable(&self) -> bool {
        self.connect().is_ok()
    }

    fn connect(&self) -> io::Result<UnixStream> {
        let Some(mounted) = &self.observed else { return UnixStream::connect(&self.socket) };
        let stream = UnixStream::connect_addr(&SocketAddr::from_abstract_name(mounted.observer_name())?)?;
        // Any user can bind an abstract name.
        let uid = getsockopt(&stream, PeerCredentials)?.uid();
        if Some(uid) != mounted.owner {
            return Err(io::Error::other(format!("it belongs to user {uid}, who has not mounted this")));
        }
        Ok(stream)
    }

    /// Returns what the node knows without asking other members.
    pub fn status(&self) -> Result<Status, ControlError> {
        match self.call(Call::Status)? {
            Response::Status(status) => Ok(*status),
            _ => Err(ControlError::UnexpectedResponse),
        }
    }

    /// Measures the round-trip time to every other member.
    pub fn ping(&self) -> Result<Vec<RoundTrips>, ControlError> {
        match self.call(Call::Ping)? {
            Response::Ping(round_trips) => Ok(round_trips),
            _ => Err(ControlError::UnexpectedResponse),
        }
    }

    /// Measures how fast the member with this name can send to the node.
    pub fn bandwidth(&self, member: &str) -> Result<Bandwidth, ControlError> {
        match self.call_within(Call::Bandwidth { member: member.into() }, BANDWIDTH_TIMEOUT)? {
            Response::Bandwidth(bandwidth) => Ok(bandwidth),
            _ => Err(ControlError::UnexpectedResponse),
        }
    }

    /// Asks all members for their unavailable pages.
    pub fn damage(&self, detail: DamageDetail) -> Result<DamageReport, ControlError> {
        match self.call(Call::Damage(detail))? {
            Response::Damage(report) => Ok(report),
            _ => Err(ControlError::UnexpectedResponse),
        }
    }

    /// Asks all members about the scrubs of their spill files, or to `start` one.
    pub fn scrub(&self, start: bool) -> Result<Vec<MemberScrub>, ControlError> {
        match self.call(Call::Scrub { start })? {
            Response::Scrub(members) => Ok(members),
            _ => Err(ControlError::UnexpectedResponse),
        }
    }

    /// Asks all members for their most contended pages, or to `reset` their statistics.
    pub fn hot(&self, reset: bool) -> Result<HotReport, ControlError> {
        match self.call(Call::Hot { reset })? {
            Response::Hot(report) => Ok(report),
            _ => Err(ControlError::UnexpectedResponse),
        }
    }

    /// Collects the counters, hot files and locks of all members.
    pub fn sample(&self, access: Access) -> Result<Sample, ControlError> {
        match self.call(Call::Sample(access))? {
            Response::Sample(sample) => Ok(*sample),
            _ => Err(ControlError::UnexpectedResponse),
        }
    }

    /// Lists a directory, and maps the pages of a file.
    pub fn browse(&self, access: Access, selection: Selection) -> Result<Files, ControlError> {
        match self.call(Call::Browse { access, selection })? {
            Response::Browse(files) => Ok(*files),
            _ => Err(ControlError::UnexpectedResponse),
        }
    }

    /// Starts to change the memory that the node donates. `size` has the syntax of `memory=`. Returns the
    /// target in bytes.
    pub fn resize(&self, size: &str) -> Result<u64, ControlError> {
        match self.call(Call::Resize { size: size.into() })? {
            Response::Resize { memory_bytes } => Ok(memory_bytes),
            _ => Err(ControlError::UnexpectedResponse),
        }
    }

    /// Starts to look for the survivors of a cluster without a quorum, and with `force` to remove the others.
    /// The status reports the result.
    pub fn recover(&self, force: bool) -> Result<(), ControlError> {
        self.perform(Call::Recover { force })
    }

    /// Has the leader remove the member that listens on an address at once. Its process must have exited.
    pub fn declare_dead(&self, address: &str) -> Result<(), ControlError> {
        self.perform(Call::DeclareDead { address: address.into() })
    }

    /// Reports what would block a departure. `elapsed` is the time for which the caller has been asking.
    pub fn check_leave(&self, elapsed: Duration) -> Result<LeaveProgress, ControlError> {
        match self.call(Call::CheckLeave { elapsed_ms: elapsed.as_millis() as u64 })? {
            Response::CheckLeave(progress) => Ok(progress),
            _ => Err(ControlError::UnexpectedResponse),
        }
    }

    /// Tells the node to unmount and to start its departure.
    pub fn leave(&self) -> Result<(), ControlError> {
        self.perform(Call::Leave)
    }

    /// Lets the node's departure discard the pages that it cannot hand over.
    pub fn force_leave(&self) -> Result<(), ControlError> {
        self.perform(Call::ForceLeave)
    }

    /// Returns the state of the node's departure, if it has started.
    pub fn leave_progress(&self) -> Result<Option<LeaveProgress>, ControlError> {
        match self.call(Call::LeaveProgress)? {
            Response::LeaveProgress(progress) => Ok(progress),
            _ => Err(ControlError::UnexpectedResponse),
        }
    }

    /// Performs a step of a drain on the member with this number.
    pub fn drain(&self, member: u32, step: DrainStep) -> Result<DrainState, ControlError> {
        match self.call(Call::Drain { member, step })? {
            Response::Drain(state) => Ok(state),
            _ => Err(ControlError::UnexpectedResponse),
        }
    }

    /// Performs a step of a shutdown on all members.
    pub fn shutdown(&self, step: ShutdownStep) -> Result<ShutdownReport, ControlError> {
        match self.call(Call::Shutdown(step))? {
            Response::Shutdown(report) => Ok(report),
            _ => Err(ControlError::UnexpectedResponse),
        }
    }

    /// Subscribes to the node's exit. The subscription is in effect once a later request has been answered.
    pub fn watch_exit(&self) -> Result<ExitWatch, ControlError> {
        self.send(&Request::WatchExit, EXCHANGE_TIMEOUT).map(ExitWatch)
    }

    /// Connects and sends a request. Each later read from the connection waits for at most `timeout`.
    pub fn send(&self, request: &Request, timeout: Duration) -> Result<UnixStream, ControlError> {
        let connection =
            self.connect().map_err(|source| ControlError::NoNode { path: self.socket.clone(), source })?;
        let send = || {
            connection.set_read_timeout(Some(timeout))?;
            connection.set_write_timeout(Some(EXCHANGE_TIMEOUT))?;
            request.write_to(&connection)
        };
        match send() {
            // A busy node sends its refusal and closes the connection without reading.
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(self.failed(error)),
            _ => Ok(connection),
        }
    }

    /// Makes a call, and turns a refusal into an error.
    fn call(&self, call: Call) -> Result<Response, ControlError> {
        self.call_within(call, EXCHANGE_TIMEOUT)
    }

    fn call_within(&self, call: Call, timeout: Duration) -> Result<Response, ControlError> {
        let connection = self.send(&Request::Call(call), timeout)?;
        match Response::read_from(&mut BufReader::new(connection)) {
            Ok(Response::Refused(refusal)) => Err(ControlError::Refused(refusal)),
            Ok(response) => Ok(response),
            Err(source) => Err(self.failed(source)),
        }
    }

    /// Makes a call that has no result.
    fn perform(&self, call: Call) -> Result<(), ControlError> {
        match self.call(call)? {
            Response::Done => Ok(()),
            _ => Err(ControlError::UnexpectedResponse),
        }
    }

    fn failed(&self, source: io::Error) -> ControlError {
        ControlError::Request { path: self.socket.clone(), source }
    }
}

/// How a node's process has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeExit {
    Left(LeaveOutcome),
    /// It did not complete its departure.
    Died,
}

/// Receives the outcome that a node reports when it exits. Polling could miss it.
#[derive(Debug)]
pub struct ExitWatch(UnixStream);

impl ExitWatch {
    /// Waits for the node to exit. Returns `None` on timeout.
    pub fn wait(&self, timeout: Duration) -> Option<NodeExit> {
        let timeout = timeout.try_into().ok()?;
        let ready = poll(&mut [PollFd::new(&self.0, PollFlags::IN)], Some(&timeout)).ok()?;
        if ready == 0 {
            return None;
        }
        match Response::read_from(&mut BufReader::new(&self.0)) {
            Ok(Response::Exit(outcome)) => Some(NodeExit::Left(outcome)),
            _ => Some(NodeExit::Died),
        }
    }
}

/// Returns the PID listening on a control socket. Uses `SO_PEERCRED`, so it works even if the node is hung.
pub fn pid_of(socket: &Path) -> Option<u32> {
    peer_pid(&UnixStream::connect(socket).ok()?)
}

/// Returns `None` for a process outside the caller's PID namespace.
fn peer_pid(stream: &UnixStream) -> Option<u32> {
    let pid = getsockopt(stream, PeerCredentials).ok()?.pid();
    u32::try_from(pid).ok().filter(|pid| *pid != 0)
}
