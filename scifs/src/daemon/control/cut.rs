//! Streams a cut over the control socket.
//!
//! The node sends the catalog, then batches of pages, and finally reports the end or a failure.

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use rustix::net::sockopt::{set_socket_send_buffer_size, set_socket_send_buffer_size_force};
use scifs_control::protocol::{CutEvent, Request, Response};
use scifs_control::reports::checkpoint::{CutError, CutId};
use scifs_control::{Client, Refusal};
use scios::limits::PAGE_BYTES;

use super::listener::Connection;
use crate::checkpoint::cut::ClusterSource;
use crate::checkpoint::source::{Batch, Cut, PageStream, Source};

/// How long the node waits for a client that does not read.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the client waits for a node that does not write. It exceeds the node's own timeouts.
const READ_TIMEOUT: Duration = Duration::from_secs(300);

/// Lets the node read ahead while the client writes to its disk.
const SOCKET_BUFFER_BYTES: usize = 1 << 20;
/// Combines small batches into one system call. Larger ones bypass the buffer.
const BUFFER_BYTES: usize = 64 << 10;

/// Takes a cut for a client and sends it. Blocks until it is complete or the client is gone.
pub(super) fn serve(source: &ClusterSource, base: Option<CutId>, connection: Connection) -> io::Result<()> {
    let Connection { socket, user } = connection;
    socket.set_write_timeout(Some(WRITE_TIMEOUT))?;
    // Only root may exceed `net.core.wmem_max`.
    if set_socket_send_buffer_size_force(&socket, SOCKET_BUFFER_BYTES).is_err() {
        set_socket_send_buffer_size(&socket, SOCKET_BUFFER_BYTES)?;
    }
    let mut to = BufWriter::with_capacity(BUFFER_BYTES, &socket);
    let last = match source.restricted_to(user).open(base) {
        Ok((cut, stream)) => send_cut(&mut to, cut, stream)?,
        Err(error) => CutEvent::Failed(error),
    };
    Response::Cut(last).write_to(&mut to)?;
    to.flush()
}

/// Sends all events but the last. It returns that after it has ended the cut, so that the client can start
/// the next one at once.
fn send_cut(to: &mut impl Write, cut: Cut, mut stream: Box<dyn PageStream>) -> io::Result<CutEvent> {
    send_catalog(to, cut)?;
    loop {
        match stream.next() {
            Ok(Some(Batch { inode, first_page, data })) => {
                let pages = (data.len() / PAGE_BYTES) as u16;
                Response::Cut(CutEvent::Pages { inode, first_page, pages }).write_to(&mut *to)?;
                to.write_all(data)?;
            }
            Ok(None) => return Ok(CutEvent::End),
            Err(error) => return Ok(CutEvent::Failed(error)),
        }
    }
}

fn send_catalog(to: &mut impl Write, cut: Cut) -> io::Result<()> {
    let catalog = postcard::to_vec(&cut).map_err(io::Error::other)?;
    Response::Cut(CutEvent::Catalog { bytes: catalog.len() as u64 }).write_to(&mut *to)?;
    to.write_all(&catalog)?;
    to.flush()
}

/// Takes cuts through a node on this host.
#[derive(Clone, Debug)]
pub struct RemoteSource {
    node: Client,
}

impl RemoteSource {
    /// Creates a source for the node with this control socket.
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self { node: Client::new(socket) }
    }
}

impl Source for RemoteSource {
    fn open(&self, base: Option<CutId>) -> Result<(Cut, Box<dyn PageStream>), CutError> {
        let socket = self.node.send(&Request::Cut { base }, READ_TIMEOUT).map_err(connection_error)?;
        let from = BufReader::with_capacity(BUFFER_BYTES, socket);
        let mut stream = RemoteStream { from, data: Vec::new(), has_ended: false };
        let CutEvent::Catalog { bytes } = stream.receive()? else { return Err(unexpected_response()) };
        let mut catalog = Vec::new();
        (&mut stream.from).take(bytes).read_to_end(&mut catalog).map_err(read_error)?;
        let cut = postcard::from_bytes(&catalog).map_err(connection_error)?;
        Ok((cut, Box::new(stream)))
    }
}

struct RemoteStream {
    from: BufReader<UnixStream>,
    data: Vec<u8>,
    has_ended: bool,
}

impl RemoteStream {
    /// Returns the next event that is not a failure.
    fn receive(&mut self) -> Result<CutEvent, CutError> {
        match Response::read_from(&mut self.from).map_err(read_error)? {
            Response::Cut(CutEvent::Failed(error)) => Err(error),
            Response::Cut(event) => Ok(event),
            Response::Refused(Refusal::Starting { .. }) => {
                Err(CutError::Interrupted("the node is still starting".into()))
            }
            Response::Refused(refusal) => Err(connection_error(refusal)),
            _ => Err(unexpected_response()),
        }
    }
}

impl PageStream for RemoteStream {
    fn next(&mut self) -> Result<Option<Batch<'_>>, CutError> {
        if self.has_ended {
            return Ok(None);
        }
        match self.receive()? {
            CutEvent::Pages { inode, first_page, pages } => {
                let bytes = usize::from(pages) * PAGE_BYTES;
                // The buffer never shrinks, because growing it again would fill it with zeros.
                self.data.resize(self.data.len().max(bytes), 0);
                self.from.read_exact(&mut self.data[..bytes]).map_err(read_error)?;
                Ok(Some(Batch { inode, first_page, data: &self.data[..bytes] }))
            }
            CutEvent::End => {
                self.has_ended = true;
                Ok(None)
            }
            _ => Err(unexpected_response()),
        }
    }
}

fn connection_error(reason: impl ToString) -> CutError {
    CutError::Connection(reason.to_string())
}

fn unexpected_response() -> CutError {
    connection_error("it has sent an unexpected response")
}

fn read_error(error: io::Error) -> CutError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => connection_error("it has closed the connection"),
        _ => connection_error(error),
    }
}
