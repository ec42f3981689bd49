//! Keeps the data of replicated files on several nodes. `DESIGN.md` describes the protocol.
//!
//! Each module depends only on those listed after it, except that syncs and cuts consist of flushes:
//!
//! - `service`: [`Replicator`], with its background threads and its RPC service.
//! - `flush`: copies dirty pages to the replicas of their extents.
//! - `cut`: saves and restores the files that roll back consistently (`CUTS.md`).
//! - `participant`: a member's part in a cut.
//! - `repair`: adds and replaces replicas.
//! - `job`: the steps that flushes and repairs have in common.
//! - `store`: the replica's side, which fetches and keeps pages.
//! - `wire`, `limits`.

mod cut;
mod flush;
mod job;
mod limits;
mod participant;
mod repair;
mod service;
mod store;
mod wire;
mod write_back;

pub use participant::FencedUsers;
pub use service::Replicator;
pub use wire::ReplicationError;

use std::ops::RangeInclusive;

use crate::coherence::{ExtentId, PageId, Replicas, Unwitnessed};
use crate::namespace::replicas::FileExtent;
use crate::namespace::{FilePage, NamespaceClient};
use crate::pager::{generation_of, inode_of, segment};
use crate::peers::View;

/// The namespace applies a change of members before the pager does, so it already reflects `view`.
impl Replicas for NamespaceClient {
    fn is_recoverable(&self, extent: ExtentId, _: &View) -> bool {
        let extent = FileExtent::new(inode_of(extent.first()), extent.index);
        self.read(|namespace| namespace.replicas().is_recoverable(extent))
    }

    fn first_unwitnessed(&self, extents: RangeInclusive<ExtentId>) -> Option<Unwitnessed> {
        let in_file = |page: PageId| FilePage {
            inode: inode_of(page),
            generation: generation_of(page),
            index: page.index,
        };
        let pages = in_file(extents.start().first())..=in_file(extents.end().last());
        let (page, since) = self.read(|namespace| namespace.first_unwitnessed(pages))?;
        let page = PageId { segment: segment(page.inode, page.generation), index: page.index };
        Some(Unwitnessed { extent: page.extent(), since })
    }
}
