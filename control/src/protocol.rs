//! The messages of the control socket, and their framing.
//!
//! Every message is one line of JSON. A client sends one [`Request`] per connection. The node answers with
//! one [`Response`], or with a series for a cut or a restore. Bulk data follows the message that announces
//! its length.
//!
//! After an upgrade, the command and the node are of different releases. The stable requests and their
//! responses must work between any two. `scifs/src/daemon/WIRE.md` has the rules for changing them.

use std::io::{self, BufRead, Read, Write};
use std::time::Duration;

use scios::node::{Bandwidth, RoundTrips};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::files::Inode;
use crate::reports::browse::{Files, Selection};
use crate::reports::checkpoint::CutId;
use crate::reports::checkpoint::{CutError, Progress};
use crate::reports::damage::{DamageDetail, DamageReport, MemberScrub};
use crate::reports::departure::{DrainState, DrainStep, LeaveOutcome, LeaveProgress};
use crate::reports::hot::HotReport;
use crate::reports::sample::{Access, Sample};
use crate::reports::shutdown::{ShutdownReport, ShutdownStep};
use crate::reports::status::Status;

/// The release of this program.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// What to do about a request that only a command of the node's own release can make.
pub(crate) const VERSION_ADVICE: &str = "if the node runs another version of scifs, use the command of that \
    version, or restart the cluster (scifs status, checkpoint, shutdown and umount work across versions)";

/// The timeout of each read and write on the socket.
pub const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum length of a request.
const REQUEST_BYTES_MAX: u64 = 1024;
/// The maximum length of a response, about ten times the status of a 1,000-node cluster.
const RESPONSE_BYTES_MAX: u64 = 16 << 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    Call(Call),
    /// Answered only when the node exits.
    WatchExit,
    Cut {
        base: Option<CutId>,
    },
    Restore,
}

/// Wraps a request that is not stable, so that a node of another release cannot misread it.
#[derive(Serialize)]
struct Versioned<'a> {
    version: &'static str,
    request: &'a Request,
}

/// A request that is answered at once. The methods of [`Client`](super::Client) describe each.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    Status,
    Ping,
    Bandwidth { member: String },
    Damage(DamageDetail),
    Scrub { start: bool },
    Hot { reset: bool },
    Sample(Access),
    Browse { access: Access, selection: Selection },
    Resize { size: String },
    Recover { force: bool },
    DeclareDead { address: String },
    CheckLeave { elapsed_ms: u64 },
    Leave,
    ForceLeave,
    LeaveProgress,
    Drain { member: u32, step: DrainStep },
    Shutdown(ShutdownStep),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    /// The answer to any request that the node does not perform.
    Refused(Refusal),
    /// The answer to a request without a result.
    Done,
    Status(Box<Status>),
    Ping(Vec<RoundTrips>),
    Bandwidth(Bandwidth),
    Damage(DamageReport),
    Scrub(Vec<MemberScrub>),
    Hot(HotReport),
    Sample(Box<Sample>),
    Browse(Box<Files>),
    Resize {
        memory_bytes: u64,
    },
    CheckLeave(LeaveProgress),
    LeaveProgress(Option<LeaveProgress>),
    Drain(DrainState),
    Shutdown(ShutdownReport),
    Exit(LeaveOutcome),
    Cut(CutEvent),
    Restore(RestoreEvent),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CutEvent {
    /// Followed by the daemon's `Cut` in postcard format. It lists every inode, and is too large for a message.
    Catalog {
        bytes: u64,
    },
    /// Followed by the contents of the pages.
    Pages {
        inode: Inode,
        first_page: u32,
        pages: u16,
    },
    End,
    Failed(CutError),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreEvent {
    SendImage,
    Progress(Progress),
    /// A successful restore may come with a warning.
    Ended(Result<Option<String>, String>),
}

/// Why a node did not perform a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    #[error("still starting; {}", reason.as_deref().unwrap_or("try again shortly"))]
    Starting {
        reason: Option<String>,
        /// The node's listen address, once other nodes can join through it.
        address: Option<String>,
    },
    #[error("it is rejoining its cluster; retry shortly or use another node")]
    Rejoining,
    #[error("it is exiting")]
    Exiting,
    #[error("it is serving too many requests of yours or of other users; try again")]
    Busy,
    #[error("only root and the user who mounted it may do this; run the command as that user")]
    ReadOnly,
    #[error("it does not understand it ({0}); {advice}", advice = VERSION_ADVICE)]
    Malformed(String),
    #[error("{0}")]
    Failed(String),
}

impl Request {
    /// Returns whether a node of any release accepts the request. These are the requests that it takes to
    /// save the files of a cluster and to stop it.
    fn is_stable(&self) -> bool {
        match self {
            Self::WatchExit | Self::Cut { .. } => true,
            Self::Restore => false,
            Self::Call(call) => matches!(
                call,
                Call::Status
                    | Call::Damage(DamageDetail::Count)
                    | Call::Recover { .. }
                    | Call::CheckLeave { .. }
                    | Call::Leave
                    | Call::ForceLeave
                    | Call::LeaveProgress
                    | Call::Shutdown(_)
            ),
        }
    }

    pub fn write_to(&self, mut socket: impl Write) -> io::Result<()> {
        if self.is_stable() {
            socket.write_all(&encode(self)?)
        } else {
            socket.write_all(&encode(&Versioned { version: VERSION, request: self })?)
        }
    }

    /// Reads a request. Fails with `InvalidData` if it is meant for another release.
    pub fn read_from(socket: impl BufRead) -> io::Result<Self> {
        let message: Value = decode(socket, REQUEST_BYTES_MAX)?;
        let request = match message["version"].as_str() {
            None => &message,
            Some(VERSION) => &message["request"],
            Some(other) => {
                return Err(invalid(format!("the node runs scifs {VERSION}, and the command is {other}")));
            }
        };
        Self::deserialize(request).map_err(invalid)
    }
}

impl Response {
    pub fn write_to(&self, mut socket: impl Write) -> io::Result<()> {
        socket.write_all(&encode(self)?)
    }

    pub fn read_from(socket: &mut dyn BufRead) -> io::Result<Self> {
        decode(socket, RESPONSE_BYTES_MAX)
    }
}

/// Builds the whole line first, so that it takes one system call to send.
fn encode(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(line)
}

/// Reads one message. Fails with `InvalidData` if it is malformed or too long.
fn decode<T: DeserializeOwned>(socket: impl BufRead, bytes_max: u64) -> io::Result<T> {
    let mut line = Vec::new();
    Read::take(socket, bytes_max).read_until(b'\n', &mut line)?;
    if line.last() == Some(&b'\n') {
        serde_json::from_slice(&line).map_err(invalid)
    } else if line.len() as u64 == bytes_max {
        Err(invalid(format!("it is longer than {bytes_max} bytes")))
    } else {
        Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "it has closed the connection; if it runs another version of scifs, stop it with SIGTERM",
        ))
    }
}

fn invalid(reason: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_string())
}
