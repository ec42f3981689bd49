//! What nodes send to each other. The order of variants and fields defines the wire format (`../WIRE.md`).

use scios::rpc::codec::BoundedBytes;
use serde::{Deserialize, Serialize};

use super::limits::PAYLOAD_BYTES_MAX;
use crate::peers::{MemberNo, MessageKind};
use crate::sync::common::{MessageBody, Token};

/// Identifies a subscription on its node, and is never reused there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SubscriptionId(pub u64);

/// A range of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub inode: u64,
    pub offset: u64,
    pub bytes: u64,
}

impl Place {
    pub fn overlaps(&self, other: &Self) -> bool {
        self.inode == other.inode && self.offset < other.end() && other.offset < self.end()
    }

    /// Returns the smallest range that also covers another one of the same file.
    pub(super) fn extended_to(&self, other: &Self) -> Self {
        let offset = self.offset.min(other.offset);
        Self { inode: self.inode, offset, bytes: self.end().max(other.end()) - offset }
    }

    fn end(&self) -> u64 {
        self.offset.saturating_add(self.bytes)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Audience {
    All,
    /// The subscriptions take turns.
    One,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Payload(#[serde(with = "BoundedBytes::<PAYLOAD_BYTES_MAX>")] pub Vec<u8>);

/// A message for the subscriptions that overlap `place`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Post {
    pub place: Place,
    pub audience: Audience,
    /// `None` announces a gap.
    pub payload: Option<Payload>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// Registers a subscription with the file's router. It is repeated in every epoch.
    Subscribe {
        id: SubscriptionId,
        place: Place,
    },
    /// Confirms `Subscribe`. `is_late` means that the router may have routed messages in this epoch already.
    Subscribed {
        id: SubscriptionId,
        is_late: bool,
    },
    Unsubscribe {
        id: SubscriptionId,
        inode: u64,
    },
    /// Tells every member that the sender has repeated all its subscriptions in this epoch.
    Reported,
    /// Goes from the sender to the router.
    Send {
        token: Token,
        post: Post,
    },
    /// Goes from the router to each node with subscribers. `chosen` is the subscription for `Audience::One`.
    Deliver {
        sender: MemberNo,
        token: Token,
        post: Post,
        chosen: Option<SubscriptionId>,
    },
    /// Tells the sender how many `Delivered` to expect.
    Routed {
        token: Token,
        nodes: u32,
    },
    /// Tells the sender how many subscriptions of one node have the message or a gap in their queue.
    Delivered {
        token: Token,
        subscriptions: u32,
    },
}

impl MessageBody for Body {
    const KIND: u16 = MessageKind::Message as u16;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::common::testing::{assert_round_trips, assert_survives_corruption, encode, rejects};
    use crate::sync::messages::MessageProtocol;

    const PLACE: Place = Place { inode: 5, offset: 64, bytes: 8 };
    const TOKEN: Token = Token(9);

    fn post(payload: Vec<u8>) -> Post {
        Post { place: PLACE, audience: Audience::One, payload: Some(Payload(payload)) }
    }

    fn examples() -> Vec<Body> {
        let id = SubscriptionId(3);
        vec![
            Body::Subscribe { id, place: PLACE },
            Body::Subscribed { id, is_late: true },
            Body::Unsubscribe { id, inode: 5 },
            Body::Reported,
            Body::Send { token: TOKEN, post: post(vec![7]) },
            Body::Deliver { sender: MemberNo(2), token: TOKEN, post: post(vec![]), chosen: Some(id) },
            Body::Routed { token: TOKEN, nodes: 2 },
            Body::Delivered { token: TOKEN, subscriptions: 4 },
        ]
    }

    #[test]
    fn messages_have_the_documented_format() {
        let expected: [&[u8]; 8] = [
            &[11, 0, 3, 5, 64, 8],
            &[11, 1, 3, 1],
            &[11, 2, 3, 5],
            &[11, 3],
            &[11, 4, 9, 5, 64, 8, 1, 1, 1, 7],
            &[11, 5, 2, 9, 5, 64, 8, 1, 1, 0, 1, 3],
            &[11, 6, 9, 2],
            &[11, 7, 9, 4],
        ];
        assert_eq!(examples().into_iter().map(encode).collect::<Vec<_>>(), expected);
        assert_round_trips(examples());
    }

    #[test]
    fn oversized_and_corrupt_messages_are_harmless() {
        assert!(!rejects(Body::Send { token: TOKEN, post: post(vec![0; PAYLOAD_BYTES_MAX]) }));
        assert!(rejects(Body::Send { token: TOKEN, post: post(vec![0; PAYLOAD_BYTES_MAX + 1]) }));
        assert_survives_corruption::<MessageProtocol>(3, examples());
    }
}
