//! The private, anonymous mappings outside the window, which are paged too.
//!
//! A JVM puts its heap at a low address of its own choice, and GHC reserves more than the window has. Such a
//! mapping never leaves rank 0, but the kernel cannot be given its addresses any more than those of the
//! window.

use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{LazyLock, Mutex, MutexGuard};

use rangemap::RangeSet;

use super::mappings::{is_pageable_mapping, pages};
use crate::cpu::Call;
use crate::{lock, memory};

/// This changes only under the pager's lock.
static RANGES: LazyLock<Mutex<RangeSet<usize>>> = LazyLock::new(Mutex::default);
/// Most programs never have any, and every system call asks.
static HAS_ANY: AtomicBool = AtomicBool::new(false);

pub(crate) fn has_outlier(range: &Range<usize>) -> bool {
    HAS_ANY.load(SeqCst) && !range.is_empty() && lock(&RANGES).overlaps(range)
}

pub(super) fn all() -> MutexGuard<'static, RangeSet<usize>> {
    lock(&RANGES)
}

/// Follows a call that has succeeded.
pub(super) fn follow(call: Call, result: usize) {
    let [address, bytes, new_bytes, flags, ..] = call.arguments;
    let (range, is_outlier) = match call.number {
        libc::SYS_mmap => (pages(result, bytes), is_pageable_mapping(flags as i32)),
        libc::SYS_munmap => (pages(address, bytes), false),
        libc::SYS_mremap => {
            let old = pages(address, bytes);
            let was_outlier = has_outlier(&old);
            if was_outlier && flags as i32 & libc::MREMAP_DONTUNMAP == 0 {
                all().remove(old);
            }
            (pages(result, new_bytes), was_outlier)
        }
        _ => return,
    };
    if memory::is_shareable(range.start) {
        return;
    }
    if is_outlier {
        HAS_ANY.store(true, SeqCst);
        all().insert(range);
    } else if has_outlier(&range) {
        all().remove(range);
    }
}
