//! Keeps the data of replicated files on several nodes. `DESIGN.md` describes the protocol.
//!
//! The engine is [`Job`]. It uses no threads, clocks or I/O, so the simulators run it on hosts of their own.
//! In a daemon, these modules drive it:
//!
//! - `service`: [`Replicator`], with its background threads and its RPC service.
//! - `driver`, `copy`: perform the engine's effects.
//!
//! Each module of the engine depends only on those listed after it, except that syncs take cuts:
//!
//! - `background`: the rounds of the background tasks.
//! - `evacuation`: prepares a node for its handover.
//! - `cut`: saves and restores the files that roll back consistently (`CUTS.md`).
//! - `participant`: a member's part in a cut.
//! - `flush`, `write_back`: copy dirty pages to the replicas of their extents, or from a client.
//! - `repair`: adds and replaces replicas.
//! - `replica`: the replica's side, which fetches and keeps pages.
//! - `job`: the steps that flushes and repairs have in common.
//! - `host`: the inputs and effects.
//! - `wire`, `limits`.

mod background;
mod copy;
mod cut;
mod driver;
mod evacuation;
mod flush;
mod host;
mod job;
mod limits;
#[cfg(feature = "mutations")]
mod mutation;
mod participant;
mod repair;
mod replica;
mod service;
mod wire;
mod write_back;

pub use driver::FencedUsers;
pub use host::{CutHost, DataPages, Host, MemberRole, PageData, Stage};
pub use job::{Failures, Job};
#[cfg(feature = "mutations")]
pub use mutation::Mutation;
pub use service::Replicator;
pub use wire::{
    CollectedPages, CutAction, CutReply, CutStep, Fetch, FetchReply, Outcome, PageRun, ReplicationError,
};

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
