//! The identity that nodes exchange in the handshake.
//!
//! ```text
//! 0  version, u16    2  node id, u64    10  lane    11  encrypts lanes    12  listen address, to the end
//! ```
//!
//! The version must remain the first field. The other fields are parsed only if the versions match.

use std::fmt;

use super::noise::Psk;
use super::secret::Secret;
use crate::limits::ADDRESS_BYTES_MAX;
use crate::{Lane, NodeId};

/// The identity and key of the local node.
pub struct Local {
    pub id: NodeId,
    /// The advertised address, as `HOST:PORT`.
    pub address: String,
    pub version: u16,
    /// Whether lanes are encrypted after their handshake. Both nodes must agree.
    encrypts_lanes: bool,
    pub(super) psk: Option<Psk>,
}

impl fmt::Debug for Local {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Local").field("id", &self.id).field("address", &self.address).finish_non_exhaustive()
    }
}

impl Local {
    pub fn new(id: NodeId, address: String, version: u16, secret: Option<&Secret>) -> Self {
        Self { id, address, version, encrypts_lanes: true, psk: secret.map(Psk::derive) }
    }

    pub fn with_lane_encryption(self, encrypts_lanes: bool) -> Self {
        Self { encrypts_lanes, ..self }
    }

    pub(super) fn encrypts_lanes(&self) -> bool {
        self.encrypts_lanes
    }

    pub(super) fn payload(&self, lane: Lane) -> Vec<u8> {
        let mut out = Vec::with_capacity(12 + self.address.len());
        out.extend_from_slice(&self.version.to_le_bytes());
        out.extend_from_slice(&self.id.get().to_le_bytes());
        out.extend_from_slice(&[lane.0, self.encrypts_lanes.into()]);
        out.extend_from_slice(self.address.as_bytes());
        out
    }
}

/// The identity that the remote node presented.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub id: NodeId,
    pub address: String,
    /// The lane that an initiator asks for.
    pub(super) lane: Lane,
    pub(super) encrypts_lanes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PayloadError {
    Version(u16),
    Malformed,
}

impl Peer {
    pub(super) fn read(payload: &[u8], local_version: u16) -> Result<Self, PayloadError> {
        let (version, rest) = payload.split_first_chunk::<2>().ok_or(PayloadError::Malformed)?;
        let peer_version = u16::from_le_bytes(*version);
        if peer_version != local_version {
            return Err(PayloadError::Version(peer_version));
        }
        let (id, rest) = rest.split_first_chunk::<8>().ok_or(PayloadError::Malformed)?;
        let [lane, encrypts_lanes @ (0 | 1), address @ ..] = rest else {
            return Err(PayloadError::Malformed);
        };
        let id = NodeId::new(u64::from_le_bytes(*id)).ok_or(PayloadError::Malformed)?;
        // The address appears in logs and tables. Allow only printable ASCII to prevent log injection.
        let printable = !address.is_empty() && address.iter().all(u8::is_ascii_graphic);
        if !printable || address.len() > ADDRESS_BYTES_MAX {
            return Err(PayloadError::Malformed);
        }
        let address = std::str::from_utf8(address).map_err(|_| PayloadError::Malformed)?;
        Ok(Self { id, address: address.into(), lane: Lane(*lane), encrypts_lanes: *encrypts_lanes == 1 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_matches_golden_bytes() {
        let id = NodeId::new(0x0102_0304_0506_0708).unwrap();
        let payload = Local::new(id, "a:1".into(), 0x0201, None).payload(Lane(9));
        assert_eq!(payload, b"\x01\x02\x08\x07\x06\x05\x04\x03\x02\x01\x09\x01a:1");
        let peer = Peer { id, address: "a:1".into(), lane: Lane(9), encrypts_lanes: true };
        assert_eq!(Peer::read(&payload, 0x0201), Ok(peer));
    }

    #[test]
    fn version_is_checked_before_other_fields() {
        assert_eq!(Peer::read(b"\x09\0", 1), Err(PayloadError::Version(9)));
        assert_eq!(Peer::read(b"\x09\0whatever comes", 1), Err(PayloadError::Version(9)));
    }

    #[test]
    fn invalid_fields_are_rejected() {
        let malformed = Err(PayloadError::Malformed);
        assert_eq!(Peer::read(b"\x01\0\0\0\0\0\0\0\0\0\0\x01a:1", 1), malformed);
        assert_eq!(Peer::read(b"\x01\0\x01\0\0\0\0\0\0\0\0\x02a:1", 1), malformed);
        assert_eq!(Peer::read(b"\x01\0\x01\0\0\0\0\0\0\0\0\x01", 1), malformed);
        assert_eq!(Peer::read(b"\x01\0\x01\0\0\0\0\0\0\0\0\x01a\n:1", 1), malformed);
        let long = [b"\x01\0\x01\0\0\0\0\0\0\0\0\x01".as_slice(), &[b'a'; ADDRESS_BYTES_MAX + 1]].concat();
        assert_eq!(Peer::read(&long, 1), malformed);
    }
}
