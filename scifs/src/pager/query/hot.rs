//! Collects the pages that move most from all members, for `scifs hot`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use scios::NodeId;
use scios::rpc::{Bounded, Request};
use serde::{Deserialize, Serialize};

use super::Queries;
use crate::coherence::PageId;
use crate::pager::file::{generation_of, inode_of};
use crate::pager::limits::{HOT_EVENTS_MIN, HOT_QUERY_PAGES_MAX, HOT_REPLY_PAGES_MAX, QUERY_TIMEOUT};
use crate::pager::shard::{PageActivity, Shards};
use crate::peers::MessageKind;

/// Asks a member for its hottest pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HotQuery {
    pages_max: u16,
    /// Clear the counters first.
    reset: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HotReply(#[serde(with = "Bounded::<HOT_REPLY_PAGES_MAX>")] Vec<(PageId, PageActivity)>);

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

impl Queries {
    /// Returns the pages that move most between members. With `reset`, clears all counters first. Blocks.
    pub fn hot_pages(&self, reset: bool) -> HotPages {
        let members = 1 + self.peers.roster().others().count();
        let pages_max = (HOT_QUERY_PAGES_MAX / members).min(HOT_REPLY_PAGES_MAX) as u16;
        let query = HotQuery { pages_max, reset };
        let local = query.evaluate(self.shards());
        let mut replies = self.peers.query(&query, &[], QUERY_TIMEOUT);
        replies.push((self.peers.local_id(), Some(local)));

        let mut by_page = BTreeMap::<_, Vec<_>>::new();
        let mut silent = Vec::new();
        for (node, reply) in replies {
            let Some(HotReply(pages)) = reply else {
                silent.push(node);
                continue;
            };
            for (page, activity) in pages {
                by_page.entry(page).or_default().push((node, activity));
            }
        }

        let mut pages = Vec::new();
        for (page, nodes) in by_page {
            // Omit a page that was merely sent to many readers once.
            if nodes.iter().any(|(_, seen)| is_contended(seen)) {
                let generation = generation_of(page);
                pages.push(HotPage { inode: inode_of(page), generation, index: page.index, nodes });
            }
        }
        HotPages { pages, silent }
    }

    /// Returns the inode and index of each page that this node has repeatedly fetched or sent diffs of.
    pub fn local_hot_pages(&self) -> Vec<(u64, u32, PageActivity)> {
        let pages = self.shards().hot_pages().into_iter().filter(|(_, seen)| is_contended(seen));
        pages.map(|(page, seen)| (inode_of(page), page.index, seen)).collect()
    }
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
    const KIND: u16 = MessageKind::HotQuery as u16;
    const IDEMPOTENT: bool = true;
    type Reply = HotReply;
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use scios::limits::RPC_MESSAGE_BYTES_MAX;
    use scios::rpc::codec::{from_bytes, to_bytes};

    use super::*;
    use crate::coherence::SegmentId;

    #[test]
    fn messages_have_the_documented_format_and_reject_invalid_fields() {
        let query = HotQuery { pages_max: 258, reset: true };
        assert_eq!(to_bytes(&query), Ok(vec![0x82, 2, 1]));
        assert_eq!(from_bytes(&[0x82, 2, 1]), Ok(query));
        assert!(from_bytes::<HotQuery>(&[0x82, 2, 2]).is_err());

        let active = Duration::new(8, 9);
        let idle = Duration::new(10, 11);
        let changed = Some(Box::new([u64::MAX; _]));
        let activity = PageActivity { sent: 4, received: 5, diffs: 6, samples: 7, active, idle, changed };
        let entry = (PageId { segment: SegmentId(2), index: 3 }, activity);
        let fields = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11];
        let word = [255, 255, 255, 255, 255, 255, 255, 255, 255, 1];
        let bytes = [&fields[..], &[1, 64], &word.repeat(64)].concat();
        let reply = HotReply(vec![entry.clone()]);
        assert_eq!(to_bytes(&reply).unwrap(), bytes);
        assert_eq!(from_bytes(&bytes), Ok(reply));
        assert!(from_bytes::<HotReply>(&bytes[..bytes.len() - 1]).is_err());
        let short_mask = [&fields[..], &[1, 63], &word.repeat(63)].concat();
        assert!(from_bytes::<HotReply>(&short_mask).is_err());
        assert!(to_bytes(&HotReply(vec![entry; HOT_REPLY_PAGES_MAX])).unwrap().len() < RPC_MESSAGE_BYTES_MAX);
    }
}
