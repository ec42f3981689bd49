//! Encoding of the out-of-band messages, exchanged over TCP, that connect two queue pairs.
//!
//! ```text
//! 0   4  "SFRV"
//! 4   1  kind: 1 endpoint, 2 ready, 3 denied
//! 5      end of message, except for an endpoint (little-endian):
//! 5   1  path MTU, as `enum ibv_mtu`
//! 6   1  responder resources (concurrent inbound reads and atomics)
//! 7   1  credit window in messages, at least 1
//! 8   4  queue pair number (24 bits)
//! 12  4  initial packet sequence number (24 bits)
//! 16  2  LID, 0 on Ethernet
//! 18  16 GID
//! ```

use thiserror::Error;

const MAGIC: [u8; 4] = *b"SFRV";
const ENDPOINT: u8 = 1;
const READY: u8 = 2;
const DENIED: u8 = 3;
const ENDPOINT_BYTES: usize = 34;

/// Queue pair numbers and packet sequence numbers (PSNs) are 24 bits wide.
pub(super) const NUMBER_MASK: u32 = 0x00ff_ffff;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ControlMessage {
    Endpoint(Endpoint),
    /// The sender's queue pair is ready to receive.
    Ready,
    /// The sender got a remote access error from the recipient's device, which failed the connection.
    Denied,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    pub(super) mtu: u8,
    pub(super) responder_resources: u8,
    pub(super) window: u8,
    pub(super) queue_pair: u32,
    pub(super) psn: u32,
    pub(super) lid: u16,
    pub(super) gid: [u8; 16],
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
                bytes.extend([ENDPOINT, endpoint.mtu, endpoint.responder_resources, endpoint.window]);
                bytes.extend(endpoint.queue_pair.to_le_bytes());
                bytes.extend(endpoint.psn.to_le_bytes());
                bytes.extend(endpoint.lid.to_le_bytes());
                bytes.extend(endpoint.gid);
            }
            Self::Ready => bytes.push(READY),
            Self::Denied => bytes.push(DENIED),
        }
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, ControlError> {
        let Some((&kind, rest)) = bytes.strip_prefix(&MAGIC).and_then(<[u8]>::split_first) else {
            return Err(ControlError::OtherFabric);
        };
        let message = match (kind, rest) {
            (ENDPOINT, _) if bytes.len() == ENDPOINT_BYTES => Endpoint::decode(rest).map(Self::Endpoint),
            (READY, []) => Some(Self::Ready),
            (DENIED, []) => Some(Self::Denied),
            _ => None,
        };
        message.ok_or(ControlError::Malformed { kind, bytes: bytes.len() })
    }
}

impl Endpoint {
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[mtu, responder_resources, window], bytes) = bytes.split_first_chunk()?;
        let (queue_pair, bytes) = bytes.split_first_chunk()?;
        let (psn, bytes) = bytes.split_first_chunk()?;
        let (lid, bytes) = bytes.split_first_chunk()?;
        let endpoint = Self {
            mtu,
            responder_resources,
            window,
            queue_pair: u32::from_le_bytes(*queue_pair),
            psn: u32::from_le_bytes(*psn),
            lid: u16::from_le_bytes(*lid),
            gid: bytes.try_into().ok()?,
        };
        let valid = (1..=5).contains(&mtu)
            && window > 0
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
        responder_resources: 16,
        window: 64,
        queue_pair: 0x123456,
        psn: 0xabcdef,
        lid: 0x0102,
        gid: [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 10, 5, 0, 1],
    };

    #[test]
    fn encoding_matches_the_documented_layout() {
        let golden: &[u8] = &[
            b'S', b'F', b'R', b'V', 1, 5, 16, 64, 0x56, 0x34, 0x12, 0, 0xef, 0xcd, 0xab, 0, 2, 1, 0, 0, 0, 0,
            0, 0, 0, 0, 0, 0, 0xff, 0xff, 10, 5, 0, 1,
        ];
        assert_eq!(ControlMessage::Endpoint(SAMPLE).encode(), golden);
        assert_eq!(ControlMessage::Ready.encode(), b"SFRV\x02");
        assert_eq!(ControlMessage::Denied.encode(), b"SFRV\x03");
    }

    #[test]
    fn messages_round_trip() {
        for message in [ControlMessage::Endpoint(SAMPLE), ControlMessage::Ready, ControlMessage::Denied] {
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
        for (at, value) in [(5, 0), (5, 6), (7, 0), (11, 1), (15, 1)] {
            let mut bad = whole.clone();
            bad[at] = value;
            assert!(ControlMessage::decode(&bad).is_err(), "byte {at} = {value}");
        }
    }
}
