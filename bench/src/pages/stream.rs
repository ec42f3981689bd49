//! The baseline of bulk transfers: one thread sends memory over a loopback TCP connection, and another receives
//! it straight into fresh huge pages. There is no protocol, and encryption uses the fabric's own records.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use memmap2::{Advice, MmapMut};
use scios::NodeId;
use scios::auth::{Handshake, Local, Opener, RECORD_BYTES_MAX, Sealer, Secret};
use scios::verbs::PROTOCOL_VERSION;

use crate::error::{BenchError, io_error};
use crate::measurement::PAGE_BYTES;

const SEND_BYTES: usize = 256 << 10;
const PATTERN: u8 = 0x5a;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protection {
    Plain,
    Encrypted,
}

impl Protection {
    pub(super) fn baseline_name(self) -> &'static str {
        match self {
            Self::Plain => "plain TCP",
            Self::Encrypted => "encrypted TCP",
        }
    }
}

/// Touches and frees memory. A virtual machine may return free memory to its host, and the next touch then
/// costs far more than the transfer.
pub(super) fn warm_free_memory(bytes: usize) -> io::Result<()> {
    // The kernel serves small and huge pages from different free lists.
    let mut areas = [MmapMut::map_anon(bytes)?, huge_pages(bytes)?];
    for area in &mut areas {
        for page in area.chunks_mut(PAGE_BYTES) {
            page[0] = 1;
        }
    }
    std::hint::black_box(areas);
    Ok(())
}

fn huge_pages(bytes: usize) -> io::Result<MmapMut> {
    let memory = MmapMut::map_anon(bytes)?;
    memory.advise(Advice::HugePage)?;
    Ok(memory)
}

/// Returns the time that it takes to transfer `bytes`.
pub(super) fn transfer(bytes: usize, protection: Protection) -> Result<Duration, BenchError> {
    let (sealer, opener) = match protection {
        Protection::Plain => None,
        Protection::Encrypted => Some(record_layer().map_err(io_error("derive the keys"))?),
    }
    .unzip();
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let sending = TcpStream::connect(listener.local_addr()?)?;
    let receiving = listener.accept()?.0;
    let source = vec![PATTERN; bytes];
    // A record is longer than its plaintext until it is decrypted.
    let mut target = huge_pages(bytes + RECORD_BYTES_MAX).map_err(io_error("map huge pages"))?;
    warm_free_memory(bytes)?;

    let started = Instant::now();
    std::thread::scope(|scope| {
        let sender = scope.spawn(|| send(sending, &source, sealer));
        receive(receiving, &mut target, bytes, opener)?;
        sender.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
    .map_err(io_error("transfer the baseline's data"))?;
    let elapsed = started.elapsed();
    if target[..bytes] != source {
        return Err(BenchError::Failed("the baseline received wrong data".into()));
    }
    Ok(elapsed)
}

fn send(mut socket: TcpStream, source: &[u8], sealer: Option<Sealer>) -> io::Result<()> {
    let Some(mut sealer) = sealer else { return socket.write_all(source) };
    let mut buffer = Vec::new();
    for chunk in source.chunks(SEND_BYTES) {
        let read = |at: usize, into: &mut [u8]| into.copy_from_slice(&chunk[at..][..into.len()]);
        socket.write_all(sealer.seal_from(chunk.len(), read, &mut buffer).map_err(io::Error::other)?)?;
    }
    Ok(())
}

fn receive(mut socket: TcpStream, target: &mut [u8], bytes: usize, opener: Option<Opener>) -> io::Result<()> {
    let Some(mut opener) = opener else { return socket.read_exact(&mut target[..bytes]) };
    let mut received = 0;
    while received < bytes {
        let rest = &mut target[received..];
        socket.read_exact(&mut rest[..2])?;
        let length =
            Opener::record_bytes(rest).map_err(io::Error::other)?.ok_or(io::ErrorKind::InvalidData)?;
        socket.read_exact(&mut rest[2..length])?;
        received += opener.open(&mut rest[..length], 0).map_err(io::Error::other)?.len();
    }
    Ok(())
}

/// Runs a handshake in memory, and returns the two ends of one direction.
fn record_layer() -> io::Result<(Sealer, Opener)> {
    let secret = Secret::from_bytes(b"the secret of the baseline");
    let node = || {
        io::Result::Ok(Arc::new(Local::new(
            NodeId::random()?,
            "baseline:1".into(),
            PROTOCOL_VERSION,
            Some(&secret),
        )))
    };
    let (near, far) = (node()?, node()?);
    let exchange = || {
        let mut initiator = Handshake::initiator(&near)?;
        let mut responder = Handshake::responder(&far);
        responder.receive(&initiator.take_output())?;
        initiator.receive(&responder.take_output())?;
        initiator.confirm(false)?;
        responder.receive(&initiator.take_output())?;
        responder.verdict(true)?;
        initiator.receive(&responder.take_output())?;
        Ok::<_, scios::auth::HandshakeError>(initiator.finish()?.records.zip(responder.finish()?.records))
    };
    let ((sealer, _), (_, opener)) =
        exchange().map_err(io::Error::other)?.ok_or(io::ErrorKind::InvalidData)?;
    Ok((sealer, opener))
}
