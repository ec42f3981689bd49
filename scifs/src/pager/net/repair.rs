//! The messages that repair damaged spill blocks. See `../WIRE.md`.

use scifs_control::reports::damage::ScrubProgress;
use scios::limits::PAGE_BYTES;
use scios::rpc::{Bounded, Request};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::coherence::PageId;
use crate::pager::limits::SPILL_LOAD_PAGES_MAX;
use crate::peers::MessageKind;

pub(crate) type PageBytes = Box<[u8; PAGE_BYTES]>;

/// The contents that a page had when it was spilled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WantedCopy {
    pub(crate) page: PageId,
    pub(crate) checksum: u64,
}

/// Asks a member for its copies of some pages, provided that they have the given checksums.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopyQuery(#[serde(with = "Bounded::<SPILL_LOAD_PAGES_MAX>")] pub(crate) Vec<WantedCopy>);

/// The copies that the member has, in any order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopyReply(#[serde(with = "Bounded::<SPILL_LOAD_PAGES_MAX>")] pub(crate) Vec<PageCopy>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PageCopy(pub(crate) PageBytes);

/// Asks a member for the progress of its scrubs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScrubQuery {
    /// Whether to request another scrub first.
    pub(crate) start: bool,
}

impl Request for CopyQuery {
    const KIND: u16 = MessageKind::CopyQuery as u16;
    const IDEMPOTENT: bool = true;
    type Reply = CopyReply;
}

impl Request for ScrubQuery {
    const KIND: u16 = MessageKind::ScrubQuery as u16;
    const IDEMPOTENT: bool = true;
    type Reply = ScrubProgress;
}

impl Serialize for PageCopy {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(self.0.as_slice())
    }
}

impl<'de> Deserialize<'de> for PageCopy {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let bytes = <&[u8]>::deserialize(from)?;
        let page = bytes.try_into().map_err(|_| de::Error::invalid_length(bytes.len(), &"one page"))?;
        Ok(Self(Box::new(page)))
    }
}

#[cfg(test)]
mod tests {
    use scios::rpc::codec::from_bytes;

    use super::*;
    use crate::coherence::SegmentId;

    #[test]
    fn messages_have_the_documented_format_and_limits() {
        let list = |count: u8, item: &[u8]| [vec![count], item.repeat(count.into())].concat();
        let page = PageId { segment: SegmentId(7), index: 2 };
        assert_eq!(from_bytes(&list(1, &[7, 2, 9])), Ok(CopyQuery(vec![WantedCopy { page, checksum: 9 }])));
        assert!(from_bytes::<CopyQuery>(&list(65, &[7, 2, 9])).is_err());
        let copy = [&[0x80, 0x20][..], &[5; PAGE_BYTES]].concat();
        assert_eq!(from_bytes(&list(1, &copy)), Ok(CopyReply(vec![PageCopy(Box::new([5; PAGE_BYTES]))])));
        let short_copy = [&[0xff, 0x1f][..], &[5; PAGE_BYTES - 1]].concat();
        assert!(from_bytes::<CopyReply>(&list(1, &short_copy)).is_err());
        assert_eq!(from_bytes(&[1]), Ok(ScrubQuery { start: true }));
        assert_eq!(from_bytes(&[3, 2]), Ok(ScrubProgress { requested: 3, completed: 2 }));
    }
}
