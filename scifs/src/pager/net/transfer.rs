//! The messages with which a long grant is written from frame to frame. `pager/WIRE.md` specifies the format.

use scios::rpc::codec::{DecodeError, Message as Wire, Reader, Writer};
use scios::verbs::Remote;

use super::wire::{get_grant, get_page, put_grant, put_page};
use crate::coherence::limits::EXTENT_PAGES;
use crate::coherence::{Data, Epoch, Grant};
use crate::pager::file::Run;
use crate::pager::limits::TRANSFER_PIECE_PAGES_MIN;
use crate::peers::MessageKind;

const TARGETS_MAX: usize = EXTENT_PAGES as usize / TRANSFER_PIECE_PAGES_MIN;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transfer {
    pub(crate) epoch: Epoch,
    pub(crate) run: Run,
    /// The supplier's shard numbers its transfers, because a run may be granted again while an old key is in
    /// flight.
    pub(crate) number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TransferMessage {
    pub(crate) transfer: Transfer,
    pub(crate) step: TransferStep,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TransferStep {
    /// The supplier asks where to write the run.
    Announce,
    /// The requester has opened its frames. An empty list is a refusal.
    Keys(Vec<Target>),
    /// The supplier has written the run, and grants it.
    Written(Grant),
    /// The supplier will not use the keys. Ordinary grants follow.
    Cancel,
}

/// Consecutive frames of the requester.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) remote: Remote,
    pub(crate) pages: u16,
}

impl Wire for TransferMessage {
    const KIND: u16 = MessageKind::Transfer as u16;
    /// The shard checks the epoch of its engine.
    const EPOCH_BOUND: bool = false;

    fn encode(&self, to: &mut Writer) {
        to.u64(self.transfer.epoch.0);
        put_page(to, self.transfer.run.first);
        to.u16(self.transfer.run.pages);
        to.u64(self.transfer.number);
        match &self.step {
            TransferStep::Announce => to.u8(0),
            TransferStep::Keys(targets) => {
                to.u8(1);
                to.list("targets", targets, TARGETS_MAX, |to, target| {
                    to.u64(target.remote.address);
                    to.u32(target.remote.key);
                    to.u16(target.pages);
                });
            }
            TransferStep::Written(grant) => {
                to.u8(2);
                put_grant(to, grant);
            }
            TransferStep::Cancel => to.u8(3),
        }
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let epoch = Epoch(from.u64()?);
        let run = Run { first: get_page(from)?, pages: from.u16()? };
        if run.pages == 0 || run.first.offset_in_extent(u32::from(run.pages) - 1).is_none() {
            return Err(DecodeError::Invalid { what: "page run", value: run.pages.into() });
        }
        let transfer = Transfer { epoch, run, number: from.u64()? };
        let step = match from.u8()? {
            0 => TransferStep::Announce,
            1 => TransferStep::Keys(get_targets(from, run)?),
            2 => match get_grant(from)? {
                grant @ Grant { data: Data::Carried, .. } => TransferStep::Written(grant),
                Grant { data, .. } => {
                    return Err(DecodeError::Invalid { what: "written data", value: data as u64 });
                }
            },
            3 => TransferStep::Cancel,
            other => return Err(DecodeError::Invalid { what: "transfer step", value: other.into() }),
        };
        Ok(Self { transfer, step })
    }
}

fn get_targets(from: &mut Reader<'_>, run: Run) -> Result<Vec<Target>, DecodeError> {
    let targets = from.list("targets", TARGETS_MAX, |from| {
        Ok(Target { remote: Remote { address: from.u64()?, key: from.u32()? }, pages: from.u16()? })
    })?;
    let pages = targets.iter().map(|target| u64::from(target.pages)).sum();
    if !targets.is_empty() && pages != u64::from(run.pages) {
        return Err(DecodeError::Invalid { what: "pages of the targets", value: pages });
    }
    Ok(targets)
}

#[cfg(test)]
mod tests {
    use scios::rpc::codec::decode;

    use super::*;
    use crate::coherence::{Confirm, Mode, PageId, SegmentId};

    const GRANT: Grant =
        Grant { mode: Mode::Write, data: Data::Carried, acks: 3, version: 4, confirm: Confirm::None };
    const TARGET: Target = Target { remote: Remote { address: 6, key: 7 }, pages: 40 };

    fn encoded(pages: u16, step: TransferStep) -> Vec<u8> {
        let run = Run { first: PageId { segment: SegmentId(2), index: 3 }, pages };
        let mut writer = Writer::new();
        TransferMessage { transfer: Transfer { epoch: Epoch(1), run, number: 5 }, step }.encode(&mut writer);
        writer.finish().unwrap().to_vec()
    }

    #[test]
    fn steps_match_their_golden_bytes() {
        let header =
            [1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 40, 0, 5, 0, 0, 0, 0, 0, 0, 0];
        for (step, rest) in [
            (TransferStep::Announce, vec![0]),
            (TransferStep::Keys(vec![]), vec![1, 0, 0, 0, 0]),
            (
                TransferStep::Keys(vec![TARGET]),
                vec![1, 1, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 40, 0],
            ),
            (TransferStep::Written(GRANT), vec![2, 1, 2, 3, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0]),
            (TransferStep::Cancel, vec![3]),
        ] {
            let bytes = encoded(40, step.clone());
            assert_eq!(bytes, [&header[..], &rest].concat());
            assert_eq!(decode::<TransferMessage>(&bytes).unwrap().step, step);
        }
    }

    #[test]
    fn inconsistent_transfers_are_rejected() {
        for bytes in [
            encoded(0, TransferStep::Announce),
            encoded(510, TransferStep::Announce),
            encoded(41, TransferStep::Keys(vec![TARGET])),
            encoded(40, TransferStep::Written(Grant { data: Data::Omitted, ..GRANT })),
        ] {
            assert!(decode::<TransferMessage>(&bytes).is_err());
        }
    }
}
