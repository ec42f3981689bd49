//! Encoding of the out-of-band messages, exchanged over TCP, that connect two queue pairs.
//! `WIRE.md` specifies the format.

use thiserror::Error;
use zerocopy::little_endian::{U16, U32};
use zerocopy::{FromBytes, Immutable, IntoBytes};

const MAGIC: [u8; 4] = *b"SFRV";
const ENDPOINT: u8 = 1;
const READY: u8 = 2;

/// Queue pair numbers and packet sequence numbers (PSNs) are 24 bits wide.
pub(super) const NUMBER_MASK: u32 = 0x00ff_ffff;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ControlMessage {
    Endpoint(Endpoint),
    /// The sender's queue pair is ready to receive.
    Ready,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    pub(super) mtu: u8,
    pub(super) window: u8,
    pub(super) queue_pair: u32,
    pub(super) psn: u32,
    pub(super) lid: u16,
    pub(super) gid: [u8; 16],
    /// Whether the sender takes part in one-sided transfers.
    pub(super) one_sided: bool,
}

/// The layout of an [`Endpoint`] on the wire.
#[derive(FromBytes, IntoBytes, Immutable)]
#[repr(C)]
struct RawEndpoint {
    mtu: u8,
    window: u8,
    queue_pair: U32,
    psn: U32,
    lid: U16,
    gid: [u8; 16],
    one_sided: u8,
}

#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub(super) enum ControlError {
    #[error("peer does not use fabric=verbs; start every node with the same fabric=")]
    OtherFabric,
    #[error("malformed control message (kind {kind}, {bytes} bytes)")]
    Malformed { kind: u8, bytes: usize },
}

impl ControlMessage {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        match self {
            Self::Endpoint(endpoint) => {
                bytes.push(ENDPOINT);
                endpoint.encode(&mut bytes);
            }
            Self::Ready => bytes.push(READY),
        }
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, ControlError> {
        let Some((&kind, rest)) = bytes.strip_prefix(&MAGIC).and_then(<[u8]>::split_first) else {
            return Err(ControlError::OtherFabric);
        };
        let message = match (kind, rest) {
            (ENDPOINT, _) => Endpoint::decode(rest).map(Self::Endpoint),
            (READY, []) => Some(Self::Ready),
            _ => None,
        };
        message.ok_or(ControlError::Malformed { kind, bytes: bytes.len() })
    }
}

impl Endpoint {
    fn encode(&self, to: &mut Vec<u8>) {
        let raw = RawEndpoint {
            mtu: self.mtu,
            window: self.window,
            queue_pair: self.queue_pair.into(),
            psn: self.psn.into(),
            lid: self.lid.into(),
            gid: self.gid,
            one_sided: self.one_sided.into(),
        };
        to.extend(raw.as_bytes());
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let raw = RawEndpoint::read_from_bytes(bytes).ok()?;
        let endpoint = Self {
            mtu: raw.mtu,
            window: raw.window,
            queue_pair: raw.queue_pair.get(),
            psn: raw.psn.get(),
            lid: raw.lid.get(),
            gid: raw.gid,
            one_sided: raw.one_sided == 1,
        };
        let valid = (1..=5).contains(&endpoint.mtu)
            && endpoint.window > 0
            && raw.one_sided <= 1
            && endpoint.queue_pair <= NUMBER_MASK
            && endpoint.psn <= NUMBER_MASK;
        valid.then_some(endpoint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: Endpoint = Endpoint {
        mtu: 5,
        window: 64,
        queue_pair: 0x123456,
        psn: 0xabcdef,
        lid: 0x0102,
        gid: [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 10, 5, 0, 1],
        one_sided: true,
    };

    #[test]
    fn encoding_matches_the_documented_layout() {
        let golden: &[u8] = &[
            b'S', b'F', b'R', b'V', 1, 5, 64, 0x56, 0x34, 0x12, 0, 0xef, 0xcd, 0xab, 0, 2, 1, 0, 0, 0, 0, 0,
            0, 0, 0, 0, 0, 0xff, 0xff, 10, 5, 0, 1, 1,
        ];
        assert_eq!(ControlMessage::Endpoint(SAMPLE).encode(), golden);
        assert_eq!(ControlMessage::Ready.encode(), b"SFRV\x02");
    }

    #[test]
    fn messages_round_trip() {
        for message in [ControlMessage::Endpoint(SAMPLE), ControlMessage::Ready] {
            assert_eq!(ControlMessage::decode(&message.encode()), Ok(message));
        }
    }

    #[test]
    fn malformed_messages_are_rejected() {
        let whole = ControlMessage::Endpoint(SAMPLE).encode();
        for len in 0..whole.len() {
            assert!(ControlMessage::decode(&whole[..len]).is_err(), "{len}");
        }
        assert!(ControlMessage::decode(&[whole.as_slice(), b"x"].concat()).is_err());
        assert_eq!(ControlMessage::decode(b"GET / HTTP/1.1"), Err(ControlError::OtherFabric));
        assert!(ControlMessage::decode(b"SFRV\x09").is_err());
        for (at, value) in [(5, 0), (5, 6), (6, 0), (10, 1), (14, 1), (33, 2)] {
            let mut bad = whole.clone();
            bad[at] = value;
            assert!(ControlMessage::decode(&bad).is_err(), "byte {at} = {value}");
        }
    }
}
