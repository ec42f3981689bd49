//! Identifiers of futex words, barriers, queue positions, barrier rounds and their parties.

use std::borrow::Cow;
use std::fmt;

use scios::rpc::codec::Bounded;
use serde::{Deserialize, Serialize};

use super::limits::NAME_BYTES_MAX;
use crate::peers::{Epoch, MemberNo};
use crate::sync::common::mix;

pub use crate::sync::common::Token;
pub use crate::sync::common::WaiterId;

/// Identifies a wait queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Key {
    Word(FutexWord),
    Barrier(BarrierName),
}

/// The location of a futex word in a file. The offset is aligned to the word's width.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FutexWord {
    pub inode: u64,
    pub offset: u64,
}

/// A non-empty barrier name, padded with zeros. Each user has a separate set of names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "UnpaddedName", try_from = "UnpaddedName")]
pub struct BarrierName {
    uid: u32,
    padded: [u8; NAME_BYTES_MAX],
}

/// The wire format of a [`BarrierName`].
#[derive(Serialize, Deserialize)]
struct UnpaddedName {
    uid: u32,
    #[serde(with = "Bounded::<NAME_BYTES_MAX>")]
    text: Vec<u8>,
}

/// A waiter's position in the FIFO order. The queue owner assigns it once, and it survives epoch changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ticket {
    pub epoch: Epoch,
    pub number: u64,
}

/// Uniquely identifies one release of a barrier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Round {
    pub epoch: Epoch,
    pub number: u64,
}

/// A released round of a particular barrier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RoundId {
    pub(super) key: Key,
    pub(super) round: Round,
}

/// The participants that met in one round of a barrier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Group {
    pub(super) key: Key,
    /// `None` for the round that local waiters are queued for.
    pub(super) round: Option<Round>,
}

impl Group {
    pub(super) fn queued(key: Key) -> Self {
        Self { key, round: None }
    }

    pub(super) fn of(id: RoundId) -> Self {
        Self { key: id.key, round: Some(id.round) }
    }
}

/// A process that uses a barrier, as described in its arrivals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Participant {
    /// The token of its first arrival.
    pub id: Token,
    pub last_round: Option<Round>,
}

/// One arrival in a barrier round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Party {
    pub waiter: WaiterId,
    /// The ID of the participant, unless the arrival is anonymous.
    pub participant: Option<Token>,
}

impl Party {
    pub(super) fn participant_id(&self) -> Option<WaiterId> {
        Some(WaiterId { node: self.waiter.node, token: self.participant? })
    }
}

impl BarrierName {
    /// Returns `None` if the name is empty or too long.
    pub fn new(uid: u32, text: &str) -> Option<Self> {
        Self::from_bytes(uid, text.as_bytes())
    }

    pub fn uid(&self) -> u32 {
        self.uid
    }

    pub fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(self.padded.split(|byte| *byte == 0).next().unwrap_or_default())
    }

    fn from_bytes(uid: u32, name: &[u8]) -> Option<Self> {
        let mut padded = [0; NAME_BYTES_MAX];
        padded.get_mut(..name.len())?.copy_from_slice(name);
        (padded.first() != Some(&0)).then_some(Self { uid, padded })
    }
}

impl From<BarrierName> for UnpaddedName {
    fn from(BarrierName { uid, padded }: BarrierName) -> Self {
        let len = padded.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        Self { uid, text: padded.into_iter().take(len).collect() }
    }
}

impl TryFrom<UnpaddedName> for BarrierName {
    type Error = &'static str;

    fn try_from(name: UnpaddedName) -> Result<Self, Self::Error> {
        Self::from_bytes(name.uid, &name.text).ok_or("empty barrier name")
    }
}

impl Key {
    /// Returns the hash that selects the queue owner. All nodes must agree on it, so it is part of the
    /// protocol.
    pub(super) fn hash(&self) -> u64 {
        match self {
            Self::Word(FutexWord { inode, offset }) => mix(mix(0x776f_7264, *inode), *offset),
            Self::Barrier(name) => {
                let words = name
                    .padded
                    .chunks(8)
                    .map(|chunk| chunk.iter().fold(0, |w, byte| w << 8 | u64::from(*byte)));
                words.fold(0x6261_7272, mix)
            }
        }
    }
}

impl fmt::Debug for BarrierName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{:?}", self.uid, self.text())
    }
}

/// Returns the set of nodes that host `parties`.
pub(super) fn nodes(parties: &[Party]) -> std::collections::BTreeSet<MemberNo> {
    parties.iter().map(|party| party.waiter.node).collect()
}
