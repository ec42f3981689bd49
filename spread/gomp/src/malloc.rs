//! `malloc` on the shared heap.
//!
//! glibc's allocator would be correct, but its threads share pages of metadata, and reuse what others have
//! allocated. It remains in use for large alignments, and for what the heap itself allocates.

#![allow(unsafe_code)]

use std::arch::{asm, global_asm};
use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::ops::Range;
use std::ptr;
use std::sync::LazyLock;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU32, AtomicUsize};

use scifs_heap::ThreadHeap;
use scifs_omp_abi::{OwnPage, PAGE_BYTES};

use crate::sys::{self, ExitHook};

unsafe extern "C" {
    safe fn __libc_calloc(count: usize, size: usize) -> *mut c_void;
    safe fn __libc_memalign(alignment: usize, size: usize) -> *mut c_void;
    fn __libc_realloc(object: *mut c_void, size: usize) -> *mut c_void;
    fn __libc_free(object: *mut c_void);
}

/// The values of a thread's [`slot`] other than the address of its [`ThreadHeap`].
const NEW: usize = 0;
const EXITING: usize = 1;
const BYPASSED: usize = 2;

/// Smaller requests are not compared with the cluster's memory, and do not grow in advance.
const LARGE_BYTES_MIN: usize = 64 << 10;
/// `realloc` frees the old memory in such steps, because the cluster may have no room for both copies.
const MOVE_STEP_BYTES: usize = 64 << 20;

static ADDRESSES: LazyLock<Range<usize>> = LazyLock::new(|| {
    // SAFETY: the call takes no pointers. Further arenas would cost each thread several system calls.
    unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
    let bytes = sys::board().machine.heap_bytes.load(Relaxed);
    let start =
        sys::map_anonymous(bytes).unwrap_or_else(|_| sys::fail("cannot reserve addresses for malloc"));
    start..start + bytes
});
static THREADS: AtomicU32 = AtomicU32::new(0);
static FORKS: AtomicU32 = AtomicU32::new(0);
/// The heaps of threads that have exited, or zeros. It has no lock, which a forked child might find held.
static IDLE: OwnPage<[AtomicUsize; 4096]> = OwnPage([const { AtomicUsize::new(0) }; _]);
static EXIT_HOOK: ExitHook = ExitHook::new(on_thread_exit);

// Rust reaches its thread-local variables through `__tls_get_addr`, which may itself call malloc.
global_asm!(
    ".pushsection .tbss,\"awT\",@nobits",
    ".balign 8",
    ".globl scifs_heap_slot",
    ".hidden scifs_heap_slot",
    "scifs_heap_slot: .zero 8",
    ".popsection",
);

#[inline]
fn slot() -> &'static Cell<usize> {
    let address: usize;
    // SAFETY: this is the initial-exec sequence of the ABI. The reference cannot leave its thread.
    unsafe {
        asm!(
            "mov {0}, qword ptr fs:[0]",
            "add {0}, qword ptr [rip + scifs_heap_slot@GOTTPOFF]",
            out(reg) address,
            options(nostack, pure, nomem),
        );
        &*(address as *const Cell<usize>)
    }
}

/// Uses the thread's heap, unless it is bypassed.
#[inline]
fn with_heap<T>(action: impl FnOnce(&mut ThreadHeap) -> T) -> Option<T> {
    let before = slot().replace(BYPASSED);
    let heap = match before {
        BYPASSED => return None,
        NEW | EXITING => adopt_heap(),
        heap => heap,
    };
    // SAFETY: the heap belongs to this thread, and nested calls bypass it.
    let result = action(unsafe { &mut *(heap as *mut ThreadHeap) });
    slot().set(heap);
    if before == EXITING {
        on_thread_exit(ptr::null_mut());
    }
    Some(result)
}

#[cold]
fn adopt_heap() -> usize {
    EXIT_HOOK.arm();
    for idle in IDLE.iter().take(THREADS.load(SeqCst) as usize) {
        let heap = idle.swap(0, SeqCst);
        if heap != 0 {
            return heap;
        }
    }
    // SAFETY: the addresses were mapped for this purpose.
    let heap =
        unsafe { ThreadHeap::new(ADDRESSES.clone(), THREADS.fetch_add(1, SeqCst) + 1, FORKS.load(SeqCst)) };
    Box::into_raw(Box::new(OwnPage(heap))) as usize
}

#[cold]
extern "C" fn on_thread_exit(_: *mut c_void) {
    let heap = slot().replace(EXITING);
    if heap <= BYPASSED {
        return;
    }
    for idle in IDLE.iter() {
        if idle.compare_exchange(0, heap, SeqCst, SeqCst).is_ok() {
            return;
        }
    }
}

/// Gives a forked child a new identity, so that it takes over the locks of the threads that it lacks.
pub(crate) fn forget_parent() {
    FORKS.fetch_add(1, SeqCst);
    slot().set(NEW);
    for idle in IDLE.iter() {
        idle.store(0, SeqCst);
    }
}

/// Keeps what `action` allocates away from the pages of the calling thread's other objects.
pub(crate) fn apart<T>(action: impl FnOnce() -> T) -> T {
    let before = slot().replace(BYPASSED);
    let result = action();
    slot().set(before);
    result
}

#[inline]
fn allocate(size: usize, is_zeroed: bool) -> *mut c_void {
    // Linux also refuses a single request for more memory than there is.
    if size >= LARGE_BYTES_MIN && size > memory_bytes() {
        return exhausted();
    }
    match with_heap(|heap| heap.allocate(size, is_zeroed)) {
        Some(Some(address)) => address as *mut c_void,
        Some(None) => exhausted(),
        None => __libc_calloc(1, size),
    }
}

fn memory_bytes() -> usize {
    sys::board().machine.memory_bytes.load(Relaxed)
}

#[cold]
fn exhausted() -> *mut c_void {
    sys::warn("malloc has failed, because the cluster is out of memory; add nodes, or raise their memory=");
    // SAFETY: the pointer is that of this thread's errno.
    unsafe { *libc::__errno_location() = libc::ENOMEM };
    ptr::null_mut()
}

#[cold]
fn reject(object: *mut c_void) -> ! {
    eprintln!("free or realloc: {object:p} is not allocated");
    std::process::abort()
}

#[unsafe(no_mangle)]
extern "C" fn malloc(size: usize) -> *mut c_void {
    allocate(size, false)
}

#[unsafe(no_mangle)]
extern "C" fn calloc(count: usize, size: usize) -> *mut c_void {
    allocate(count.saturating_mul(size), true)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn free(object: *mut c_void) {
    if !ADDRESSES.contains(&(object as usize)) {
        // SAFETY: the object is null or from glibc.
        unsafe { __libc_free(object) };
    } else if with_heap(|heap| heap.free(object as usize)) == Some(false) {
        reject(object);
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn realloc(object: *mut c_void, size: usize) -> *mut c_void {
    if object.is_null() {
        return allocate(size, false);
    }
    // SAFETY: the caller owns the object, and the copy stays within it and its replacement.
    unsafe {
        if !ADDRESSES.contains(&(object as usize)) {
            return __libc_realloc(object, size);
        }
        if size == 0 {
            free(object);
            return ptr::null_mut();
        }
        let room = malloc_usable_size(object);
        if (room / 2..=room).contains(&size) {
            return object;
        }
        // Programs grow large buffers in small steps, because glibc does that without copying.
        let is_growing = room >= LARGE_BYTES_MIN && size > room;
        let moved =
            allocate(if is_growing { size.max((room + room / 4).min(memory_bytes())) } else { size }, false);
        if !moved.is_null() {
            for start in (0..room.min(size)).step_by(MOVE_STEP_BYTES) {
                let bytes = MOVE_STEP_BYTES.min(room.min(size) - start);
                moved.add(start).copy_from_nonoverlapping(object.add(start), bytes);
                if bytes == MOVE_STEP_BYTES {
                    libc::madvise(object.add(start), bytes, libc::MADV_DONTNEED);
                }
            }
            free(object);
        }
        moved
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn malloc_usable_size(object: *mut c_void) -> usize {
    if !ADDRESSES.contains(&(object as usize)) {
        // SAFETY: glibc defines the function with this signature, and the object is null or from there.
        unsafe {
            let original =
                libc::dlvsym(libc::RTLD_NEXT, c"malloc_usable_size".as_ptr(), c"GLIBC_2.2.5".as_ptr());
            return std::mem::transmute::<*mut c_void, extern "C" fn(*mut c_void) -> usize>(original)(object);
        }
    }
    let measure = |heap: &mut ThreadHeap| heap.usable_size(object as usize);
    // SAFETY: the addresses were mapped for the heap. This view only reads, so it needs no number of its own.
    let size = with_heap(measure)
        .unwrap_or_else(|| measure(&mut unsafe { ThreadHeap::new(ADDRESSES.clone(), 1, 0) }));
    size.unwrap_or_else(|| reject(object))
}

#[unsafe(no_mangle)]
extern "C" fn memalign(alignment: usize, size: usize) -> *mut c_void {
    if alignment > PAGE_BYTES || slot().get() == BYPASSED {
        return __libc_memalign(alignment, size);
    }
    // The heap aligns powers of two to their size, and everything from a page on to a page.
    let needs_rounding = alignment > align_of::<libc::max_align_t>() && size < PAGE_BYTES;
    allocate(if needs_rounding { size.max(alignment).next_power_of_two() } else { size }, false)
}

#[unsafe(no_mangle)]
extern "C" fn aligned_alloc(alignment: usize, size: usize) -> *mut c_void {
    memalign(alignment, size)
}

#[unsafe(no_mangle)]
extern "C" fn posix_memalign(result: &mut *mut c_void, alignment: usize, size: usize) -> c_int {
    if !alignment.is_power_of_two() || alignment < size_of::<usize>() {
        return libc::EINVAL;
    }
    let object = memalign(alignment, size);
    if object.is_null() {
        return libc::ENOMEM;
    }
    *result = object;
    0
}
