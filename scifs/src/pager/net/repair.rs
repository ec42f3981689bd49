//! The messages that repair damaged spill blocks. See `../WIRE.md`.

use scios::limits::PAGE_BYTES;
use scios::rpc::codec::{DecodeError, Message, Reader, Request, Writer};
use serde::{Deserialize, Serialize};

use crate::coherence::{PageId, SegmentId};
use crate::pager::limits::SPILL_LOAD_PAGES_MAX;

pub(crate) type PageBytes = Box<[u8; PAGE_BYTES]>;

/// The contents that a page had when it was spilled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WantedCopy {
    pub(crate) page: PageId,
    pub(crate) checksum: u64,
}

/// Asks a member for its copies of some pages, provided that they have the given checksums.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CopyQuery(pub(crate) Vec<WantedCopy>);

/// The copies that the member has, in any order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CopyReply(pub(crate) Vec<PageBytes>);

/// Asks a member for the progress of its scrubs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ScrubQuery {
    /// Whether to request another scrub first.
    pub(crate) start: bool,
}

/// Counts the scrubs of a member. One is running while the numbers differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubProgress {
    pub requested: u64,
    pub completed: u64,
}

impl Message for CopyQuery {
    const KIND: u16 = 262;
    const FENCED: bool = false;

    fn encode(&self, to: &mut Writer) {
        to.list("pages", &self.0, SPILL_LOAD_PAGES_MAX, |to, wanted| {
            to.u64(wanted.page.segment.0);
            to.u32(wanted.page.index);
            to.u64(wanted.checksum);
        });
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let wanted = |from: &mut Reader<'_>| {
            let page = PageId { segment: SegmentId(from.u64()?), index: from.u32()? };
            Ok(WantedCopy { page, checksum: from.u64()? })
        };
        from.list("pages", SPILL_LOAD_PAGES_MAX, wanted).map(Self)
    }
}

impl Message for CopyReply {
    const KIND: u16 = 263;
    const FENCED: bool = false;

    fn encode(&self, to: &mut Writer) {
        to.list("pages", &self.0, SPILL_LOAD_PAGES_MAX, |to, bytes| to.raw(bytes.as_slice()));
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let page = |from: &mut Reader<'_>| {
            let mut bytes = Box::new([0; PAGE_BYTES]);
            bytes.copy_from_slice(from.raw(PAGE_BYTES)?);
            Ok(bytes)
        };
        from.list("pages", SPILL_LOAD_PAGES_MAX, page).map(Self)
    }
}

impl Request for CopyQuery {
    type Reply = CopyReply;
    const IDEMPOTENT: bool = true;
}

impl Message for ScrubQuery {
    const KIND: u16 = 264;
    const FENCED: bool = false;

    fn encode(&self, to: &mut Writer) {
        to.bool(self.start);
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { start: from.bool()? })
    }
}

impl Message for ScrubProgress {
    const KIND: u16 = 265;
    const FENCED: bool = false;

    fn encode(&self, to: &mut Writer) {
        to.u64(self.requested);
        to.u64(self.completed);
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { requested: from.u64()?, completed: from.u64()? })
    }
}

impl Request for ScrubQuery {
    type Reply = ScrubProgress;
    const IDEMPOTENT: bool = true;
}

#[cfg(test)]
mod tests {
    use scios::rpc::codec::decode;

    use super::*;

    #[test]
    fn messages_have_the_documented_format_and_limits() {
        let wanted = [7, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0];
        let list =
            |count: u32, item: &[u8]| [&count.to_le_bytes(), &item.repeat(count as usize)[..]].concat();
        let page = PageId { segment: SegmentId(7), index: 2 };
        assert_eq!(decode(&list(1, &wanted)), Ok(CopyQuery(vec![WantedCopy { page, checksum: 9 }])));
        assert!(decode::<CopyQuery>(&list(65, &wanted)).is_err());
        assert_eq!(decode(&list(1, &[5; PAGE_BYTES])), Ok(CopyReply(vec![Box::new([5; PAGE_BYTES])])));
        assert!(decode::<CopyReply>(&list(1, &[5; PAGE_BYTES - 1])).is_err());
        assert_eq!(decode(&[1]), Ok(ScrubQuery { start: true }));
        let progress = [3_u64, 2].map(u64::to_le_bytes).concat();
        assert_eq!(decode(&progress), Ok(ScrubProgress { requested: 3, completed: 2 }));
    }
}
