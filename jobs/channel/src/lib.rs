//! An authenticated and encrypted TCP connection between two processes of a job that share a key.
//!
//! It starts with the same Noise handshake as the connections between nodes. A stranger at either end learns
//! nothing, and a later reader of the key cannot decrypt a recording. Each record is then a little-endian
//! 16-bit length and a Noise message. Its payload is a byte that says whether the next record continues it,
//! and a piece of a message.
//!
//! The user owns the socket, sets its timeouts and options, and chooses the encoding of the messages.

pub mod roster;

use std::io::{self, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use snow::{Builder, HandshakeState, StatelessTransportState};

const PATTERN: &str = "Noise_NNpsk0_25519_AESGCM_SHA256";
const TAG_BYTES: usize = 16;
const PIECE_BYTES_MAX: usize = u16::MAX as usize - TAG_BYTES - 1;

/// Each message of the handshake has an ephemeral key and a tag.
pub const GREETING_BYTES: usize = 32 + TAG_BYTES;

pub type Key = [u8; 32];

/// What a channel is used for. The handshake fails unless both ends have the same name and version of SciFS,
/// because their messages may differ otherwise.
#[derive(Clone, Copy, Debug)]
pub struct Protocol {
    pub name: &'static str,
    pub message_bytes_max: usize,
}

impl Protocol {
    /// Performs the handshake on a connection that this process has opened.
    pub fn initiate(self, mut stream: &TcpStream, key: &Key) -> io::Result<Session> {
        let mut handshake = self.start(key, |builder| builder.build_initiator()).map_err(io::Error::other)?;
        greet(stream, &mut handshake)?;
        let mut answer = [0; GREETING_BYTES];
        stream.read_exact(&mut answer)?;
        handshake.read_message(&answer, &mut []).map_err(io::Error::other)?;
        Session::new(self, handshake)
    }

    /// Checks the first bytes of an accepted connection. Returns `None` unless they are from a holder of the
    /// key. The caller reads them, so that it can wait for many strangers without a thread for each.
    pub fn check(self, greeting: &[u8; GREETING_BYTES], key: &Key) -> Option<Greeted> {
        let mut handshake = self.start(key, |builder| builder.build_responder()).ok()?;
        handshake.read_message(greeting, &mut []).ok()?;
        Some(Greeted { protocol: self, handshake })
    }

    fn start(
        self,
        key: &Key,
        build: impl FnOnce(Builder<'_>) -> Result<HandshakeState, snow::Error>,
    ) -> Result<HandshakeState, snow::Error> {
        let prologue = format!("scifs {} {}", self.name, env!("CARGO_PKG_VERSION"));
        build(Builder::new(PATTERN.parse()?).prologue(prologue.as_bytes())?.psk(0, key)?)
    }

    fn check_length(self, bytes: usize) -> io::Result<()> {
        if bytes > self.message_bytes_max {
            return Err(io::Error::other(format!("a message exceeds {} bytes", self.message_bytes_max)));
        }
        Ok(())
    }
}

/// The responder's half of a handshake. The greeting may be a replay, which only the first message refutes.
#[derive(Debug)]
pub struct Greeted {
    protocol: Protocol,
    handshake: HandshakeState,
}

impl Greeted {
    pub fn answer(mut self, stream: &TcpStream) -> io::Result<Session> {
        greet(stream, &mut self.handshake)?;
        Session::new(self.protocol, self.handshake)
    }
}

fn greet(mut stream: &TcpStream, handshake: &mut HandshakeState) -> io::Result<()> {
    // The library asks for more room than it uses.
    let mut greeting = [0; 2 * GREETING_BYTES];
    let bytes = handshake.write_message(&[], &mut greeting).map_err(io::Error::other)?;
    debug_assert_eq!(bytes, GREETING_BYTES);
    stream.write_all(&greeting[..bytes])
}

/// The owner of a channel's stream.
pub trait Socket {
    fn stream(&self) -> &TcpStream;

    /// Decides whether a read or write continues after the stream's timeout has expired. It fails by default.
    fn keep_waiting(&self) -> io::Result<()> {
        Err(io::ErrorKind::TimedOut.into())
    }
}

impl Socket for TcpStream {
    fn stream(&self) -> &TcpStream {
        self
    }
}

impl<S: Socket> Socket for Arc<S> {
    fn stream(&self) -> &TcpStream {
        S::stream(self)
    }

    fn keep_waiting(&self) -> io::Result<()> {
        S::keep_waiting(self)
    }
}

/// Repeats an operation on a stream for as long as its owner wants to wait.
fn patiently<T>(
    socket: &impl Socket,
    mut operation: impl FnMut(&TcpStream) -> io::Result<T>,
) -> io::Result<T> {
    loop {
        match operation(socket.stream()) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => socket.keep_waiting()?,
            result => return result,
        }
    }
}

/// The result of a handshake.
#[derive(Debug)]
pub struct Session {
    protocol: Protocol,
    cipher: StatelessTransportState,
}

impl Session {
    fn new(protocol: Protocol, handshake: HandshakeState) -> io::Result<Self> {
        Ok(Self { protocol, cipher: handshake.into_stateless_transport_mode().map_err(io::Error::other)? })
    }

    /// Returns the two directions of the channel, which different threads may use. `socket` has the stream
    /// of the handshake or a duplicate of it, and is dropped with the last of them.
    pub fn split<S: Socket>(self, socket: S) -> (Sender<S>, Receiver<S>) {
        let shared = Arc::new(Shared { socket, session: self });
        let receiver = Receiver { reader: BufReader::new(Reader(Arc::clone(&shared))), records: 0 };
        (Sender { shared, records: 0 }, receiver)
    }
}

#[derive(Debug)]
struct Shared<S> {
    socket: S,
    session: Session,
}

#[derive(Debug)]
pub struct Sender<S> {
    shared: Arc<Shared<S>>,
    /// The nonce of the next record.
    records: u64,
}

impl<S: Socket> Sender<S> {
    /// Sends a message, with one system call for each record.
    pub fn send(&mut self, message: &[u8]) -> io::Result<()> {
        self.shared.session.protocol.check_length(message.len())?;
        let mut rest = message;
        loop {
            let piece;
            (piece, rest) = rest.split_at(rest.len().min(PIECE_BYTES_MAX));
            self.send_record(&[&[u8::from(!rest.is_empty())], piece].concat())?;
            if rest.is_empty() {
                return Ok(());
            }
        }
    }

    fn send_record(&mut self, payload: &[u8]) -> io::Result<()> {
        let mut record = vec![0; size_of::<u16>() + payload.len() + TAG_BYTES];
        let (length, sealed) = record.split_at_mut(size_of::<u16>());
        length.copy_from_slice(&(sealed.len() as u16).to_le_bytes());
        self.shared.session.cipher.write_message(self.records, payload, sealed).map_err(io::Error::other)?;
        self.records += 1;
        let mut rest = &record[..];
        while !rest.is_empty() {
            // Unlike write(2), this sends no SIGPIPE.
            rest = &rest[patiently(&self.shared.socket, |mut stream| stream.write(rest))?..];
        }
        Ok(())
    }

    pub fn stream(&self) -> &TcpStream {
        self.shared.socket.stream()
    }

    pub fn socket(&self) -> &S {
        &self.shared.socket
    }
}

#[derive(Debug)]
struct Reader<S>(Arc<Shared<S>>);

impl<S: Socket> Read for Reader<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        patiently(&self.0.socket, |mut stream| stream.read(buffer))
    }
}

#[derive(Debug)]
pub struct Receiver<S> {
    reader: BufReader<Reader<S>>,
    /// The nonce of the next record.
    records: u64,
}

impl<S: Socket> Receiver<S> {
    pub fn receive(&mut self) -> io::Result<Vec<u8>> {
        let mut message = Vec::new();
        loop {
            let payload = self.receive_record()?;
            let (continues, piece) = payload.split_first().ok_or(io::ErrorKind::InvalidData)?;
            self.session().protocol.check_length(message.len() + piece.len())?;
            message.extend(piece);
            if *continues == 0 {
                return Ok(message);
            }
        }
    }

    /// Returns whether some of the next message has been read already, so that poll(2) would not show it.
    pub fn has_buffered_data(&self) -> bool {
        !self.reader.buffer().is_empty()
    }

    fn receive_record(&mut self) -> io::Result<Vec<u8>> {
        let mut length = [0; size_of::<u16>()];
        self.reader.read_exact(&mut length)?;
        let mut sealed = vec![0; u16::from_le_bytes(length).into()];
        self.reader.read_exact(&mut sealed)?;
        let mut payload = vec![0; sealed.len()];
        let opened = self.session().cipher.read_message(self.records, &sealed, &mut payload);
        payload.truncate(opened.map_err(io::Error::other)?);
        self.records += 1;
        Ok(payload)
    }

    fn session(&self) -> &Session {
        &self.reader.get_ref().0.session
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    const KEY: Key = [1; _];
    const PROTOCOL: Protocol = Protocol { name: "test", message_bytes_max: usize::MAX };

    type End = (Sender<TcpStream>, Receiver<TcpStream>);

    /// Returns the ends of a client with [`PROTOCOL`] and [`KEY`], and of a server with the arguments.
    fn connect(protocol: Protocol, key: &Key) -> (Option<End>, Option<End>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let client = thread::spawn(move || Some(PROTOCOL.initiate(&stream, &KEY).ok()?.split(stream)));
        let mut stream = listener.accept().unwrap().0;
        let mut greeting = [0; GREETING_BYTES];
        stream.read_exact(&mut greeting).unwrap();
        let server = protocol.check(&greeting, key).map(|it| it.answer(&stream).unwrap().split(stream));
        (client.join().unwrap(), server)
    }

    #[test]
    fn another_key_or_protocol_is_refused() {
        assert!(matches!(connect(PROTOCOL, &[2; _]), (None, None)));
        assert!(matches!(connect(Protocol { name: "other", ..PROTOCOL }, &KEY), (None, None)));
    }

    #[test]
    fn messages_of_any_length_arrive_whole_and_forged_records_do_not() {
        let (Some((mut sender, _)), Some((_, mut receiver))) = connect(PROTOCOL, &KEY) else { panic!() };
        let message: Vec<u8> = (0..3 * PIECE_BYTES_MAX).map(|index| index as u8).collect();
        let lengths = [0, 1, PIECE_BYTES_MAX + 1, message.len()];
        thread::scope(|scope| {
            scope.spawn(|| {
                for length in lengths {
                    sender.send(&message[..length]).unwrap();
                }
                // This repeats a nonce, as the replay of a record would.
                sender.records -= 1;
                sender.send(&message[..1]).unwrap();
            });
            for length in lengths {
                assert_eq!(receiver.receive().unwrap(), message[..length]);
            }
            assert_eq!(receiver.receive().unwrap_err().kind(), io::ErrorKind::Other);
        });
    }

    #[test]
    fn a_message_beyond_the_limit_is_neither_sent_nor_received() {
        let limited = Protocol { message_bytes_max: 4, ..PROTOCOL };
        let (Some(mut client), Some(mut server)) = connect(limited, &KEY) else { panic!() };
        assert!(server.0.send(&[0; 5]).is_err());
        client.0.send(&[0; 4]).unwrap();
        client.0.send(&[0; 5]).unwrap();
        assert_eq!(server.1.receive().unwrap(), [0; 4]);
        assert!(server.1.receive().is_err());
    }
}
