//! The production namespace with one file, whose first extent stands for all pages of a model.

use std::cell::Cell;
use std::hash::{Hash, Hasher};
use std::ops::RangeInclusive;
use std::sync::Arc;

use scifs::coherence::{Epoch, ExtentId, PageId, Replicas, SegmentId, Unwitnessed, View};
use scifs::namespace::replicas::{FileExtent, Replica};
use scifs::namespace::{Command, Namespace, NewInode, RootAttrs, Time};
use scifs_control::files::{Consistency, Inode, ROOT, Rollback};
use scios::limits::PAGE_BYTES;

use crate::model::fingerprint::fingerprint;

pub(crate) const FILE: Inode = ROOT + 1;
pub(crate) const NOW: Time = Time { seconds: 0, nanos: 0 };
pub(super) const FILE_BYTES: u64 = 2048 * PAGE_BYTES as u64;
pub(super) const EXTENT: FileExtent = FileExtent { inode: FILE, index: 0 };

/// Each segment of a model has this many consecutive pages of the file.
const SEGMENT_PAGES: u32 = 16;

pub(super) fn index_of(page: PageId) -> u32 {
    assert!(page.index < SEGMENT_PAGES);
    page.segment.0 as u32 * SEGMENT_PAGES + page.index
}

pub(super) fn page_at(index: u32) -> PageId {
    PageId { segment: SegmentId((index / SEGMENT_PAGES).into()), index: index % SEGMENT_PAGES }
}

/// Creates a namespace that contains `FILE`.
pub(crate) fn namespace_with_file(replicas: u8, rollback: Rollback) -> Namespace {
    let mut namespace = Namespace::new(&RootAttrs { uid: 0, gid: 0, mode: 0o755, now: NOW });
    let kind = NewInode::File {
        consistency: Consistency::Strict,
        address: None,
        size: FILE_BYTES,
        delegate: None,
        replicas,
        rollback,
    };
    let create = Command::Create { parent: ROOT, name: b"f".into(), kind, mode: 0, uid: 0, gid: 0, now: NOW };
    namespace.apply(1, &create).result.expect("the file can be created");
    namespace
}

/// One version of the namespace, which is cheap to copy and to hash.
#[derive(Clone, Debug)]
pub(super) struct Table {
    namespace: Arc<Namespace>,
    hash: u64,
    is_recoverable: bool,
}

impl Table {
    pub(super) fn new(replicas: u8) -> Self {
        let namespace = Arc::new(namespace_with_file(replicas, Rollback::Pages));
        Self { namespace, hash: 0, is_recoverable: replicas > 1 }
    }

    pub(super) fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    pub(super) fn replicas(&self) -> &[Replica] {
        self.namespace.replicas().of_extent(EXTENT)
    }

    pub(super) fn is_recoverable(&self) -> bool {
        self.is_recoverable
    }

    /// Applies a log entry. `apply` gets its index.
    pub(super) fn append<T>(&mut self, apply: impl FnOnce(&mut Namespace, u64) -> T) -> T {
        let index = self.namespace.applied() + 1;
        let result = apply(Arc::make_mut(&mut self.namespace), index);
        // Log indexes are left out, so that the order of unrelated commands does not multiply the states.
        let table = self.namespace.replicas();
        let states: Vec<_> =
            self.replicas().iter().map(|replica| (replica.member, replica.state as u8)).collect();
        let writers: Vec<_> = table.writers(FILE).collect();
        self.hash = fingerprint(&(states, writers, table.resync(FILE).is_some()));
        self.is_recoverable = table.is_recoverable(EXTENT);
        result
    }

    /// Makes [`FromTable`] answer from this table.
    pub(super) fn publish(&self, unwitnessed_since: Option<Epoch>) {
        IS_RECOVERABLE.set(self.is_recoverable);
        UNWITNESSED_SINCE.set(unwitnessed_since);
    }
}

impl Hash for Table {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.hash.hash(hasher);
    }
}

thread_local! {
    /// Set before each input, so that it is not part of an engine's state.
    static IS_RECOVERABLE: Cell<bool> = const { Cell::new(false) };
    static UNWITNESSED_SINCE: Cell<Option<Epoch>> = const { Cell::new(None) };
}

/// Answers a coherence engine from the table of the cluster that it runs in.
#[derive(Clone, Copy, Debug)]
pub(in crate::model) struct FromTable;

impl Replicas for FromTable {
    fn is_recoverable(&self, _: ExtentId, _: &View) -> bool {
        IS_RECOVERABLE.get()
    }

    fn first_unwitnessed(&self, extents: RangeInclusive<ExtentId>) -> Option<Unwitnessed> {
        Some(Unwitnessed { extent: *extents.start(), since: UNWITNESSED_SINCE.get()? })
    }
}
