//! An authenticated and encrypted connection between a rank and the hub.
//!
//! It starts with the same Noise handshake as the connections between nodes, keyed by the invitation. A
//! stranger at either end learns nothing, and a later reader of the invitation cannot decrypt a recording.
//! Each record is a big-endian 16-bit length and a Noise message, whose payload is JSON.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::sockopt;
use serde::Serialize;
use serde::de::DeserializeOwned;
use snow::{Builder, HandshakeState, StatelessTransportState};

use super::messages::Key;

const PATTERN: &str = "Noise_NNpsk0_25519_AESGCM_SHA256";
/// Makes the handshake fail between different versions, whose messages may differ.
const PROLOGUE: &str = concat!("scifs job ", env!("CARGO_PKG_VERSION"));
const RECORD_BYTES_MAX: usize = u16::MAX as usize;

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
    stream: TcpStream,
    local_ip: IpAddr,
    peer_ip: IpAddr,
    cipher: StatelessTransportState,
    /// The number of records in each direction, which is the nonce of the next one.
    sent: Mutex<u64>,
    received: Mutex<u64>,
}

impl Channel {
    pub(super) fn connect(address: SocketAddr, key: &Key) -> io::Result<Self> {
        Self::connect_within(address, key, CONNECT_TIMEOUT)
    }

    pub(super) fn connect_within(address: SocketAddr, key: &Key, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, timeout)?;
        let channel = Self::shake_hands(stream, builder(key)?.build_initiator().map_err(io::Error::other)?)?;
        channel.0.stream.set_read_timeout(None)?;
        Ok(channel)
    }

    /// Returns the channel with its first message. Only that proves that the handshake was not a replay.
    pub(super) fn accept<T: DeserializeOwned>(stream: TcpStream, key: &Key) -> io::Result<(Self, T)> {
        let channel = Self::shake_hands(stream, builder(key)?.build_responder().map_err(io::Error::other)?)?;
        let first = channel.receive()?;
        channel.0.stream.set_read_timeout(None)?;
        Ok((channel, first))
    }

    fn shake_hands(stream: TcpStream, mut handshake: HandshakeState) -> io::Result<Self> {
        stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
        stream.set_nodelay(true)?;
        sockopt::set_socket_keepalive(&stream, true)?;
        sockopt::set_tcp_keepidle(&stream, PROBE_INTERVAL)?;
        sockopt::set_tcp_keepintvl(&stream, PROBE_INTERVAL)?;
        sockopt::set_tcp_user_timeout(&stream, SILENCE_TIMEOUT_MS)?;
        let mut buffer = vec![0; RECORD_BYTES_MAX];
        while !handshake.is_handshake_finished() {
            if handshake.is_my_turn() {
                let length = handshake.write_message(&[], &mut buffer).map_err(io::Error::other)?;
                write_record(&stream, &buffer[..length])?;
            } else {
                handshake.read_message(&read_record(&stream)?, &mut buffer).map_err(io::Error::other)?;
            }
        }
        Ok(Self(Arc::new(Shared {
            local_ip: stream.local_addr()?.ip().to_canonical(),
            peer_ip: stream.peer_addr()?.ip().to_canonical(),
            stream,
            cipher: handshake.into_stateless_transport_mode().map_err(io::Error::other)?,
            sent: Mutex::new(0),
            received: Mutex::new(0),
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
        let payload = serde_json::to_vec(message)?;
        let mut record = vec![0; RECORD_BYTES_MAX];
        let mut sent = self.0.sent.lock();
        let length = self.0.cipher.write_message(*sent, &payload, &mut record).map_err(io::Error::other)?;
        *sent += 1;
        write_record(&self.0.stream, &record[..length])
    }

    pub(super) fn receive<T: DeserializeOwned>(&self) -> io::Result<T> {
        let mut received = self.0.received.lock();
        let record = read_record(&self.0.stream)?;
        let mut payload = vec![0; record.len()];
        let length =
            self.0.cipher.read_message(*received, &record, &mut payload).map_err(io::Error::other)?;
        *received += 1;
        Ok(serde_json::from_slice(&payload[..length])?)
    }

    pub(super) fn close(&self) {
        // This fails only if the connection has already ended.
        let _ = self.0.stream.shutdown(Shutdown::Both);
    }
}

fn builder(key: &Key) -> io::Result<Builder<'_>> {
    let build = || Builder::new(PATTERN.parse()?).psk(0, &key.0)?.prologue(PROLOGUE.as_bytes());
    build().map_err(io::Error::other)
}

fn write_record(mut stream: &TcpStream, record: &[u8]) -> io::Result<()> {
    let length = u16::try_from(record.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), record].concat())
}

fn read_record(mut stream: &TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut record = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut record)?;
    Ok(record)
}
