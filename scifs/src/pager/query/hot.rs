//! Collects the pages that move most from all members, for `scifs hot`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use scios::NodeId;
use scios::rpc::codec::{DecodeError, Message, Reader, Request, Writer};

use crate::coherence::{PageId, SegmentId};
use crate::pager::file::{generation_of, inode_of};
use crate::pager::limits::{HOT_EVENTS_MIN, HOT_QUERY_PAGES_MAX, HOT_REPLY_PAGES_MAX, QUERY_TIMEOUT};
use crate::pager::shard::{PageActivity, Shards};
use crate::peers::Peers;

/// Asks a member for its hottest pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HotQuery {
    pages_max: u16,
    /// Clear the counters first.
    reset: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HotReply(Vec<(PageId, PageActivity)>);

#[derive(Debug)]
pub struct HotPage {
    pub inode: u64,
    pub generation: u32,
    pub index: u32,
    pub nodes: Vec<(NodeId, PageActivity)>,
}

#[derive(Debug)]
pub struct HotPages {
    /// In ascending order of inode, generation and index.
    pub pages: Vec<HotPage>,
    /// Members that did not reply in time.
    pub silent: Vec<NodeId>,
}

/// Combines the replies of all members. Omits pages that were merely sent to many readers once. Blocks.
pub(crate) fn hot_pages(shards: &Shards, peers: &Peers, reset: bool) -> HotPages {
    let members = 1 + peers.roster().others().count();
    let query =
        HotQuery { pages_max: (HOT_QUERY_PAGES_MAX / members).min(HOT_REPLY_PAGES_MAX) as u16, reset };
    let local = (peers.local_id(), Some(query.evaluate(shards)));
    let (mut by_page, mut silent) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    for (node, reply) in peers.query(&query, &[], QUERY_TIMEOUT).into_iter().chain([local]) {
        silent.extend(reply.is_none().then_some(node));
        for (page, activity) in reply.into_iter().flat_map(|reply| reply.0) {
            by_page.entry(page).or_default().push((node, activity));
        }
    }
    by_page.retain(|_, nodes| nodes.iter().any(|(_, seen)| is_contended(seen)));
    let hot_page = |(page, nodes): (PageId, _)| HotPage {
        inode: inode_of(page),
        generation: generation_of(page),
        index: page.index,
        nodes,
    };
    HotPages { pages: by_page.into_iter().map(hot_page).collect(), silent }
}

/// Returns the inode and index of each page that this node has repeatedly fetched or sent diffs of.
pub(crate) fn local_hot_pages(shards: &Shards) -> Vec<(u64, u32, PageActivity)> {
    let pages = shards.hot_pages().into_iter().filter(|(_, seen)| is_contended(seen));
    pages.map(|(page, seen)| (inode_of(page), page.index, seen)).collect()
}

fn is_contended(seen: &PageActivity) -> bool {
    seen.received.max(seen.diffs) >= HOT_EVENTS_MIN
}

impl HotQuery {
    /// Computes this node's reply.
    pub(crate) fn evaluate(&self, shards: &Shards) -> HotReply {
        if self.reset {
            shards.reset_hot_pages();
        }
        let mut pages = shards.hot_pages();
        pages.sort_unstable_by_key(|(page, activity)| (Reverse(activity.events()), *page));
        pages.truncate(HOT_REPLY_PAGES_MAX.min(self.pages_max.into()));
        HotReply(pages)
    }
}

impl Request for HotQuery {
    type Reply = HotReply;
    const IDEMPOTENT: bool = true;
}

impl Message for HotQuery {
    const KIND: u16 = 270;
    const FENCED: bool = false;

    fn encode(&self, to: &mut Writer) {
        to.u16(self.pages_max);
        to.bool(self.reset);
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { pages_max: from.u16()?, reset: from.bool()? })
    }
}

impl Message for HotReply {
    const KIND: u16 = 271;
    const FENCED: bool = false;

    fn encode(&self, to: &mut Writer) {
        to.list("hot pages", &self.0, HOT_REPLY_PAGES_MAX, |to, (page, activity)| {
            to.u64(page.segment.0);
            for field in [page.index, activity.sent, activity.received, activity.diffs, activity.samples] {
                to.u32(field);
            }
            to.u64(activity.active.as_millis() as u64);
            to.u64(activity.idle.as_millis() as u64);
            to.bool(activity.changed.is_some());
            activity.changed.iter().flat_map(|mask| mask.iter()).for_each(|word| to.u64(*word));
        });
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let entry = |from: &mut Reader<'_>| {
            let page = PageId { segment: SegmentId(from.u64()?), index: from.u32()? };
            let mut activity = PageActivity {
                sent: from.u32()?,
                received: from.u32()?,
                diffs: from.u32()?,
                samples: from.u32()?,
                active: Duration::from_millis(from.u64()?),
                idle: Duration::from_millis(from.u64()?),
                changed: from.bool()?.then(|| Box::new([0; _])),
            };
            for word in activity.changed.iter_mut().flat_map(|mask| mask.iter_mut()) {
                *word = from.u64()?;
            }
            Ok((page, activity))
        };
        from.list("hot pages", HOT_REPLY_PAGES_MAX, entry).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use scios::limits::RPC_MESSAGE_BYTES_MAX;
    use scios::rpc::codec::decode;

    use super::*;

    fn encode(message: &impl Message) -> Vec<u8> {
        let mut writer = Writer::new();
        message.encode(&mut writer);
        writer.finish().unwrap().to_vec()
    }

    #[test]
    fn messages_have_the_documented_format_and_reject_invalid_fields() {
        let query = HotQuery { pages_max: 258, reset: true };
        assert_eq!((encode(&query), decode(&[2, 1, 1])), (vec![2, 1, 1], Ok(query)));
        assert!(decode::<HotQuery>(&[2, 1, 2]).is_err());

        let [active, idle] = [8, 9].map(Duration::from_millis);
        let changed = Some(Box::new([u64::MAX; _]));
        let activity = PageActivity { sent: 4, received: 5, diffs: 6, samples: 7, active, idle, changed };
        let entry = (PageId { segment: SegmentId(2), index: 3 }, activity);
        let fields = [1u32, 2, 0, 3, 4, 5, 6, 7, 8, 0, 9, 0].map(u32::to_le_bytes);
        let bytes = [fields.as_flattened(), &[1], &[255; 512]].concat();
        let reply = HotReply(vec![entry.clone()]);
        assert_eq!((&encode(&reply), decode(&bytes)), (&bytes, Ok(reply)));
        assert!(decode::<HotReply>(&bytes[..bytes.len() - 1]).is_err());
        assert!(encode(&HotReply(vec![entry; HOT_REPLY_PAGES_MAX])).len() < RPC_MESSAGE_BYTES_MAX);
    }
}
