//! One node of the FUSE baseline: the pages of one file, their coherence states, and one file lock. A page
//! that is not held locally is held by the peer.
//!
//! The workload must be single-threaded. A node stays locked while it waits for its peer, so simultaneous
//! requests in both directions would deadlock.

use std::io;
use std::ops::Range;
use std::sync::OnceLock;

use fuser::{INodeNo, Notifier};
use parking_lot::Mutex;

use super::link::Link;
use crate::sweep::PAGE_BYTES;
use crate::wire::{RequestHandler, RequestKind, byte_range};

/// The inode of the only file.
pub(super) const FILE: INodeNo = INodeNo(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PageState {
    Invalid,
    Shared,
    Exclusive,
}

#[derive(Clone, Copy, Debug)]
struct Page {
    state: PageState,
    /// Whether the page may be in the kernel's page cache.
    cached: bool,
}

pub(super) struct Node {
    inner: Mutex<Inner>,
    // Both are set during startup, before the mount is used.
    pub(super) link: OnceLock<Link>,
    pub(super) notifier: OnceLock<Notifier>,
}

struct Inner {
    pages: Vec<Page>,
    bytes: Vec<u8>,
    /// Number of writable file handles.
    writers: usize,
    lock: bool,
}

fn not_connected() -> io::Error {
    io::ErrorKind::NotConnected.into()
}

impl Node {
    /// Creates a node. The first node initially owns all pages and the lock.
    pub(super) fn new(pages: usize, first: bool) -> Self {
        let state = if first { PageState::Exclusive } else { PageState::Invalid };
        let inner = Inner {
            pages: vec![Page { state, cached: false }; pages],
            bytes: vec![0; pages * PAGE_BYTES],
            writers: 0,
            lock: first,
        };
        Self { inner: Mutex::new(inner), link: OnceLock::new(), notifier: OnceLock::new() }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.inner.lock().bytes.len() as u64
    }

    pub(super) fn opened(&self) {
        self.inner.lock().writers += 1;
    }

    pub(super) fn closed(&self) {
        self.inner.lock().writers -= 1;
    }

    /// Fetches the range and passes its data to `respond`. While the file is open for writing, page-cache
    /// fills need exclusive ownership, because FUSE does not report stores to mapped pages.
    pub(super) fn read(
        &self,
        bytes: Range<usize>,
        from_cache: bool,
        respond: impl FnOnce(&[u8]),
    ) -> io::Result<()> {
        let mut inner = self.inner.lock();
        let bytes = bytes.start.min(inner.bytes.len())..bytes.end.min(inner.bytes.len());
        let run = bytes.start / PAGE_BYTES..bytes.end.div_ceil(PAGE_BYTES);
        let wanted = if from_cache && inner.writers > 0 { PageState::Exclusive } else { PageState::Shared };
        self.acquire(&mut inner, run.clone(), wanted)?;
        if from_cache {
            inner.pages.get_mut(run).into_iter().flatten().for_each(|page| page.cached = true);
        }
        respond(inner.bytes.get(bytes).unwrap_or_default());
        Ok(())
    }

    /// Handles write(2) or writeback. Pages under writeback are already held exclusively.
    pub(super) fn write(&self, offset: usize, data: &[u8], from_cache: bool) -> io::Result<()> {
        let mut inner = self.inner.lock();
        let end = offset.saturating_add(data.len());
        if !from_cache {
            self.acquire(&mut inner, offset / PAGE_BYTES..end.div_ceil(PAGE_BYTES), PageState::Exclusive)?;
        }
        inner.bytes.get_mut(offset..end).ok_or(io::ErrorKind::FileTooLarge)?.copy_from_slice(data);
        Ok(())
    }

    pub(super) fn lock(&self) -> io::Result<()> {
        let mut inner = self.inner.lock();
        if !inner.lock {
            self.link.get().ok_or_else(not_connected)?.request(RequestKind::Lock, &(0..0), &mut [])?;
            inner.lock = true;
        }
        Ok(())
    }

    /// Brings all pages of `run` to at least the `wanted` state, batching adjacent pages.
    fn acquire(&self, inner: &mut Inner, run: Range<usize>, wanted: PageState) -> io::Result<()> {
        let mut next = run.start;
        while next < run.end {
            let rest = inner.pages.get(next..run.end).ok_or(io::ErrorKind::FileTooLarge)?;
            let Some(first) = rest.first() else { break };
            let state = first.state;
            let same = rest.iter().take_while(|page| page.state == state).count();
            if state < wanted {
                self.fetch(inner, next..next + same, state, wanted)?;
            }
            next += same;
        }
        Ok(())
    }

    fn fetch(
        &self,
        inner: &mut Inner,
        run: Range<usize>,
        state: PageState,
        wanted: PageState,
    ) -> io::Result<()> {
        let kind = match (state, wanted) {
            (PageState::Invalid, PageState::Shared) => RequestKind::GetShared,
            (PageState::Invalid, _) => RequestKind::GetExclusive,
            _ => RequestKind::Upgrade,
        };
        let into = inner.bytes.get_mut(byte_range(&run)).unwrap_or_default();
        let into = if kind.carries_pages() { into } else { &mut [] };
        self.link.get().ok_or_else(not_connected)?.request(kind, &run, into)?;
        inner.pages.get_mut(run).into_iter().flatten().for_each(|page| page.state = wanted);
        Ok(())
    }

    /// Returns whether the request requires a page-cache invalidation. Sharing a shared page does not.
    fn needs_invalidation(&self, kind: RequestKind, run: &Range<usize>) -> bool {
        let inner = self.inner.lock();
        let mut pages = inner.pages.get(run.clone()).into_iter().flatten();
        pages
            .any(|page| page.cached && (kind != RequestKind::GetShared || page.state == PageState::Exclusive))
    }
}

impl RequestHandler for Node {
    fn handle(
        &self,
        kind: RequestKind,
        run: Range<usize>,
        send: impl FnOnce(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        if kind == RequestKind::Lock {
            self.inner.lock().lock = false;
            return send(&[]);
        }
        if self.needs_invalidation(kind, &run) {
            // The lock must not be held: the kernel writes dirty pages back before this call returns.
            let notifier = self.notifier.get().ok_or_else(not_connected)?;
            let range = byte_range(&run);
            notifier.inval_inode(FILE, range.start as i64, range.len() as i64)?;
        }
        let mut inner = self.inner.lock();
        let state = if kind == RequestKind::GetShared { PageState::Shared } else { PageState::Invalid };
        inner
            .pages
            .get_mut(run.clone())
            .into_iter()
            .flatten()
            .for_each(|page| *page = Page { state, cached: false });
        send(if kind.carries_pages() { inner.bytes.get(byte_range(&run)).unwrap_or_default() } else { &[] })
    }
}
