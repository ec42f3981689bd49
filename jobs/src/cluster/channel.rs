//! The [channel](scifs_channel) between a rank and the hub. Its key is in the invitation, and its messages
//! are JSON.

use std::io::{self, Read};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::sockopt;
use scifs_channel::{GREETING_BYTES, Protocol, Receiver, Sender, Session};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::messages::Key;

const PROTOCOL: Protocol = Protocol { name: "job", message_bytes_max: 64 << 10 };

/// An address of a network that this host is not on may drop packets. One SYN may be lost.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the other end may be silent until it has proved that it has the key.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A host that has lost its power or network closes no connections. Keepalive probes find it.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const SILENCE_TIMEOUT_MS: u32 = 30_000;

/// One end of a connection. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct Channel(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// Closing this must not wait for a thread that is sending.
    stream: Arc<TcpStream>,
    local_ip: IpAddr,
    peer_ip: IpAddr,
    sender: Mutex<Sender<Arc<TcpStream>>>,
    receiver: Mutex<Receiver<Arc<TcpStream>>>,
}

impl Channel {
    pub(super) fn connect(address: SocketAddr, key: &Key) -> io::Result<Self> {
        Self::connect_within(address, key, CONNECT_TIMEOUT)
    }

    pub(super) fn connect_within(address: SocketAddr, key: &Key, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, timeout)?;
        configure(&stream)?;
        let session = PROTOCOL.initiate(&stream, &key.0)?;
        stream.set_read_timeout(None)?;
        Self::new(stream, session)
    }

    /// Returns the channel with its first message. Only that proves that the handshake was not a replay.
    pub(super) fn accept<T: DeserializeOwned>(mut stream: TcpStream, key: &Key) -> io::Result<(Self, T)> {
        configure(&stream)?;
        let mut greeting = [0; GREETING_BYTES];
        stream.read_exact(&mut greeting)?;
        let greeted = PROTOCOL.check(&greeting, &key.0).ok_or(io::ErrorKind::PermissionDenied)?;
        let session = greeted.answer(&stream)?;
        let channel = Self::new(stream, session)?;
        let first = channel.receive()?;
        channel.0.stream.set_read_timeout(None)?;
        Ok((channel, first))
    }

    fn new(stream: TcpStream, session: Session) -> io::Result<Self> {
        let stream = Arc::new(stream);
        let (sender, receiver) = session.split(Arc::clone(&stream));
        Ok(Self(Arc::new(Shared {
            local_ip: stream.local_addr()?.ip().to_canonical(),
            peer_ip: stream.peer_addr()?.ip().to_canonical(),
            stream,
            sender: Mutex::new(sender),
            receiver: Mutex::new(receiver),
        })))
    }

    pub(super) fn local_ip(&self) -> IpAddr {
        self.0.local_ip
    }

    pub(super) fn peer_ip(&self) -> IpAddr {
        self.0.peer_ip
    }

    /// Sends a message. An error closes the connection, which both ends notice in [`Self::receive`].
    pub(super) fn send(&self, message: &impl Serialize) {
        if self.try_send(message).is_err() {
            self.close();
        }
    }

    fn try_send(&self, message: &impl Serialize) -> io::Result<()> {
        self.0.sender.lock().send(&serde_json::to_vec(message)?)
    }

    pub(super) fn receive<T: DeserializeOwned>(&self) -> io::Result<T> {
        Ok(serde_json::from_slice(&self.0.receiver.lock().receive()?)?)
    }

    pub(super) fn close(&self) {
        // This fails only if the connection has already ended.
        let _ = self.0.stream.shutdown(Shutdown::Both);
    }
}

fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, PROBE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(stream, PROBE_INTERVAL)?;
    Ok(sockopt::set_tcp_user_timeout(stream, SILENCE_TIMEOUT_MS)?)
}
