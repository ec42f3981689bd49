//! An authenticated and encrypted TCP connection between a process of rank 0 and another rank.
//!
//! It starts with a Noise handshake, keyed by the job's file. Each record is then a little-endian 16-bit
//! length and a Noise message. Its payload is a byte that says whether the next record continues it, and a
//! piece of a message in postcard's format.

use std::io::{self, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::sockopt;
use scifs_spread_abi::KEY_BYTES;
use serde::Serialize;
use serde::de::DeserializeOwned;
use snow::{Builder, HandshakeState, StatelessTransportState};

use crate::report;

const PATTERN: &str = "Noise_NNpsk0_25519_AESGCM_SHA256";
/// Makes the handshake fail between different versions, whose messages may differ.
const PROLOGUE: &str = concat!("scifs spread ", env!("CARGO_PKG_VERSION"));
/// Each message of the handshake has an ephemeral key and a tag.
pub(crate) const GREETING_BYTES: usize = 32 + TAG_BYTES;
const TAG_BYTES: usize = 16;
const PIECE_BYTES_MAX: usize = u16::MAX as usize - TAG_BYTES - 1;

/// An address of a network that this host is not on may drop packets. Two SYNs may be lost.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// The process of the other rank may still be starting.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(60);

/// A firewall may forget a connection that is idle while the program has a single thread.
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
pub(crate) struct Key([u8; KEY_BYTES]);

impl Key {
    pub(crate) fn read(job_file: &Path) -> io::Result<Self> {
        let mut key = [0; KEY_BYTES];
        std::fs::File::open(job_file)?.read_exact(&mut key).map(|()| Self(key))
    }

    fn builder(&self) -> Result<Builder<'_>, snow::Error> {
        Builder::new(PATTERN.parse()?).prologue(PROLOGUE.as_bytes())?.psk(0, &self.0)
    }

    /// Returns `None` unless the greeting is from a holder of the key.
    pub(crate) fn check(&self, greeting: &[u8; GREETING_BYTES]) -> Option<Greeted> {
        let mut handshake = self.builder().and_then(Builder::build_responder).ok()?;
        handshake.read_message(greeting, &mut []).ok().map(|_| Greeted(handshake))
    }
}

/// The responder's half of a handshake. The greeting may be a replay, which only the first record refutes.
pub(crate) struct Greeted(HandshakeState);

impl Greeted {
    pub(crate) fn answer(mut self, mut stream: TcpStream) -> io::Result<Link> {
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
        greet(&mut stream, &mut self.0)?;
        Link::new(stream, self.0)
    }
}

fn greet(stream: &mut TcpStream, handshake: &mut HandshakeState) -> io::Result<()> {
    let mut greeting = [0; 2 * GREETING_BYTES];
    let bytes = handshake.write_message(&[], &mut greeting).map_err(io::Error::other)?;
    debug_assert_eq!(bytes, GREETING_BYTES);
    stream.write_all(&greeting[..bytes])
}

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) sender: Sender,
    pub(crate) receiver: Receiver,
}

#[derive(Debug)]
struct Socket {
    stream: TcpStream,
    cipher: StatelessTransportState,
}

impl Link {
    /// Tries the addresses of a rank in turn, and returns the one that works. The error describes the first.
    pub(crate) fn connect(addresses: &[SocketAddr], key: &Key) -> Result<(Self, SocketAddr), String> {
        let mut first_error = None;
        for address in addresses {
            match Self::connect_to(address, key) {
                Ok(link) => return Ok((link, *address)),
                Err(error) => first_error = first_error.or(Some(format!("{address}: {error}"))),
            }
        }
        Err(first_error.unwrap_or_else(|| "it has no address".into()))
    }

    fn connect_to(address: &SocketAddr, key: &Key) -> io::Result<Self> {
        let mut stream = TcpStream::connect_timeout(address, CONNECT_TIMEOUT)?;
        stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
        let mut handshake = key.builder().and_then(Builder::build_initiator).map_err(io::Error::other)?;
        greet(&mut stream, &mut handshake)?;
        let mut answer = [0; GREETING_BYTES];
        stream.read_exact(&mut answer)?;
        handshake.read_message(&answer, &mut []).map_err(io::Error::other)?;
        Self::new(stream, handshake)
    }

    fn new(stream: TcpStream, handshake: HandshakeState) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        sockopt::set_socket_keepalive(&stream, true)?;
        sockopt::set_tcp_keepidle(&stream, IDLE_TIME_MAX)?;
        let cipher = handshake.into_stateless_transport_mode().map_err(io::Error::other)?;
        let socket = Arc::new(Socket { stream: report::keep(&stream).into(), cipher });
        let receiver = Receiver { reader: BufReader::new(Reader(Arc::clone(&socket))), records: 0 };
        Ok(Self { sender: Sender { socket, records: 0 }, receiver })
    }

    /// Lets the other end be silent for any time. The launchers end all ranks if one fails.
    pub(crate) fn trust(&self) -> io::Result<()> {
        self.sender.socket.stream.set_read_timeout(None)
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        report::forget(&self.stream);
    }
}

#[derive(Debug)]
pub(crate) struct Sender {
    socket: Arc<Socket>,
    /// The nonce of the next record.
    records: u64,
}

impl Sender {
    pub(crate) fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let bytes = postcard::to_stdvec(message).map_err(io::Error::other)?;
        let mut pieces = bytes.chunks(PIECE_BYTES_MAX).peekable();
        while let Some(piece) = pieces.next() {
            let payload = [&[u8::from(pieces.peek().is_some())], piece].concat();
            let mut record = vec![0; size_of::<u16>() + payload.len() + TAG_BYTES];
            let (length, sealed) = record.split_at_mut(size_of::<u16>());
            length.copy_from_slice(&(sealed.len() as u16).to_le_bytes());
            self.socket.cipher.write_message(self.records, &payload, sealed).map_err(io::Error::other)?;
            self.records += 1;
            // Unlike write(2), this sends no SIGPIPE.
            (&self.socket.stream).write_all(&record)?;
        }
        Ok(())
    }

    /// Ends the connection in both directions.
    pub(crate) fn close(&self) {
        // It fails only if the connection has ended already.
        let _ = self.socket.stream.shutdown(Shutdown::Both);
    }
}

#[derive(Debug)]
struct Reader(Arc<Socket>);

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&self.0.stream).read(buffer)
    }
}

#[derive(Debug)]
pub(crate) struct Receiver {
    reader: BufReader<Reader>,
    records: u64,
}

impl Receiver {
    pub(crate) fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let mut bytes = Vec::new();
        loop {
            let mut length = [0; size_of::<u16>()];
            self.reader.read_exact(&mut length)?;
            let mut sealed = vec![0; u16::from_le_bytes(length).into()];
            self.reader.read_exact(&mut sealed)?;
            let mut payload = vec![0; sealed.len()];
            let cipher = &self.reader.get_ref().0.cipher;
            let length =
                cipher.read_message(self.records, &sealed, &mut payload).map_err(io::Error::other)?;
            self.records += 1;
            let (continues, piece) = payload[..length].split_first().ok_or(io::ErrorKind::InvalidData)?;
            bytes.extend(piece);
            if *continues == 0 {
                return postcard::from_bytes(&bytes).map_err(io::Error::other);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    fn connect(client_key: Key, server_key: Key) -> (Option<Link>, Option<Link>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let client = thread::spawn(move || Link::connect(&[address], &client_key).ok().map(|it| it.0));
        let mut stream = listener.accept().unwrap().0;
        let mut greeting = [0; GREETING_BYTES];
        stream.read_exact(&mut greeting).unwrap();
        let server = server_key.check(&greeting).map(|greeted| greeted.answer(stream).unwrap());
        (client.join().unwrap(), server)
    }

    #[test]
    fn another_key_is_refused() {
        assert!(matches!(connect(Key([1; _]), Key([2; _])), (None, None)));
    }

    #[test]
    fn long_messages_arrive_whole_and_forged_records_do_not() {
        let (Some(mut client), Some(mut server)) = connect(Key([1; _]), Key([1; _])) else { panic!() };
        let message: Vec<u8> = (0..3 * PIECE_BYTES_MAX).map(|index| index as u8).collect();
        let expected = message.clone();
        let sender = thread::spawn(move || {
            client.sender.send(&message).unwrap();
            // This repeats a nonce, as the replay of a record would.
            client.sender.records -= 1;
            client.sender.send(&message[..1].to_vec()).unwrap();
        });
        assert_eq!(server.receiver.receive::<Vec<u8>>().unwrap(), expected);
        assert_eq!(server.receiver.receive::<Vec<u8>>().unwrap_err().kind(), io::ErrorKind::Other);
        sender.join().unwrap();
    }
}
