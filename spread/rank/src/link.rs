//! The [channel](scifs_channel) between a process of rank 0 and another rank. Its key is in the job's file,
//! and its messages are in postcard's format.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use ring::digest::{Context, SHA256};
use rustix::net::sockopt;
use rustix::rand::{GetRandomFlags, getrandom};
use scifs_channel::roster::Presence;
use scifs_channel::{GREETING_BYTES, Greeted, Protocol, Session};
use scifs_spread_abi::KEY_BYTES;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{job, report};

/// A holder of the key runs code on this rank anyway, so a limit would protect nothing.
const PROTOCOL: Protocol = Protocol { name: "spread", message_bytes_max: usize::MAX };

/// An address of a network that this host is not on may drop packets. Two SYNs may be lost.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The process of the other rank may still be starting.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(60);
/// Whoever waits for another rank looks at the roster at this interval. A host that is gone closes no connections.
pub(crate) const ROSTER_INTERVAL: Duration = Duration::from_secs(1);
/// The roster shows an outage within this time.
const ROSTER_DELAY: Duration = Duration::from_secs(8);

/// A firewall may forget a connection that is idle while the program has a single thread.
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);

/// The first bytes of a connection, which tell the listener whom it is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Route(pub(crate) [u8; 16]);

impl Route {
    pub(crate) const NEW_WORKER: Self = Self([0; _]);

    pub(crate) fn random() -> Option<Self> {
        let mut route = Self::NEW_WORKER;
        getrandom(&mut route.0, GetRandomFlags::empty()).ok().map(|_| route)
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Key([u8; KEY_BYTES]);

impl std::fmt::Debug for Key {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Key")
    }
}

impl Key {
    pub(crate) fn read(job_file: &Path) -> io::Result<Self> {
        let mut key = [0; KEY_BYTES];
        std::fs::File::open(job_file)?.read_exact(&mut key).map(|()| Self(key))
    }

    /// Returns a key for another purpose.
    pub(crate) fn derive(&self, purpose: &str) -> [u8; KEY_BYTES] {
        let mut hash = Context::new(&SHA256);
        hash.update(&self.0);
        hash.update(purpose.as_bytes());
        hash.finish().as_ref().try_into().expect("the hash has the length of a key")
    }

    /// Returns `None` unless the greeting is from a holder of the key.
    pub(crate) fn check(&self, greeting: &[u8; GREETING_BYTES]) -> Option<Greeted> {
        PROTOCOL.check(greeting, &self.0)
    }
}

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) sender: Sender,
    pub(crate) receiver: Receiver,
}

impl Link {
    /// Tries the addresses of a rank in turn, and returns the one that works. The error describes the first. This
    /// waits for the end of an outage.
    pub(crate) fn connect(
        rank: usize,
        addresses: &[SocketAddr],
        key: &Key,
        route: Route,
    ) -> Result<(Self, SocketAddr), String> {
        let mut unexplained_since = Instant::now();
        loop {
            let mut errors = Vec::new();
            for address in addresses {
                match Self::connect_to(rank, address, key, route) {
                    Ok(link) => return Ok((link, *address)),
                    Err(error) => errors.push((address, error)),
                }
            }
            let may_be_outage = job::roster().is_some() && errors.iter().any(|(_, error)| is_silence(error));
            match job::presence(rank) {
                Presence::Silent if may_be_outage => unexplained_since = Instant::now(),
                Presence::Present if may_be_outage && unexplained_since.elapsed() < ROSTER_DELAY => {}
                _ => {
                    let first = errors.first().map(|(address, error)| format!("{address}: {error}"));
                    return Err(first.unwrap_or_else(|| "it has no address".into()));
                }
            }
            std::thread::sleep(ROSTER_INTERVAL);
        }
    }

    fn connect_to(rank: usize, address: &SocketAddr, key: &Key, route: Route) -> io::Result<Self> {
        let mut stream = TcpStream::connect_timeout(address, CONNECT_TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.write_all(&route.0)?;
        stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
        let session = PROTOCOL.initiate(&stream, &key.0)?;
        Self::new(rank, stream, session)
    }

    pub(crate) fn answer(greeted: Greeted, stream: TcpStream) -> io::Result<Self> {
        stream.set_nonblocking(false)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
        let session = greeted.answer(&stream)?;
        Self::new(0, stream, session)
    }

    /// Takes the rank of the other end.
    fn new(rank: usize, stream: TcpStream, session: Session) -> io::Result<Self> {
        sockopt::set_socket_keepalive(&stream, true)?;
        sockopt::set_tcp_keepidle(&stream, IDLE_TIME_MAX)?;
        let (sender, receiver) = session.split(Socket { stream: report::try_keep(&stream)?.into(), rank });
        Ok(Self { sender: Sender(sender), receiver: Receiver(receiver) })
    }

    pub(crate) fn socket(&self) -> &TcpStream {
        self.sender.0.stream()
    }

    /// Lets the other end be silent for any time. The launchers end all ranks if one fails, or else the roster says
    /// when its host is gone.
    pub(crate) fn trust(&self) -> io::Result<()> {
        let stream = self.socket();
        let interval = job::roster().map(|_| ROSTER_INTERVAL);
        stream.set_read_timeout(interval)?;
        stream.set_write_timeout(interval)?;
        let is_worker = self.sender.0.socket().rank == 0;
        if is_worker || interval.is_some() {
            scios_machine::tcp::outlast_outages(stream, Duration::MAX);
        }
        Ok(())
    }
}

fn is_silence(error: &io::Error) -> bool {
    use io::ErrorKind::{HostUnreachable, NetworkDown, NetworkUnreachable, TimedOut, WouldBlock};
    matches!(error.kind(), TimedOut | WouldBlock | HostUnreachable | NetworkUnreachable | NetworkDown)
}

/// A stream whose descriptor the program cannot close.
#[derive(Debug)]
struct Socket {
    stream: TcpStream,
    /// That of the other end.
    rank: usize,
}

impl scifs_channel::Socket for Socket {
    fn stream(&self) -> &TcpStream {
        &self.stream
    }

    fn keep_waiting(&self) -> io::Result<()> {
        match job::roster() {
            Some(roster) if roster.presence(self.rank) != Presence::Gone => Ok(()),
            _ => Err(io::ErrorKind::TimedOut.into()),
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        report::forget(&self.stream);
    }
}

#[derive(Debug)]
pub(crate) struct Sender(scifs_channel::Sender<Socket>);

impl Sender {
    pub(crate) fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        self.0.send(&postcard::to_vec(message).map_err(io::Error::other)?)
    }

    /// Ends the connection in both directions.
    pub(crate) fn close(&self) {
        // It fails only if the connection has ended already.
        let _ = self.0.stream().shutdown(Shutdown::Both);
    }
}

#[derive(Debug)]
pub(crate) struct Receiver(scifs_channel::Receiver<Socket>);

impl Receiver {
    pub(crate) fn has_buffered_data(&self) -> bool {
        self.0.has_buffered_data()
    }

    pub(crate) fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        postcard::from_bytes(&self.0.receive()?).map_err(io::Error::other)
    }
}
