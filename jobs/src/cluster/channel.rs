//! The [channel](scifs_channel) between a rank and the hub. Its key is in the invitation, and its messages
//! are JSON. An empty one is a heartbeat.

use std::io::{self, Read};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::sockopt;
use scifs_channel::{GREETING_BYTES, Protocol, Receiver, Sender, Session};
use scios_machine::tcp;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::messages::Key;

const PROTOCOL: Protocol = Protocol { name: "job", message_bytes_max: 64 << 10 };

/// An address of a network that this host is not on may drop packets. One SYN may be lost.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the other end may be silent until it has proved that it has the key.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A host that is frozen or has lost its network closes no connections, so both ends send heartbeats.
const BEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The other end counts as silent after so many of them. Sending further ones would fill the socket's buffer.
const MISSED_BEATS_MAX: u32 = 5;
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// What [`Channel::keep_watch`] reports.
#[derive(Clone, Copy, Debug)]
pub(super) enum Silence {
    Begun,
    Ended(Duration),
    /// This is the last report.
    TooLong,
}

/// One end of a connection. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Channel(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// Closing this must not wait for a thread that is sending.
    stream: Arc<TcpStream>,
    local_ip: IpAddr,
    peer_ip: IpAddr,
    sender: Mutex<Sender<Arc<TcpStream>>>,
    receiver: Mutex<Receiver<Arc<TcpStream>>>,
    /// The heartbeats that were due since the last message.
    missed_beats: AtomicU32,
    is_closed: AtomicBool,
}

impl Channel {
    pub(super) fn connect(address: SocketAddr, key: &Key) -> io::Result<Self> {
        Self::connect_within(address, key, CONNECT_TIMEOUT)
    }

    pub(crate) fn connect_within(address: SocketAddr, key: &Key, timeout: Duration) -> io::Result<Self> {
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
            missed_beats: 0.into(),
            is_closed: false.into(),
        })))
    }

    pub(super) fn local_ip(&self) -> IpAddr {
        self.0.local_ip
    }

    pub(super) fn peer_ip(&self) -> IpAddr {
        self.0.peer_ip
    }

    /// Sends a message. An error closes the connection, which both ends notice in [`Self::receive`].
    pub(crate) fn send(&self, message: &impl Serialize) {
        if self.try_send(message).is_err() {
            self.close();
        }
    }

    fn try_send(&self, message: &impl Serialize) -> io::Result<()> {
        self.send_bytes(&serde_json::to_vec(message)?)
    }

    pub(crate) fn send_bytes(&self, message: &[u8]) -> io::Result<()> {
        self.0.sender.lock().send(message)
    }

    pub(super) fn receive<T: DeserializeOwned>(&self) -> io::Result<T> {
        Ok(serde_json::from_slice(&self.receive_bytes()?)?)
    }

    pub(crate) fn receive_bytes(&self) -> io::Result<Vec<u8>> {
        loop {
            let message = self.0.receiver.lock().receive().inspect_err(|_| self.close())?;
            self.0.missed_beats.store(0, SeqCst);
            if !message.is_empty() {
                return Ok(message);
            }
        }
    }

    /// Sends heartbeats, and reports when those of the other end are missing. A thread must keep receiving.
    ///
    /// This counts its own heartbeats instead of reading a clock, so a time in which this host was frozen does not
    /// count against the other.
    pub(super) fn keep_watch(&self, limit: Duration, report: impl Fn(Silence) + Send + 'static) {
        tcp::outlast_outages(self.socket(), 2 * limit);
        let channel = self.clone();
        thread::spawn(move || {
            let mut missed_before = 0;
            while !channel.0.is_closed.load(SeqCst) {
                let missed = channel.0.missed_beats.fetch_add(1, SeqCst);
                if missed < MISSED_BEATS_MAX {
                    // The receiving thread notices if the connection has ended.
                    let _ = channel.send_bytes(&[]);
                    if missed_before >= MISSED_BEATS_MAX {
                        report(Silence::Ended(missed_before * BEAT_INTERVAL));
                    }
                } else if missed * BEAT_INTERVAL >= limit {
                    return report(Silence::TooLong);
                } else if missed == MISSED_BEATS_MAX {
                    report(Silence::Begun);
                }
                missed_before = missed;
                thread::sleep(BEAT_INTERVAL);
            }
        });
    }

    pub(crate) fn socket(&self) -> &TcpStream {
        &self.0.stream
    }

    pub(crate) fn close(&self) {
        self.0.is_closed.store(true, SeqCst);
        // This fails only if the connection has already ended.
        let _ = self.0.stream.shutdown(Shutdown::Both);
    }
}

fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, PROBE_INTERVAL)?;
    Ok(sockopt::set_tcp_keepintvl(stream, PROBE_INTERVAL)?)
}
