//! The protocol between two baseline nodes: 64-byte requests, answered with page data or an ack, over one TCP
//! connection per direction.

mod socket;

use std::io;
use std::net::{TcpListener, TcpStream};
use std::ops::Range;
use std::time::Duration;

pub(crate) use self::socket::Socket;
use crate::sweep::PAGE_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// Requests a read-only copy.
    GetShared = 1,
    /// Requests the data and exclusive ownership.
    GetExclusive = 2,
    /// Requests exclusive ownership of pages that the requester already shares.
    Upgrade = 3,
    /// Requests the file lock.
    Lock = 4,
}

impl RequestKind {
    pub(crate) fn carries_pages(self) -> bool {
        matches!(self, Self::GetShared | Self::GetExclusive)
    }
}

/// The serving half of a baseline node.
pub(crate) trait RequestHandler {
    /// Handles a request and calls `send` with the page data, or with an empty slice for an ack.
    fn handle(
        &self,
        kind: RequestKind,
        run: Range<usize>,
        send: impl FnOnce(&[u8]) -> io::Result<()>,
    ) -> io::Result<()>;
}

/// The two connections of a node.
pub(crate) struct Connections {
    /// Carries this node's requests.
    pub(crate) outgoing: Socket,
    /// Carries the peer's requests.
    pub(crate) incoming: Socket,
}

impl Connections {
    pub(crate) fn accept(listener: &TcpListener, spin: Duration) -> io::Result<Self> {
        let accept = || listener.accept().and_then(|(stream, _)| Socket::new(stream, spin));
        let (incoming, outgoing) = (accept()?, accept()?);
        Ok(Self { outgoing, incoming })
    }

    pub(crate) fn connect(address: &str, spin: Duration) -> io::Result<Self> {
        let connect = || TcpStream::connect(address).and_then(|stream| Socket::new(stream, spin));
        let (outgoing, incoming) = (connect()?, connect()?);
        Ok(Self { outgoing, incoming })
    }
}

const REQUEST_BYTES: usize = 64;

/// Sends a request and waits for the reply. `into` must have the size of the expected page data.
pub(crate) fn request(
    socket: &Socket,
    kind: RequestKind,
    run: &Range<usize>,
    into: &mut [u8],
) -> io::Result<()> {
    socket.send(&encode(kind, run))?;
    if into.is_empty() { socket.receive(&mut [0; REQUEST_BYTES]) } else { socket.receive(into) }
}

/// Serves the peer's requests until it disconnects.
pub(crate) fn serve_requests(node: &impl RequestHandler, socket: &Socket) -> io::Result<()> {
    let mut bytes = [0; REQUEST_BYTES];
    loop {
        socket.receive(&mut bytes)?;
        let (kind, run) = decode(&bytes).ok_or(io::ErrorKind::InvalidData)?;
        node.handle(kind, run, |pages| match pages {
            [] => socket.send(&[0; REQUEST_BYTES]),
            pages => socket.send(pages),
        })?;
    }
}

fn encode(kind: RequestKind, run: &Range<usize>) -> [u8; REQUEST_BYTES] {
    let mut bytes = [0; REQUEST_BYTES];
    let fields = [kind as u64, run.start as u64, run.end as u64];
    for (slot, field) in bytes.chunks_exact_mut(8).zip(fields) {
        slot.copy_from_slice(&field.to_le_bytes());
    }
    bytes
}

fn decode(bytes: &[u8; REQUEST_BYTES]) -> Option<(RequestKind, Range<usize>)> {
    let field = |index: usize| {
        let bytes = bytes.get(index * 8..)?.first_chunk()?;
        usize::try_from(u64::from_le_bytes(*bytes)).ok()
    };
    let kind = [RequestKind::GetShared, RequestKind::GetExclusive, RequestKind::Upgrade, RequestKind::Lock]
        .into_iter()
        .find(|kind| Some(*kind as usize) == field(0))?;
    Some((kind, field(1)?..field(2)?))
}

pub(crate) fn byte_range(run: &Range<usize>) -> Range<usize> {
    run.start * PAGE_BYTES..run.end * PAGE_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_encoding_round_trips() {
        for kind in
            [RequestKind::GetShared, RequestKind::GetExclusive, RequestKind::Upgrade, RequestKind::Lock]
        {
            assert_eq!(decode(&encode(kind, &(3..77))), Some((kind, 3..77)));
        }
        assert_eq!(decode(&[0; REQUEST_BYTES]), None);
    }
}
