//! Gives the first small objects of each allocation site a page each.
//!
//! A site that allocates only a few objects typically makes one for each thread, or one that all threads
//! read. minimap2 allocates a memory pool for each of its workers, and the one page that held their headers
//! had two thirds of all page faults. A site that allocates many objects soon uses up its quota.
//!
//! The pages come from one arena, which bounds the cost. Each stays with the heap that has first taken it.

use std::ops::Range;
use std::ptr;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicPtr, AtomicU8, AtomicUsize};

use scifs_spread_abi::{OwnPage, PAGE_BYTES};

pub(super) const ARENA_BYTES: usize = 32 << 20;
/// The arena takes at most one such part of the cluster's memory.
const MEMORY_PARTS: usize = 16;
/// A heap takes at most this much of the arena until its thread creates another. An interpreter has thousands
/// of sites, and would use up the arena while it loads its modules.
const ALLOWANCE_BYTES: usize = 4 << 20;
/// A heap takes this many pages at once, so that threads seldom write to the arena's counter.
const BATCH_PAGES: usize = 8;
/// Larger objects have few neighbours anyway.
const OBJECT_BYTES_MAX: usize = PAGE_BYTES / 2;
/// Objects start in different cache lines of their pages, or they would compete for one set of the cache.
const LINE_BYTES: usize = 64;
const OFFSET_MAX: usize = 1024;
const SITE_BITS: u32 = 12;
const SITES: usize = 1 << SITE_BITS;
/// A site's quota is two objects for each thread of the job, but at least this.
const QUOTA_MIN: u8 = 32;

/// The bytes of the arena that heaps have taken.
static TAKEN_BYTES: OwnPage<AtomicUsize> = OwnPage(AtomicUsize::new(0));

/// A hash of the place in the program that allocates an object.
#[derive(Clone, Copy, Debug)]
pub(super) struct Site(usize);

impl Site {
    /// Wrappers such as `operator new` give all objects the same `caller`. The depth of the stack and the
    /// size then tell their sites apart. Sizes count only roughly, or a site that copies strings would have a
    /// quota for each length.
    #[inline]
    pub(super) fn new(caller: usize, stack_depth: usize, size: usize) -> Self {
        let rough_size = if size <= 128 { size.div_ceil(16) } else { size.leading_zeros() as usize };
        let key = caller ^ (stack_depth << 20) ^ (rough_size << 52);
        Self(key.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (usize::BITS - SITE_BITS))
    }
}

/// The start of each page.
#[derive(Debug)]
#[repr(C)]
struct Header {
    /// The address of the object, or zero while the page is free.
    object: AtomicUsize,
    site: Site,
    returns: &'static Returns,
    /// The next free page.
    next: *mut Header,
}

const _: () = assert!(size_of::<Header>() <= LINE_BYTES);

/// What any thread tells a heap when it frees one of its isolated objects.
#[derive(Debug)]
struct Returns {
    /// A stack, which only the heap's thread empties.
    pages: AtomicPtr<Header>,
    objects: [AtomicU8; SITES],
}

/// One heap's quotas and pages.
#[derive(Debug)]
pub(super) struct Isolator {
    /// The objects that each site may still allocate.
    quotas: Box<OwnPage<[u8; SITES]>>,
    returns: &'static Returns,
    free_pages: *mut Header,
    unused_pages: Range<usize>,
    /// What is left of [`ALLOWANCE_BYTES`].
    allowance_bytes: usize,
    /// This is empty once the other heaps have taken all of it.
    arena: Range<usize>,
}

impl Isolator {
    pub(super) fn new(arena_start: usize, memory_bytes: usize, job_threads: usize) -> Self {
        // SAFETY: zeros are valid for both types. `Box::new` would build them on a stack that may be small.
        let (mut quotas, returns): (Box<OwnPage<[u8; SITES]>>, Box<OwnPage<Returns>>) =
            unsafe { (Box::new_zeroed().assume_init(), Box::new_zeroed().assume_init()) };
        quotas.0.fill(u8::try_from(2 * job_threads).unwrap_or(u8::MAX).max(QUOTA_MIN));
        Self {
            quotas,
            returns: &Box::leak(returns).0,
            free_pages: ptr::null_mut(),
            unused_pages: 0..0,
            allowance_bytes: ALLOWANCE_BYTES,
            arena: arena_start..arena_start + ARENA_BYTES.min(memory_bytes / MEMORY_PARTS),
        }
    }

    /// Creates one whose sites have no quota.
    pub(super) fn disabled() -> Self {
        let mut isolator = Self::new(0, 0, 0);
        isolator.quotas.0.fill(0);
        isolator
    }

    /// Counts an object, and returns whether it is among the first of its site.
    #[inline]
    pub(super) fn charge(&mut self, site: Site) -> bool {
        let quota = &mut self.quotas.0[site.0];
        let is_left = *quota > 0;
        if is_left {
            *quota -= 1;
        }
        is_left
    }

    /// Adds the freed objects to their sites' quotas again. This happens only when a thread is created, so
    /// that short-lived objects stay on the fast path. minimap2 makes new workers and pools for each batch.
    pub(super) fn renew(&mut self) {
        self.allowance_bytes = ALLOWANCE_BYTES;
        for (quota, freed) in self.quotas.0.iter_mut().zip(&self.returns.objects) {
            if freed.load(Relaxed) > 0 {
                *quota = quota.saturating_add(freed.swap(0, Relaxed));
            }
        }
    }

    /// Returns the address of an object with a page of its own, unless it is too large or no page is left.
    pub(super) fn allocate(&mut self, site: Site, size: usize, alignment: usize) -> Option<usize> {
        if size > OBJECT_BYTES_MAX || alignment > OFFSET_MAX {
            return None;
        }
        let page = self.take_page()?;
        let line = 1 + page / PAGE_BYTES % (OFFSET_MAX / LINE_BYTES);
        let object = page + (line * LINE_BYTES).next_multiple_of(alignment);
        let header = Header { object: object.into(), site, returns: self.returns, next: ptr::null_mut() };
        // SAFETY: the page is free, and belongs to this heap.
        unsafe { (page as *mut Header).write(header) };
        Some(object)
    }

    fn take_page(&mut self) -> Option<usize> {
        if self.free_pages.is_null() {
            self.free_pages = self.returns.pages.swap(ptr::null_mut(), Acquire);
        }
        // SAFETY: the list consists of free pages, which no other thread uses.
        if let Some(header) = unsafe { self.free_pages.as_ref() } {
            return Some(std::mem::replace(&mut self.free_pages, header.next) as usize);
        }
        if self.unused_pages.is_empty() && !self.arena.is_empty() && self.allowance_bytes > 0 {
            self.allowance_bytes = self.allowance_bytes.saturating_sub(BATCH_PAGES * PAGE_BYTES);
            let start = self.arena.start + TAKEN_BYTES.fetch_add(BATCH_PAGES * PAGE_BYTES, Relaxed);
            let end = start + BATCH_PAGES * PAGE_BYTES;
            if end <= self.arena.end {
                self.unused_pages = start..end;
            } else {
                self.arena = 0..0;
            }
        }
        let page = self.unused_pages.clone().next()?;
        self.unused_pages.start += PAGE_BYTES;
        Some(page)
    }
}

/// Returns the bytes that an object in the arena can hold.
pub(super) fn usable_size(object: usize) -> usize {
    PAGE_BYTES - object % PAGE_BYTES
}

/// Frees an object of any thread. Returns false if there is none at the address.
///
/// # Safety
/// The address must lie in the arena.
pub(super) unsafe fn free(object: usize) -> bool {
    let header = (object - object % PAGE_BYTES) as *mut Header;
    // SAFETY: the first word of every page is valid. The exchange makes this thread the owner of the rest.
    unsafe {
        if (*header).object.compare_exchange(object, 0, Relaxed, Relaxed).is_err() {
            return false;
        }
        let returns = (*header).returns;
        returns.objects[(*header).site.0].fetch_add(1, Relaxed);
        let mut next = returns.pages.load(Relaxed);
        loop {
            (*header).next = next;
            match returns.pages.compare_exchange(next, header, Release, Relaxed) {
                Ok(_) => return true,
                Err(newer) => next = newer,
            }
        }
    }
}
