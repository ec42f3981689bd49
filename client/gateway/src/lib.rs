//! The *gateway* of a node, through which a process on any machine reads and writes one file over TCP.
//!
//! The node performs the accesses like its own, so the pages stay in its memory. The process gets a *ticket*
//! from its own daemon, connects to the ticket's address, and sends an [`Opening`]. Each [`Request`] then gets
//! one [`Reply`], in order. The data of a write follows its request, and that of a successful read its reply.
//!
//! The requests are authenticated, but the data is neither that nor encrypted. The process must do both itself.
//! All numbers on the connection are little-endian. `scifs/src/gateway/WIRE.md` lists the guarantees.

use ring::hmac;
use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes};

/// Tells a connection to the gateway from one between nodes, which uses the same port.
pub const MAGIC: [u8; 8] = *b"SCIFSGW1";
/// The most data of one request.
pub const DATA_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Opening {
    pub magic: [u8; 8],
    pub ticket: U64,
}

#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Request {
    pub operation: U32,
    /// This and the offset are multiples of the page size.
    pub bytes: U32,
    pub offset: U64,
    signature: [u8; 16],
}

impl Request {
    pub const READ: u32 = 1;
    pub const WRITE: u32 = 2;
}

#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Reply {
    pub status: U32,
}

impl Reply {
    pub const DONE: u32 = 0;
    /// The write has needed more memory than this node has, counting its spill file. A write that only replaces
    /// pages that the node already holds needs none.
    pub const FULL: u32 = 1;
    /// A page of the read is lost or damaged, so no other node can read it either.
    pub const LOST: u32 = 2;
    /// This node is leaving or has no lease. Another node may be able to perform the request.
    pub const UNAVAILABLE: u32 = 3;
}

/// Signs or checks the requests of one connection, in order.
#[derive(Debug)]
pub struct Signer {
    key: hmac::Key,
    requests: u64,
}

impl Signer {
    pub fn new(key: &[u8; 32]) -> Self {
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, key), requests: 0 }
    }

    pub fn request(&mut self, operation: u32, offset: u64, bytes: u32) -> Request {
        let mut context = hmac::Context::with_key(&self.key);
        for number in [self.requests, operation.into(), offset, bytes.into()] {
            context.update(&number.to_le_bytes());
        }
        self.requests += 1;
        let signature = *context.sign().as_ref().first_chunk().expect("SHA-256 has 32 bytes");
        Request { operation: operation.into(), bytes: bytes.into(), offset: offset.into(), signature }
    }

    /// Returns whether this is the next request of a holder of the key. The connection must end otherwise, so
    /// the time of the comparison helps nobody.
    pub fn accepts(&mut self, request: &Request) -> bool {
        let expected = self.request(request.operation.get(), request.offset.get(), request.bytes.get());
        expected.signature == request.signature
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Any change to these bytes requires a new `MAGIC` and `PROTOCOL_VERSION`.
    #[test]
    fn messages_have_their_documented_encoding() {
        assert_eq!(
            Opening { magic: MAGIC, ticket: 0x0102.into() }.as_bytes(),
            b"SCIFSGW1\x02\x01\0\0\0\0\0\0"
        );
        let mut signer = Signer::new(&[7; 32]);
        signer.request(Request::READ, 0, 4096);
        let request = signer.request(Request::WRITE, 1 << 32, 8192);
        let (fields, signature) = request.as_bytes().split_at(16);
        assert_eq!(fields, [2, 0, 0, 0, 0, 0x20, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0]);
        assert_eq!(signature, 0xf108_f0ef_6b78_92f6_a26e_6ca2_2820_6219_u128.to_be_bytes());
        assert_eq!([Reply::DONE, Reply::FULL, Reply::LOST, Reply::UNAVAILABLE], [0, 1, 2, 3]);
    }
}
