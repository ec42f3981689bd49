//! The heap functions of `scifs.h`.
//!
//! A `scifs_heap_t *` is the heap's own address, which is the same in every process. It can therefore be
//! stored in the heap, as C++ containers do with their allocator. Each call looks it up among the open heaps.

#![allow(unsafe_code)]
// The safety contracts are in scifs.h.
#![allow(clippy::missing_safety_doc)]

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::os::unix::fs::MetadataExt;
use std::ptr::{NonNull, null_mut};
use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use scifs_client::ForkHooks;
use scifs_heap::{Error, Heap};

use crate::arguments::path;
use crate::errors::heap_call;

const HEAPS_MAX: usize = 256;
/// How long an open waits for other threads to close a heap that has failed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// An open heap, or zeros. Allocation reads the slots without a lock.
struct Slot {
    address: AtomicUsize,
    heap: AtomicPtr<Heap>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

/// The file of a slot, and how often it is open.
#[derive(Clone, Copy)]
struct Open {
    file: FileId,
    count: usize,
}

static SLOTS: [Slot; HEAPS_MAX] =
    [const { Slot { address: AtomicUsize::new(0), heap: AtomicPtr::new(null_mut()) } }; HEAPS_MAX];
static OPENS: Mutex<[Option<Open>; HEAPS_MAX]> = Mutex::new([None; HEAPS_MAX]);

type OpensGuard = MutexGuard<'static, [Option<Open>; HEAPS_MAX]>;

/// Locks `OPENS`, which is also held across fork so that a child can open and close heaps.
fn lock_opens() -> OpensGuard {
    thread_local! {
        static FORK_GUARD: Cell<Option<OpensGuard>> = const { Cell::new(None) };
    }
    fn before_fork() {
        let _ = FORK_GUARD.try_with(|guard| guard.set(Some(lock())));
    }
    fn after_fork() {
        let _ = FORK_GUARD.try_with(Cell::take);
    }
    fn lock() -> OpensGuard {
        OPENS.lock().unwrap_or_else(PoisonError::into_inner)
    }
    // Setting the hooks every time needs no `Once`, which a fork could leave incomplete in the child.
    scifs_client::set_fork_hooks(ForkHooks { prepare: before_fork, parent: after_fork, child: after_fork });
    lock()
}

pub(crate) fn is_heap(address: *const c_void) -> bool {
    index_of(address).is_ok()
}

#[inline]
fn index_of(handle: *const c_void) -> Result<usize, Error> {
    let what = "the heap is not open in this process; pass a result of scifs_heap_open";
    let index = SLOTS.iter().position(|slot| slot.address.load(Ordering::Acquire) == handle as usize);
    match index {
        // A null handle matches every free slot.
        Some(index) if !handle.is_null() => Ok(index),
        _ => Err(scifs_client::Error::Argument { what }.into()),
    }
}

/// Calls `call` with the heap, and returns `failed` on an error.
#[inline]
pub(crate) fn with_heap<T>(
    handle: *const c_void,
    failed: T,
    call: impl FnOnce(&Heap) -> Result<T, Error>,
) -> T {
    // SAFETY: the slot has a heap while it has an address, and the C API forbids closing a heap that is in
    // use.
    heap_call(failed, || call(unsafe { &*SLOTS[index_of(handle)?].heap.load(Ordering::Relaxed) }))
}

/// # Safety
/// `name` must be null or point to a NUL-terminated string.
unsafe fn bytes<'a>(name: *const c_char) -> &'a [u8] {
    // SAFETY: guaranteed by the caller.
    if name.is_null() { &[] } else { unsafe { CStr::from_ptr(name) }.to_bytes() }
}

/// Locks `OPENS` once the other threads have closed a heap in this file that has failed, since sharing it
/// would keep it open for ever. Returns `None` if they do not.
fn lock_without_faulted(file: Option<FileId>) -> Option<OpensGuard> {
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    while Instant::now() < deadline {
        let opens = lock_opens();
        let index = opens.iter().position(|open| open.is_some_and(|open| Some(open.file) == file));
        // SAFETY: the slot of an open file has a heap, and closing that takes the lock.
        if !index.is_some_and(|index| unsafe { &*SLOTS[index].heap.load(Ordering::Relaxed) }.has_faulted()) {
            return Some(opens);
        }
        drop(opens);
        std::thread::sleep(CLOSE_POLL_INTERVAL);
    }
    None
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_heap_open(name: *const c_char, size_max: usize) -> *mut c_void {
    heap_call(null_mut(), || {
        // SAFETY: the C API requires a NUL-terminated string.
        let path = unsafe { path(name) }?;
        let identity = || path.metadata().ok().map(|file| FileId { device: file.dev(), inode: file.ino() });
        let file = identity();
        let mut opens = lock_without_faulted(file).ok_or_else(|| Error::StillOpen { path: path.into() })?;
        for (slot, open) in SLOTS.iter().zip(&mut *opens) {
            if let Some(open) = open
                && Some(open.file) == file
            {
                open.count += 1;
                return Ok(slot.address.load(Ordering::Relaxed) as *mut c_void);
            }
        }
        let index = opens.iter().position(Option::is_none);
        let index = index.ok_or(Error::Limit { what: "open heaps per process", limit: HEAPS_MAX })?;
        let heap = Heap::open(path, size_max as u64)?;
        let address = heap.address();
        opens[index] = Some(Open { file: identity().unwrap_or_default(), count: 1 });
        SLOTS[index].heap.store(Box::into_raw(Box::new(heap)), Ordering::Relaxed);
        SLOTS[index].address.store(address, Ordering::Release);
        Ok(address as *mut c_void)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_heap_close(handle: *mut c_void) -> c_int {
    heap_call(-1, || {
        let mut opens = lock_opens();
        let index = index_of(handle)?;
        if let Some(open) = &mut opens[index]
            && open.count > 1
        {
            open.count -= 1;
        } else {
            opens[index] = None;
            SLOTS[index].address.store(0, Ordering::Release);
            // SAFETY: scifs_heap_open created the box, and the C API forbids closing a heap that is in use.
            let heap = unsafe { Box::from_raw(SLOTS[index].heap.swap(null_mut(), Ordering::Relaxed)) };
            heap.close()?;
        }
        Ok(0)
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_heap_alloc(handle: *mut c_void, size: usize) -> *mut c_void {
    with_heap(handle, null_mut(), |heap| heap.alloc(size).map(|object| object.as_ptr().cast()))
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_heap_zalloc(handle: *mut c_void, size: usize) -> *mut c_void {
    with_heap(handle, null_mut(), |heap| heap.alloc_zeroed(size).map(|object| object.as_ptr().cast()))
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_heap_free(handle: *mut c_void, object: *mut u8) -> c_int {
    with_heap(handle, -1, |heap| NonNull::new(object).map_or(Ok(()), |object| heap.free(object)).map(|()| 0))
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_heap_usable_size(handle: *mut c_void, object: *mut u8) -> usize {
    with_heap(handle, 0, |heap| NonNull::new(object).map_or(Ok(0), |object| heap.usable_size(object)))
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_heap_trim(handle: *mut c_void) -> c_int {
    with_heap(handle, -1, |heap| heap.trim().map(|()| 0))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_heap_bind(handle: *mut c_void, name: *const c_char, object: *mut u8) -> c_int {
    // SAFETY: the C API requires a NUL-terminated string.
    with_heap(handle, -1, |heap| heap.bind(unsafe { bytes(name) }, NonNull::new(object)).map(|()| 0))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_heap_bind_new(
    handle: *mut c_void,
    name: *const c_char,
    object: *mut u8,
) -> c_int {
    with_heap(handle, -1, |heap| {
        let object = NonNull::new(object).ok_or(Error::Foreign { address: 0 })?;
        // SAFETY: the C API requires a NUL-terminated string.
        heap.bind_new(unsafe { bytes(name) }, object).map(|()| 0)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_heap_lookup(handle: *mut c_void, name: *const c_char) -> *mut c_void {
    with_heap(handle, null_mut(), |heap| {
        // SAFETY: the C API requires a NUL-terminated string.
        let name = unsafe { bytes(name) };
        let unbound = || Error::Unbound { name: String::from_utf8_lossy(name).into() };
        heap.lookup(name)?.map(|object| object.as_ptr().cast()).ok_or_else(unbound)
    })
}
