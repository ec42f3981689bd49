//! The messages between the coordinator of a cut and the members. See `../WIRE.md`.

use scifs_control::reports::checkpoint::CutId;
use scios::limits::PAGE_BYTES;
use scios::rpc::{Bounded, BoundedBytes, Request};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::limits::{BASES_MAX, EXTENTS_MAX};
use crate::pager::{Extent, Holding, PageMask, SnapshotError};
use crate::peers::MessageKind;

/// The most that a `Read` can ask for.
const READ_BYTES_MAX: usize = u8::MAX as usize * PAGE_BYTES;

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

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StepReply {
    pub(super) result: Result<Outcome, StepError>,
    /// The pages of a `Read`.
    #[serde(with = "BoundedBytes::<READ_BYTES_MAX>")]
    pub(super) data: Vec<u8>,
}

impl Request for StepRequest {
    const KIND: u16 = MessageKind::CutStep as u16;
    const IDEMPOTENT: bool = false;
    type Reply = StepReply;
}

#[cfg(test)]
mod tests {
    use scios::rpc::codec::from_bytes;

    use super::*;

    #[test]
    fn messages_have_their_documented_encoding_and_limits() {
        let extent = Extent { inode: 7, generation: 1, index: 2 };
        let step = Step::Skip(vec![(extent, PageMask::of_range(extent, 1025..1027))]);
        let bytes = [9, 7, 1, 7, 1, 2, 6, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(from_bytes(&bytes), Ok(StepRequest { cut: CutId(9), step }));
        assert_eq!(from_bytes(&[0, 0, 1, 5]), Ok(StepReply { result: Ok(Outcome::Done), data: vec![5] }));
        let [held, changed, holes] = [1, 2, 3].map(|pages| PageMask::of_range(extent, 1024..1024 + pages));
        let result = Ok(Outcome::Inventory(vec![(extent, Holding { held, changed, holes })]));
        let masks = [1, 3, 7].map(|word| [word, 0, 0, 0, 0, 0, 0, 0]).concat();
        let bytes = [&[0, 3, 1, 7, 1, 2], &masks[..], &[0]].concat();
        assert_eq!(from_bytes(&bytes), Ok(StepReply { result, data: Vec::new() }));
        assert_eq!(
            from_bytes(&[1, 3, 0]),
            Ok(StepReply { result: Err(StepError::Thawed), data: Vec::new() })
        );
        // An unknown step, and too many bases.
        for bytes in [&[9, 11][..], &[9, 3, 0, 5, 1, 2, 3, 4, 5]] {
            assert!(from_bytes::<StepRequest>(bytes).is_err());
        }
    }
}
