//! What the workers of a rank ask of its [listener](crate::listener): the files of the store, and the connection
//! for a worker that has been forked.
//!
//! All workers share one socket to it. A request carries the socket for its answer.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::TcpStream;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FlockOperation, MemfdFlags, flock};
use rustix::io::retry_on_intr;
use rustix::net::sockopt::{self, Timeout};
use rustix::net::{
    self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType,
};
use scifs_channel::GREETING_BYTES;
use serde::{Deserialize, Serialize};

use crate::cpu::{Call, F_SETSIG};
use crate::link::Route;
use crate::remote::store;
use crate::wire::SourceId;
use crate::{memory, procfs};

/// The store keeps this much that no worker maps, such as the compiler between two of its runs.
const UNUSED_BYTES_MAX: u64 = 1 << 30;
const UNUSED_SOURCES_MAX: usize = 512;
const REQUEST_BYTES_MAX: usize = 64;
/// The process of rank 0 connects at once, unless it has been stopped or killed.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize, Deserialize)]
enum Request {
    Source(SourceId),
    Connection(Route),
}

fn socket_pair() -> io::Result<(OwnedFd, OwnedFd)> {
    Ok(net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?)
}

fn send(socket: &OwnedFd, bytes: &[u8], descriptor: BorrowedFd<'_>) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    let descriptors = [descriptor];
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    retry_on_intr(|| net::sendmsg(socket, &[IoSlice::new(bytes)], &mut control, SendFlags::NOSIGNAL))?;
    Ok(())
}

/// Returns `None` for the descriptor if this process had no room for it, or if the other end has closed.
fn receive(socket: &OwnedFd, bytes: &mut [u8], flags: RecvFlags) -> io::Result<Option<OwnedFd>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    retry_on_intr(|| net::recvmsg(socket, &mut [IoSliceMut::new(bytes)], &mut control, flags))?;
    let descriptor = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    Ok(descriptor)
}

/// The workers' end.
#[derive(Debug)]
pub(crate) struct Client(OwnedFd);

/// The socket on which a forked worker gets its connection. That worker may outlive its parent, but not this.
pub(crate) struct Lifeline(OwnedFd);

impl Client {
    fn ask(&self, request: &Request) -> io::Result<OwnedFd> {
        let (own, other) = socket_pair()?;
        send(&self.0, &postcard::to_vec(request).map_err(io::Error::other)?, other.as_fd())?;
        Ok(own)
    }

    pub(crate) fn open_source(&self, source: SourceId) -> io::Result<File> {
        let file = receive(&self.ask(&Request::Source(source))?, &mut [0], RecvFlags::empty())?;
        Ok(file.ok_or(io::ErrorKind::NotFound)?.into())
    }

    /// Asks for the next connection with this route.
    pub(crate) fn expect_connection(&self, route: Route) -> io::Result<Lifeline> {
        self.ask(&Request::Connection(route)).map(Lifeline)
    }
}

impl Lifeline {
    /// Returns the connection and the greeting that the listener has read from it. From then on, the kernel
    /// kills this worker when the listener ends.
    pub(crate) fn accept(&self) -> io::Result<(TcpStream, [u8; GREETING_BYTES])> {
        sockopt::set_socket_timeout(&self.0, Timeout::Recv, Some(CONNECTION_TIMEOUT))?;
        let mut greeting = [0; GREETING_BYTES];
        let stream = receive(&self.0, &mut greeting, RecvFlags::empty())?.ok_or(io::ErrorKind::NotFound)?;
        let settings = [
            (libc::F_SETOWN, std::process::id() as i32),
            (F_SETSIG, libc::SIGKILL),
            (libc::F_SETFL, libc::O_ASYNC),
        ];
        for (command, value) in settings {
            Call::new(libc::SYS_fcntl, &[self.0.as_raw_fd() as usize, command as usize, value as usize])
                .make()?;
        }
        if is_open(&self.0) { Ok((stream.into(), greeting)) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    }
}

/// Returns whether anybody still has the other end of a socket.
fn is_open(socket: &OwnedFd) -> bool {
    retry_on_intr(|| poll(&mut [PollFd::new(socket, PollFlags::empty())], Some(&Timespec::default())))
        == Ok(0)
}

/// The listener's end.
#[derive(Debug)]
pub(crate) struct Broker {
    socket: OwnedFd,
    /// The files of the store. The one that was asked for last is at the end.
    sources: Vec<(SourceId, File)>,
    /// The other ends of the lifelines, and the route for which each is still waiting.
    lifelines: Vec<(Option<Route>, OwnedFd)>,
}

impl Broker {
    pub(crate) fn new() -> io::Result<(Self, Client)> {
        let (socket, client) = socket_pair()?;
        Ok((Self { socket, sources: Vec::new(), lifelines: Vec::new() }, Client(client)))
    }

    pub(crate) fn socket(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Handles all requests that have arrived. A worker takes the closing of its socket for a refusal.
    pub(crate) fn serve(&mut self) {
        let mut bytes = [0; REQUEST_BYTES_MAX];
        while let Ok(answer) = receive(&self.socket, &mut bytes, RecvFlags::DONTWAIT) {
            match (postcard::from_bytes(&bytes), answer) {
                (Ok(Request::Source(source)), Some(answer)) => {
                    let _ = self.open_source(source).and_then(|file| send(&answer, &[0], file.as_fd()));
                }
                (Ok(Request::Connection(route)), Some(answer)) => self.lifelines.push((Some(route), answer)),
                _ => {}
            }
        }
    }

    /// Returns a description of its own, with a shared lock. The kernel keeps that lock for as long as any
    /// worker maps the description.
    fn open_source(&mut self, source: SourceId) -> io::Result<File> {
        let file = match self.sources.iter().position(|(id, _)| *id == source) {
            Some(index) => self.sources.remove(index).1,
            None if memory::may_have_file_of(store::FILE_BYTES) => {
                self.tidy();
                let file = File::from(rustix::fs::memfd_create("scifs-spread-store", MemfdFlags::CLOEXEC)?);
                file.set_len(store::FILE_BYTES as u64)?;
                file
            }
            None => return Err(io::ErrorKind::FileTooLarge.into()),
        };
        let description = File::options().read(true).write(true).open(procfs::link_to(file.as_raw_fd()));
        self.sources.push((source, file));
        let description = description?;
        flock(&description, FlockOperation::NonBlockingLockShared)?;
        Ok(description)
    }

    /// Gives a connection to the worker that expects it, if there is one.
    pub(crate) fn hand_over(&mut self, route: Route, stream: &TcpStream, greeting: &[u8; GREETING_BYTES]) {
        // The worker has sent its request before rank 0 could connect.
        self.serve();
        self.lifelines.retain(|(_, socket)| is_open(socket));
        if let Some((expected, socket)) = self.lifelines.iter_mut().find(|(it, _)| *it == Some(route)) {
            *expected = None;
            let _ = send(socket, greeting, stream.as_fd());
        }
    }

    /// Forgets the sources that no worker maps, except for those that were used last.
    pub(crate) fn tidy(&mut self) {
        let mut unused_bytes = 0;
        let mut unused_sources = 0;
        for index in (0..self.sources.len()).rev() {
            let (_, file) = &self.sources[index];
            if flock(file, FlockOperation::NonBlockingLockExclusive).is_err() {
                continue;
            }
            let bytes = file.metadata().map_or(u64::MAX, |metadata| metadata.blocks() * 512);
            let fits = bytes <= UNUSED_BYTES_MAX - unused_bytes && unused_sources < UNUSED_SOURCES_MAX;
            if fits && flock(file, FlockOperation::Unlock).is_ok() {
                unused_bytes += bytes;
                unused_sources += 1;
            } else {
                self.sources.remove(index);
            }
        }
    }
}
