//! The TCP baseline: one thread and one connection, without framing. It compiles to one loop with inlined
//! system calls, which layered code cannot quite match.

use std::net::{TcpListener, TcpStream};
use std::time::Instant;

use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};

use super::FabricBenchError;
use super::mode::Mode;
use super::workload::{REQUEST_BYTES, WARM_UP, Workload};
use crate::measurement::PAGE_BYTES;
use crate::report::median;

/// Receive buffer size, the same as the fabric's.
const BUFFER_BYTES: usize = 256 << 10;

/// A request starts with the desired reply length or, if this bit is set, the length of a following stream.
const STREAM: u64 = 1 << 63;

struct Socket {
    stream: TcpStream,
    flags: RecvFlags,
}

fn socket_error(what: &'static str) -> impl Fn(std::io::Error) -> FabricBenchError {
    move |source| FabricBenchError::Socket { what, source }
}

impl Socket {
    fn new(stream: TcpStream, mode: Mode) -> Result<Self, FabricBenchError> {
        stream.set_nodelay(true).map_err(socket_error("TCP_NODELAY"))?;
        let flags = match mode {
            Mode::Spinning => RecvFlags::DONTWAIT,
            Mode::Blocking => RecvFlags::empty(),
        };
        Ok(Self { stream, flags })
    }

    /// Returns the byte count of one successful `recv`, or 0 at EOF.
    fn receive(&self, into: &mut [u8]) -> Result<usize, FabricBenchError> {
        loop {
            match rustix::net::recv(&self.stream, &mut *into, self.flags) {
                Ok((received, _)) => return Ok(received),
                Err(Errno::AGAIN | Errno::INTR) => std::hint::spin_loop(),
                Err(error) => return Err(socket_error("recv")(error.into())),
            }
        }
    }

    /// Fills `into`. Returns false at EOF.
    fn receive_all(&self, into: &mut [u8]) -> Result<bool, FabricBenchError> {
        let mut filled = 0;
        while filled < into.len() {
            match self.receive(into.get_mut(filled..).unwrap_or_default())? {
                0 => return Ok(false),
                received => filled += received,
            }
        }
        Ok(true)
    }

    fn send(&self, bytes: &[u8]) -> Result<(), FabricBenchError> {
        let mut rest = bytes;
        while !rest.is_empty() {
            let sent = rustix::net::send(&self.stream, rest, SendFlags::NOSIGNAL)
                .map_err(|error| socket_error("send")(error.into()))?;
            rest = rest.get(sent..).unwrap_or_default();
        }
        Ok(())
    }
}

pub(super) fn serve(mode: Mode, ready: impl FnOnce(&str)) -> Result<(), FabricBenchError> {
    let listener = TcpListener::bind("127.0.0.1:0").map_err(socket_error("bind"))?;
    let address = listener.local_addr().map_err(socket_error("bind"))?.to_string();
    std::thread::spawn(move || {
        let (stream, _) = listener.accept().map_err(socket_error("accept"))?;
        reply(&Socket::new(stream, mode)?)
    });
    ready(&address);
    Ok(())
}

/// A buffer aligned like a real page, because the kernel's copy speed depends on alignment.
#[repr(align(4096))]
struct Page([u8; PAGE_BYTES]);

fn reply(socket: &Socket) -> Result<(), FabricBenchError> {
    let mut request = [0u8; REQUEST_BYTES];
    let Page(page) = &*Box::new(Page([7; PAGE_BYTES]));
    let mut buffer = vec![0u8; BUFFER_BYTES];
    while socket.receive_all(&mut request)? {
        let header = request.first_chunk().map_or(0, |header| u64::from_le_bytes(*header));
        if header & STREAM == 0 {
            socket.send(page.get(..header as usize).unwrap_or_default())?;
            continue;
        }
        let mut remaining = (header & !STREAM) as usize;
        while remaining > 0 {
            let max = remaining.min(buffer.len());
            match socket.receive(buffer.get_mut(..max).unwrap_or_default())? {
                0 => return Ok(()),
                received => remaining -= received,
            }
        }
        socket.send(&request)?;
    }
    Ok(())
}

pub(super) fn run_client(
    address: &str,
    mode: Mode,
    workload: Workload,
    repeats: usize,
) -> Result<f64, FabricBenchError> {
    let stream = TcpStream::connect(address).map_err(socket_error("connect"))?;
    let socket = Socket::new(stream, mode)?;
    match workload {
        Workload::RoundTrip { reply_bytes } => round_trips(&socket, reply_bytes, repeats),
        Workload::Stream { message_bytes } => {
            time_stream(&socket, message_bytes, WARM_UP)?;
            time_stream(&socket, message_bytes, repeats)
        }
    }
}

fn round_trips(socket: &Socket, reply_bytes: usize, repeats: usize) -> Result<f64, FabricBenchError> {
    let mut request = [0u8; REQUEST_BYTES];
    if let Some(first) = request.first_chunk_mut() {
        *first = (reply_bytes as u64).to_le_bytes();
    }
    let mut reply = vec![0u8; reply_bytes];
    let mut times = Vec::with_capacity(repeats);
    for round in 0..WARM_UP + repeats {
        let started = Instant::now();
        socket.send(&request)?;
        socket.receive_all(&mut reply)?;
        if round >= WARM_UP {
            times.push(started.elapsed().as_nanos() as f64);
        }
    }
    Ok(median(&mut times))
}

fn time_stream(socket: &Socket, message_bytes: usize, repeats: usize) -> Result<f64, FabricBenchError> {
    let bytes = message_bytes * repeats;
    let mut request = [0u8; REQUEST_BYTES];
    if let Some(first) = request.first_chunk_mut() {
        *first = (bytes as u64 | STREAM).to_le_bytes();
    }
    let message = vec![7u8; message_bytes];
    let started = Instant::now();
    socket.send(&request)?;
    for _ in 0..repeats {
        socket.send(&message)?;
    }
    socket.receive_all(&mut request)?;
    Ok(started.elapsed().as_nanos() as f64 / bytes as f64)
}
