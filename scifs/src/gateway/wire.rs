//! The call with which a node obtains the ticket of another member. See `WIRE.md`.

use rustix::io::Errno;
use scios::rpc::Request;
use serde::{Deserialize, Serialize};

use crate::namespace::Inode;
use crate::peers::MessageKind;

/// The caller has checked that the user has the file open for reading and writing.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TicketRequest {
    pub(super) inode: Inode,
    pub(super) uid: u32,
}

impl Request for TicketRequest {
    const KIND: u16 = MessageKind::GatewayTicket as u16;
    /// A ticket that nobody learns of only expires.
    const IDEMPOTENT: bool = true;
    type Reply = Result<Credentials, Refusal>;
}

/// The secret part of a ticket.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Credentials {
    pub(super) id: u64,
    pub(super) key: [u8; 32],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Refusal {
    /// The member is a client, is leaving or is not in touch with the cluster.
    Unavailable,
    UnsuitableFile,
    NoSeat,
}

impl Refusal {
    pub(super) fn errno(self) -> Errno {
        match self {
            Self::Unavailable => Errno::HOSTUNREACH,
            Self::UnsuitableFile => Errno::INVAL,
            Self::NoSeat => Errno::BUSY,
        }
    }
}

/// Any change to these bytes requires a new `PROTOCOL_VERSION`.
#[cfg(test)]
mod tests {
    use scios::rpc::codec::from_bytes;

    use super::*;

    #[test]
    fn messages_have_their_documented_encoding() {
        let request: TicketRequest = from_bytes(&[7, 0xe8, 0x07]).unwrap();
        assert_eq!((request.inode, request.uid), (7, 1000));

        let reply = from_bytes::<Result<Credentials, Refusal>>;
        let granted = [&[0, 5][..], &[9; 32]].concat();
        let credentials = reply(&granted).unwrap().unwrap();
        assert_eq!((credentials.id, credentials.key), (5, [9; 32]));
        assert_eq!(reply(&[1, 0]).unwrap().err(), Some(Refusal::Unavailable));
        assert_eq!(reply(&[1, 1]).unwrap().err(), Some(Refusal::UnsuitableFile));
        assert_eq!(reply(&[1, 2]).unwrap().err(), Some(Refusal::NoSeat));
        assert!(reply(&[1, 3]).is_err());
    }
}
