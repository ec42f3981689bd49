//! A model of what Linux's `fs/fuse/` does to an inode and its pages. Each method names its original.

use std::ops::Range;
use std::rc::Rc;

use scifs::fuse::inodes::{Mark, Values};

use super::{PAGE, PAGES, World};
use crate::procedures::until;

pub(super) struct Kernel {
    pub(super) values: Values,
    pub(super) mark: Option<Mark>,
    /// False after an eviction.
    pub(super) has_inode: bool,
    /// The threads and handles that keep the inode from being evicted.
    pub(super) references: u32,
    /// `attr_version`, which is 0 in a new inode.
    version: u64,
    last_version: u64,
    is_locked: bool,
    /// `FUSE_I_SIZE_UNSTABLE`.
    is_unstable: bool,
    /// `FUSE_NOWRITE`.
    is_writeback_suspended: bool,
    /// Linux 7.3 zeroes more than 6.12 does.
    is_recent: bool,
    /// A NOTIFY_STORE can lock the page after the last.
    pages: [Page; PAGES + 1],
}

#[derive(Default)]
struct Page {
    bytes: Option<Vec<u8>>,
    is_dirty: bool,
    is_locked: bool,
}

impl Kernel {
    pub(super) fn new(values: Values, is_recent: bool) -> Self {
        Self {
            values,
            mark: None,
            has_inode: true,
            references: 0,
            version: 0,
            last_version: 0,
            is_locked: false,
            is_unstable: false,
            is_writeback_suspended: false,
            is_recent,
            pages: Default::default(),
        }
    }

    /// Makes the replies to all earlier GETATTRs and LOOKUPs count as outdated.
    pub(super) fn invalidate_attributes(&mut self) {
        self.last_version += 1;
        self.version = self.last_version;
    }

    /// `fuse_write_update_attr`
    pub(super) fn raise_size(&mut self, size: u64) {
        self.invalidate_attributes();
        self.values.size = self.values.size.max(size);
    }

    /// Gives a page its bytes. It stays locked until the READ has been answered.
    pub(super) fn grant(&mut self, page: usize, bytes: Vec<u8>) {
        self.pages[page].bytes = Some(bytes);
    }

    pub(super) fn is_cached(&self, page: usize) -> bool {
        self.pages[page].bytes.is_some()
    }

    pub(super) fn try_evict(&mut self) -> bool {
        let is_unused = self.has_inode && self.references == 0;
        if is_unused {
            self.has_inode = false;
            self.pages = Default::default();
        }
        is_unused
    }
}

/// Replies.
impl World {
    /// `fuse_do_getattr` and `fuse_lookup_name`, which end in `fuse_change_attributes`. Returns the reply,
    /// and takes a reference.
    pub(super) async fn query(&self, serve: impl Future<Output = Values>) -> Values {
        self.query_marked(None, serve).await
    }

    pub(super) async fn query_marked(
        &self,
        mark: Option<Mark>,
        serve: impl Future<Output = Values>,
    ) -> Values {
        let version = self.kernel.borrow().last_version;
        let reply = self.request(serve).await;
        {
            let mut kernel = self.kernel.borrow_mut();
            kernel.references += 1;
            if !std::mem::replace(&mut kernel.has_inode, true) {
                kernel.values = reply;
            } else if kernel.version > version || kernel.is_unstable {
                self.count("ignored replies");
                return reply;
            }
        }
        self.apply(reply, mark).await;
        reply
    }

    /// Applies a reply unconditionally, as `fuse_link` does. Returns whether the size has changed.
    pub(super) async fn apply(&self, reply: Values, mark: Option<Mark>) -> bool {
        self.kernel.borrow_mut().mark = mark;
        self.trace(format_args!("the kernel applies {reply:?}"));
        self.kernel.borrow_mut().invalidate_attributes();
        let old = std::mem::replace(&mut self.kernel.borrow_mut().values, reply);
        if old.size != reply.size {
            self.discard(reply.size as usize..PAGES * PAGE).await;
        }
        old.size != reply.size
    }

    /// `fuse_do_setattr`
    pub(super) async fn set_attributes(
        &self,
        is_truncation: bool,
        mark: Option<Mark>,
        serve: impl Future<Output = Values>,
    ) {
        self.locked(async {
            self.kernel.borrow_mut().is_unstable = is_truncation;
            self.kernel.borrow_mut().is_writeback_suspended = is_truncation;
            let reply = self.request(serve).await;
            let added = self.kernel.borrow().values.size as usize..reply.size as usize;
            self.kernel.borrow_mut().is_writeback_suspended = false;
            if self.apply(reply, mark).await {
                if self.kernel.borrow().is_recent {
                    self.discard(added).await;
                }
                self.invalidate(0..PAGES).await;
            }
            self.kernel.borrow_mut().is_unstable = false;
        })
        .await;
    }

    pub(super) async fn request<T>(&self, serve: impl Future<Output = T>) -> T {
        self.preempt().await;
        let reply = serve.await;
        self.preempt().await;
        reply
    }

    /// `inode_lock`
    pub(super) async fn locked<T>(&self, action: impl Future<Output = T>) -> T {
        until(|| !std::mem::replace(&mut self.kernel.borrow_mut().is_locked, true)).await;
        let result = action.await;
        self.kernel.borrow_mut().is_locked = false;
        result
    }

    /// `iput`
    pub(super) fn put(&self) {
        self.kernel.borrow_mut().references -= 1;
    }
}

/// Pages.
impl World {
    /// `fuse_notify_store`, without data
    pub(super) async fn extend(&self, size: u64) {
        if self.kernel.borrow().values.size < size {
            self.preempt().await;
            self.kernel.borrow_mut().raise_size(size);
        }
        self.with_page((size as usize - 1) / PAGE, async {}).await;
    }

    /// `filemap_fault`, and then an access to one byte. Returns its old value, or `None` for SIGBUS.
    pub(super) async fn access(self: &Rc<Self>, offset: usize, stored: Option<u8>) -> Option<u8> {
        let index = offset / PAGE;
        let is_inside = || (index * PAGE) < self.kernel.borrow().values.size as usize;
        self.with_page(index, async {
            if is_inside() && !self.kernel.borrow().is_cached(index) {
                self.preempt().await;
                self.serve_fill(index).await;
                self.preempt().await;
            }
            if !is_inside() {
                return None;
            }
            let page = &mut self.kernel.borrow_mut().pages[index];
            let byte = &mut page.bytes.as_mut()?[offset % PAGE];
            page.is_dirty |= stored.is_some();
            Some(std::mem::replace(byte, stored.unwrap_or(*byte)))
        })
        .await
    }

    /// `fuse_writepages`
    pub(super) async fn write_back_all(&self) {
        for index in 0..PAGES {
            self.with_page(index, self.write_back(index)).await;
        }
    }

    /// `invalidate_inode_pages2_range`
    pub(super) async fn invalidate(&self, pages: Range<usize>) {
        for index in pages {
            self.with_page(index, async {
                self.write_back(index).await;
                self.kernel.borrow_mut().pages[index].bytes = None;
            })
            .await;
        }
    }

    /// `truncate_pagecache_range`, which writes nothing back
    async fn discard(&self, range: Range<usize>) {
        for index in (range.start / PAGE..range.end.div_ceil(PAGE)).filter(|_| !range.is_empty()) {
            let part = range.start.saturating_sub(index * PAGE)..PAGE.min(range.end - index * PAGE);
            self.with_page(index, async {
                self.trace(format_args!("the kernel discards {part:?} of page {index}"));
                let page = &mut self.kernel.borrow_mut().pages[index];
                if part.len() == PAGE {
                    page.bytes = None;
                    page.is_dirty = false;
                } else if let Some(bytes) = &mut page.bytes {
                    bytes[part].fill(0);
                }
            })
            .await;
        }
    }

    async fn write_back(&self, index: usize) {
        let inside = || (self.kernel.borrow().values.size as usize).saturating_sub(index * PAGE).min(PAGE);
        if !std::mem::take(&mut self.kernel.borrow_mut().pages[index].is_dirty) {
            return;
        }
        let mut bytes = self.kernel.borrow().pages[index].bytes.clone().expect("a dirty page has bytes");
        if self.kernel.borrow().is_recent {
            // `iomap_writeback_handle_eof`
            bytes[inside()..].fill(0);
            self.kernel.borrow_mut().pages[index].bytes = Some(bytes.clone());
        }
        self.preempt().await;
        until(|| !self.kernel.borrow().is_writeback_suspended).await;
        // `fuse_send_writepage`
        bytes.truncate(inside());
        self.request(async { self.serve_writeback(index, &bytes) }).await;
    }

    async fn with_page<T>(&self, index: usize, action: impl Future<Output = T>) -> T {
        self.preempt().await;
        until(|| !std::mem::replace(&mut self.kernel.borrow_mut().pages[index].is_locked, true)).await;
        let result = action.await;
        self.kernel.borrow_mut().pages[index].is_locked = false;
        result
    }
}
