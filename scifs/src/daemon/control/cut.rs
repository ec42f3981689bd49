//! Streams a cut over the control socket.
//!
//! The request is `cut BASE`, with the base as JSON. The response is a sequence of frames, each a 32-bit
//! little-endian length followed by a [`Frame`] in postcard format.

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use nix::sys::socket::UnixCredentials;
use rustix::net::sockopt::{set_socket_send_buffer_size, set_socket_send_buffer_size_force};
use scios::limits::PAGE_BYTES;
use scios::rpc::codec::{Reader, Writer};
use serde::{Deserialize, Serialize};

use crate::checkpoint::cut::ClusterSource;
use crate::checkpoint::source::{Batch, Cut, CutError, CutId, Inode, PageStream, Source};

pub(super) const REQUEST_PREFIX: &str = "cut ";

/// How long the node waits for a client that does not read.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the client waits for a node that does not write. It exceeds the node's own timeouts.
const READ_TIMEOUT: Duration = Duration::from_secs(300);

/// Lets the node read ahead while the client writes to its disk.
const SOCKET_BUFFER_BYTES: usize = 1 << 20;
/// Combines small batches into one system call. Larger ones bypass the buffer.
const BUFFER_BYTES: usize = 64 << 10;

#[derive(Serialize, Deserialize)]
enum Frame {
    Cut(Cut),
    /// Followed by the contents of the pages.
    Pages {
        inode: Inode,
        first_page: u32,
        pages: u16,
    },
    End,
    Failed(CutError),
}

/// Takes a cut for a client and sends it. Blocks until it is complete or the client is gone.
pub(super) fn serve(
    source: &ClusterSource,
    peer: UnixCredentials,
    base: Option<CutId>,
    socket: &UnixStream,
) -> io::Result<()> {
    socket.set_write_timeout(Some(WRITE_TIMEOUT))?;
    set_socket_send_buffer_size_force(socket, SOCKET_BUFFER_BYTES)
        .or_else(|_| set_socket_send_buffer_size(socket, SOCKET_BUFFER_BYTES))?;
    let source = source.restricted_to(super::credentials(peer)?);
    let mut to = BufWriter::with_capacity(BUFFER_BYTES, socket);
    let last = match source.open(base) {
        Ok((cut, stream)) => send_cut(&mut to, cut, stream)?,
        Err(error) => Frame::Failed(error),
    };
    send(&mut to, &last)?;
    to.flush()
}

/// Sends all frames but the last, which it returns after it has ended the cut.
fn send_cut(to: &mut impl Write, cut: Cut, mut stream: Box<dyn PageStream>) -> io::Result<Frame> {
    send(to, &Frame::Cut(cut))?;
    to.flush()?;
    loop {
        match stream.next() {
            Ok(Some(Batch { inode, first_page, data })) => {
                send(to, &Frame::Pages { inode, first_page, pages: (data.len() / PAGE_BYTES) as u16 })?;
                to.write_all(data)?;
            }
            Ok(None) => return Ok(Frame::End),
            Err(error) => return Ok(Frame::Failed(error)),
        }
    }
}

fn send(to: &mut impl Write, frame: &Frame) -> io::Result<()> {
    let mut writer = Writer::new();
    writer.serialize(frame);
    let bytes = writer.finish().map_err(io::Error::other)?;
    to.write_all(&u32::try_from(bytes.len()).map_err(io::Error::other)?.to_le_bytes())?;
    to.write_all(bytes)
}

/// Takes cuts through a node on this host.
#[derive(Clone, Debug)]
pub struct RemoteSource {
    socket: PathBuf,
}

impl RemoteSource {
    /// Creates a source for the node with this control socket.
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self { socket: socket.into() }
    }

    fn request(&self, base: Option<CutId>) -> io::Result<RemoteStream> {
        let mut socket = UnixStream::connect(&self.socket)?;
        socket.set_read_timeout(Some(READ_TIMEOUT))?;
        socket.write_all(format!("{REQUEST_PREFIX}{}\n", serde_json::json!(base)).as_bytes())?;
        Ok(RemoteStream {
            from: BufReader::with_capacity(BUFFER_BYTES, socket),
            data: Vec::new(),
            has_ended: false,
        })
    }
}

impl Source for RemoteSource {
    fn open(&self, base: Option<CutId>) -> Result<(Cut, Box<dyn PageStream>), CutError> {
        let mut stream = self.request(base).map_err(connection_error)?;
        match stream.receive().map_err(connection_error)? {
            Frame::Cut(cut) => Ok((cut, Box::new(stream))),
            other => Err(other.into_error()),
        }
    }
}

struct RemoteStream {
    from: BufReader<UnixStream>,
    data: Vec<u8>,
    has_ended: bool,
}

impl RemoteStream {
    fn receive(&mut self) -> io::Result<Frame> {
        let (mut length, mut bytes) = ([0; 4], Vec::new());
        self.from.read_exact(&mut length)?;
        (&mut self.from).take(u32::from_le_bytes(length).into()).read_to_end(&mut bytes)?;
        Reader::new(&bytes).deserialize().map_err(io::Error::other)
    }
}

impl PageStream for RemoteStream {
    fn next(&mut self) -> Result<Option<Batch<'_>>, CutError> {
        if self.has_ended {
            return Ok(None);
        }
        match self.receive().map_err(connection_error)? {
            Frame::Pages { inode, first_page, pages } => {
                let bytes = usize::from(pages) * PAGE_BYTES;
                self.data.resize(self.data.len().max(bytes), 0);
                self.from.read_exact(&mut self.data[..bytes]).map_err(connection_error)?;
                Ok(Some(Batch { inode, first_page, data: &self.data[..bytes] }))
            }
            Frame::End => {
                self.has_ended = true;
                Ok(None)
            }
            other => Err(other.into_error()),
        }
    }
}

impl Frame {
    fn into_error(self) -> CutError {
        match self {
            Self::Failed(error) => error,
            _ => CutError::Connection("it has sent an unexpected response".into()),
        }
    }
}

/// Tells a client that the node is not ready.
pub(super) fn refuse(mut socket: &UnixStream) -> io::Result<()> {
    send(&mut socket, &Frame::Failed(CutError::Interrupted("the node is still starting".into())))
}

fn connection_error(error: io::Error) -> CutError {
    CutError::Connection(match error.kind() {
        io::ErrorKind::UnexpectedEof => "it has closed the connection".into(),
        _ => error.to_string(),
    })
}
