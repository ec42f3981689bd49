//! The messages between the coordinator of a cut and the members. See `../WIRE.md`.

use std::ops::RangeInclusive;

use scios::rpc::codec::{Bounded, DecodeError, Message, Reader, Request, Writer};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::limits::{BASES_MAX, EXTENTS_MAX};
use crate::checkpoint::source::CutId;
use crate::namespace::rpc;
use crate::pager::{Extent, Holding, PageMask, SnapshotError};

pub(super) const KINDS: RangeInclusive<u16> = 352..=367;

pub(super) type Pages = Vec<(Extent, PageMask)>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StepRequest {
    pub(super) cut: CutId,
    pub(super) step: Step,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    Begin,
    Protect,
    Freeze {
        timeout_ms: u32,
    },
    Arm {
        base: Option<u64>,
        /// The coordinator's earlier cuts that it may still use as a base.
        #[serde(with = "Bounded::<BASES_MAX>")]
        keep: Vec<u64>,
    },
    Seal,
    Thaw {
        epoch: u64,
    },
    /// Lists the next extents of the member's snapshot.
    Inventory,
    Skip(#[serde(with = "Bounded::<EXTENTS_MAX>")] Pages),
    /// Reads this many pages of the member's choice.
    Read(u8),
    Renew,
    End,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Outcome {
    Done,
    Protected(u64),
    Armed { has_base: bool },
    Inventory(#[serde(with = "Bounded::<EXTENTS_MAX>")] Vec<(Extent, Holding)>),
    Read(#[serde(with = "Bounded::<EXTENTS_MAX>")] Pages),
}

/// Why a step failed. The messages follow the name of the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub(super) enum StepError {
    #[error("takes part in another checkpoint")]
    Busy,
    #[error("is joining or leaving the cluster")]
    NotServing,
    #[error("has ended it after a timeout")]
    Ended,
    #[error("could not pause its writers in time")]
    Thawed,
    #[error("has seen a change of membership")]
    EpochChanged,
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct StepReply {
    pub(super) result: Result<Outcome, StepError>,
    /// The pages of a `Read`.
    pub(super) data: Vec<u8>,
}

rpc!(StepRequest = 352);

impl Message for StepReply {
    const KIND: u16 = 353;
    const FENCED: bool = false;

    fn encode(&self, to: &mut Writer) {
        to.serialize(&self.result);
        to.raw(&self.data);
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { result: from.deserialize()?, data: from.rest().to_vec() })
    }
}

impl Request for StepRequest {
    type Reply = StepReply;
    const IDEMPOTENT: bool = false;
}

#[cfg(test)]
mod tests {
    use scios::rpc::codec::decode;

    use super::*;

    #[test]
    fn messages_have_their_documented_encoding_and_limits() {
        let extent = Extent { inode: 7, generation: 1, index: 2 };
        let step = Step::Skip(vec![(extent, PageMask::of_range(extent, 1025..1027))]);
        let bytes = [9, 7, 1, 7, 1, 2, 6, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(decode(&bytes), Ok(StepRequest { cut: CutId(9), step }));
        assert_eq!(decode(&[0, 0, 5]), Ok(StepReply { result: Ok(Outcome::Done), data: vec![5] }));
        let [held, changed, holes] = [1, 2, 3].map(|pages| PageMask::of_range(extent, 1024..1024 + pages));
        let result = Ok(Outcome::Inventory(vec![(extent, Holding { held, changed, holes })]));
        let masks = [1, 3, 7].map(|word| [word, 0, 0, 0, 0, 0, 0, 0]).concat();
        let bytes = [&[0, 3, 1, 7, 1, 2], &masks[..]].concat();
        assert_eq!(decode(&bytes), Ok(StepReply { result, data: Vec::new() }));
        assert_eq!(decode(&[1, 3]), Ok(StepReply { result: Err(StepError::Thawed), data: Vec::new() }));
        // An unknown step, and too many bases.
        for bytes in [&[9, 11][..], &[9, 3, 0, 5, 1, 2, 3, 4, 5]] {
            assert!(decode::<StepRequest>(bytes).is_err());
        }
    }
}
