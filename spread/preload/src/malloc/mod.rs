//! `malloc` on the shared heap.
//!
//! glibc's allocator would be correct, but its threads share pages of metadata, and reuse what others have
//! allocated. It remains in use for large alignments, and for what the heap itself allocates.

#![allow(unsafe_code)]

mod callers;
mod isolation;

use std::arch::{asm, global_asm, naked_asm};
use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::ops::Range;
use std::ptr;
use std::sync::LazyLock;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU32, AtomicUsize};

use isolation::{ARENA_BYTES, Isolator, Site};
use scifs_heap::{Sharing, ThreadHeap};
use scifs_spread_abi::{OwnPage, PAGE_BYTES};

use crate::sys::{self, ExitHook, Original};

unsafe extern "C" {
    safe fn __libc_calloc(count: usize, size: usize) -> *mut c_void;
    safe fn __libc_memalign(alignment: usize, size: usize) -> *mut c_void;
    fn __libc_realloc(object: *mut c_void, size: usize) -> *mut c_void;
    fn __libc_free(object: *mut c_void);
}

/// The values of a thread's [`slot`] other than the address of its [`Heap`].
const NEW: usize = 0;
const EXITING: usize = 1;
const BYPASSED: usize = 2;

const DEFAULT_ALIGNMENT: usize = align_of::<libc::max_align_t>();
/// Smaller requests are not compared with the cluster's memory, and do not grow in advance.
const LARGE_BYTES_MIN: usize = 64 << 10;
/// The large runs that all threads keep after `free` fill at most one such part of the shared memory.
const SPARE_MEMORY_PARTS: usize = 16;
/// `realloc` frees the old memory in such steps, because there may be no room for both copies. In shared
/// memory, each step costs round trips.
const PRIVATE_MOVE_STEP_BYTES: usize = 4 << 20;
const SHARED_MOVE_STEP_BYTES: usize = 64 << 20;

/// The addresses of the shared heap. The arena of isolated objects follows them.
static ADDRESSES: LazyLock<Range<usize>> = LazyLock::new(|| {
    // SAFETY: the call takes no pointers. Further arenas would cost each thread several system calls.
    unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
    let bytes = sys::board().machine.heap_bytes.load(Relaxed);
    let start =
        sys::map_anonymous(bytes).unwrap_or_else(|_| sys::fail("cannot reserve addresses for malloc"));
    start..start + bytes - ARENA_BYTES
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
    "scifs_heap_slot: .zero 16",
    ".popsection",
);

/// The variables of one thread, which start as zeros.
#[repr(C)]
struct Locals {
    slot: Cell<usize>,
    /// The thread is within [`apart`].
    is_apart: Cell<bool>,
}

#[inline]
fn slot() -> &'static Cell<usize> {
    &locals().slot
}

#[inline]
fn locals() -> &'static Locals {
    let address: usize;
    // SAFETY: this is the initial-exec sequence of the ABI. The reference cannot leave its thread.
    unsafe {
        asm!(
            "mov {0}, qword ptr fs:[0]",
            "add {0}, qword ptr [rip + scifs_heap_slot@GOTTPOFF]",
            out(reg) address,
            options(nostack, pure, nomem),
        );
        &*(address as *const Locals)
    }
}

/// Returns a number that is the same whenever any thread runs the same chain of calls. glibc keeps a new
/// thread's variables at the top of its stack.
#[inline]
fn stack_depth() -> usize {
    let stack_pointer: usize;
    // SAFETY: the instruction only reads a register.
    unsafe { asm!("mov {}, rsp", out(reg) stack_pointer, options(nostack, nomem, preserves_flags)) };
    (slot().as_ptr() as usize).wrapping_sub(stack_pointer)
}

/// What one thread at a time allocates from.
#[derive(Debug)]
struct Heap {
    objects: ThreadHeap,
    isolator: Isolator,
    is_profiled: bool,
}

/// The arguments of an allocation.
#[derive(Clone, Copy, Debug)]
struct Request {
    size: usize,
    /// This is a power of two, and at most a page.
    alignment: usize,
    is_zeroed: bool,
    /// The return address of the exported function.
    caller: usize,
}

impl Request {
    #[inline]
    fn new(size: usize, caller: usize) -> Self {
        Self { size, alignment: DEFAULT_ALIGNMENT, is_zeroed: false, caller }
    }
}

impl Heap {
    fn new() -> Self {
        let board = sys::board();
        let threads = board.machine.threads.iter().map(|count| count.load(Relaxed) as usize);
        let has_several_ranks = threads.clone().skip(1).any(|count| count > 0);
        let number = THREADS.fetch_add(1, SeqCst) + 1;
        let forks = FORKS.load(SeqCst);
        let large_spare_bytes_max =
            memory_bytes() / SPARE_MEMORY_PARTS / threads.clone().sum::<usize>().max(1);
        let sharing = Sharing { is_shared, is_paged, large_spare_bytes_max };
        Self {
            // SAFETY: the addresses were mapped for this purpose.
            objects: unsafe { ThreadHeap::new(ADDRESSES.clone(), number, forks, sharing) },
            // A forked child's threads all run on one machine.
            isolator: if has_several_ranks && forks == 0 {
                Isolator::new(ADDRESSES.end, memory_bytes(), threads.sum())
            } else {
                Isolator::disabled()
            },
            is_profiled: board.sites.is_recording(),
        }
    }

    #[inline]
    fn allocate(&mut self, request: Request) -> Option<usize> {
        let site = Site::new(request.caller, stack_depth(), request.size);
        if self.isolator.charge(site) || request.size >= LARGE_BYTES_MIN {
            self.allocate_notable(request, site)
        } else {
            self.allocate_ordinary(request)
        }
    }

    #[inline]
    fn allocate_ordinary(&mut self, Request { size, alignment, is_zeroed, .. }: Request) -> Option<usize> {
        // The heap aligns powers of two to their size, and everything from a page on to a page.
        let needs_rounding = alignment > DEFAULT_ALIGNMENT && size < PAGE_BYTES;
        self.objects
            .allocate(if needs_rounding { size.max(alignment).next_power_of_two() } else { size }, is_zeroed)
    }

    /// Allocates an object that is large, or among the first of its site.
    #[cold]
    fn allocate_notable(&mut self, request: Request, site: Site) -> Option<usize> {
        let isolated = self.isolator.allocate(site, request.size, request.alignment);
        let object = isolated.or_else(|| self.allocate_ordinary(request))?;
        if isolated.is_some() && request.is_zeroed {
            // SAFETY: the object is new, and has this size.
            unsafe { (object as *mut u8).write_bytes(0, request.size) };
        }
        if self.is_profiled {
            let page = object - object % PAGE_BYTES;
            let addresses =
                if isolated.is_some() { page..page + PAGE_BYTES } else { object..object + request.size };
            sys::board().sites.record(addresses, callers::starting_at(request.caller));
        }
        Some(object)
    }

    /// Enlarges an object in place, and returns whether that was possible.
    fn extend(&mut self, object: usize, size: usize, caller: usize) -> bool {
        let is_extended = self.objects.extend(object, size);
        if is_extended && self.is_profiled {
            sys::board().sites.record(object..object + size, callers::starting_at(caller));
        }
        is_extended
    }
}

/// Uses the thread's heap, unless it is bypassed.
#[inline]
fn with_heap<T>(action: impl FnOnce(&mut Heap) -> T) -> Option<T> {
    let before = slot().replace(BYPASSED);
    let heap = match before {
        BYPASSED => return None,
        NEW | EXITING => adopt_heap(before == NEW),
        heap => heap,
    };
    // SAFETY: the heap belongs to this thread, and nested calls bypass it.
    let result = action(unsafe { &mut *(heap as *mut Heap) });
    slot().set(heap);
    if before == EXITING {
        on_thread_exit(ptr::null_mut());
    }
    Some(result)
}

#[cold]
fn adopt_heap(is_new_thread: bool) -> usize {
    EXIT_HOOK.arm();
    for idle in IDLE.iter().take(THREADS.load(SeqCst) as usize) {
        let heap = idle.swap(0, SeqCst);
        if heap != 0 {
            if is_new_thread {
                // SAFETY: the heap now belongs to this thread.
                unsafe { &mut *(heap as *mut Heap) }.isolator.renew();
            }
            return heap;
        }
    }
    // An `OwnPage` on the stack would take several pages, and the helper of glibc's timers has only four.
    let heap = Box::into_raw(Box::<OwnPage<Heap>>::new_uninit()).cast::<Heap>();
    // SAFETY: the memory is new, and large enough.
    unsafe { heap.write(Heap::new()) };
    heap as usize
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
    // Each page that a child writes is copied, and there cannot be more idle heaps than have been created.
    for idle in IDLE.iter().take(THREADS.load(SeqCst) as usize).filter(|idle| idle.load(SeqCst) != 0) {
        idle.store(0, SeqCst);
    }
}

/// Keeps what `action` allocates away from the pages of the calling thread's other objects. It can still free
/// those of the heap, as glibc does with the variables of the last thread whose stack it reuses.
pub(crate) fn apart<T>(action: impl FnOnce() -> T) -> T {
    let before = locals().is_apart.replace(true);
    let result = action();
    locals().is_apart.set(before);
    result
}

// Each exported function gets a copy in which the alignment and the need for zeros are constants.
#[allow(clippy::inline_always)]
#[inline(always)]
fn allocate(request: Request) -> *mut c_void {
    let size = request.size;
    // Linux also refuses a single request for more memory than there is.
    if size >= LARGE_BYTES_MIN && size > memory_bytes() {
        return exhausted();
    }
    if locals().is_apart.get() {
        return __libc_calloc(1, size);
    }
    match with_heap(|heap| heap.allocate(request)) {
        Some(Some(address)) => address as *mut c_void,
        Some(None) => exhausted(),
        None => __libc_calloc(1, size),
    }
}

fn is_shared() -> bool {
    sys::board().machine.is_memory_shared.load(Relaxed)
}

fn is_paged() -> bool {
    sys::board().machine.is_memory_paged.load(Relaxed)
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

fn is_isolated(object: *mut c_void) -> bool {
    (ADDRESSES.end..ADDRESSES.end + ARENA_BYTES).contains(&(object as usize))
}

/// Exports functions that pass their return address to another, in the register of its last argument.
macro_rules! export_with_caller {
    ($($name:ident($($type:ty),*) -> $result:ty => $target:ident($register:literal);)*) => {$(
        // SAFETY: the register is not among those of the arguments, and the stack stays as it is.
        #[unsafe(naked)]
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($(_: $type),*) -> $result {
            naked_asm!(concat!("mov ", $register, ", [rsp]"), "jmp {}", sym $target)
        }
    )*};
}

export_with_caller! {
    malloc(usize) -> *mut c_void => malloc_for("rsi");
    calloc(usize, usize) -> *mut c_void => calloc_for("rdx");
    realloc(*mut c_void, usize) -> *mut c_void => realloc_for("rdx");
    memalign(usize, usize) -> *mut c_void => memalign_for("rdx");
    aligned_alloc(usize, usize) -> *mut c_void => memalign_for("rdx");
    posix_memalign(*mut *mut c_void, usize, usize) -> c_int => posix_memalign_for("rcx");
}

extern "C" fn malloc_for(size: usize, caller: usize) -> *mut c_void {
    allocate(Request::new(size, caller))
}

extern "C" fn calloc_for(count: usize, size: usize, caller: usize) -> *mut c_void {
    allocate(Request { is_zeroed: true, ..Request::new(count.saturating_mul(size), caller) })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn free(object: *mut c_void) {
    let is_valid = if ADDRESSES.contains(&(object as usize)) {
        with_heap(|heap| heap.objects.free(object as usize)) != Some(false)
    } else if is_isolated(object) {
        // SAFETY: the address lies in the arena.
        unsafe { isolation::free(object as usize) }
    } else {
        // SAFETY: the object is null or from glibc.
        unsafe { __libc_free(object) };
        true
    };
    if !is_valid {
        reject(object);
    }
}

unsafe extern "C" fn realloc_for(object: *mut c_void, size: usize, caller: usize) -> *mut c_void {
    if object.is_null() {
        return malloc_for(size, caller);
    }
    // SAFETY: the caller owns the object, and the copy stays within it and its replacement.
    unsafe {
        if !ADDRESSES.contains(&(object as usize)) && !is_isolated(object) {
            return __libc_realloc(object, size);
        }
        if size == 0 {
            free(object);
            return ptr::null_mut();
        }
        let room = malloc_usable_size(object);
        if size <= room && (size >= room / 2 || is_isolated(object)) {
            return object;
        }
        // Programs grow large buffers in small steps, because glibc does that without copying.
        let is_growing = room >= LARGE_BYTES_MIN && size > room;
        let wanted = if is_growing { size.max((room + room / 4).min(memory_bytes())) } else { size };
        if is_growing
            && size <= memory_bytes()
            && with_heap(|heap| heap.extend(object as usize, wanted, caller)) == Some(true)
        {
            return object;
        }
        let moved = malloc_for(wanted, caller);
        if !moved.is_null() {
            move_contents(object, moved, room.min(size));
            free(object);
        }
        moved
    }
}

/// Copies an object that is about to be freed. If it is large, its pages are freed on the way.
///
/// # Safety
/// The caller must own two distinct objects of at least this size.
unsafe fn move_contents(old: *mut c_void, new: *mut c_void, size: usize) {
    let is_costly = size >= PRIVATE_MOVE_STEP_BYTES && is_shared();
    let step = if is_costly { SHARED_MOVE_STEP_BYTES } else { PRIVATE_MOVE_STEP_BYTES };
    for start in (0..size).step_by(step) {
        let bytes = step.min(size - start);
        // SAFETY: guaranteed by the caller. An object with a whole step starts at a page.
        unsafe {
            new.add(start).copy_from_nonoverlapping(old.add(start), bytes);
            if bytes == step {
                libc::madvise(old.add(start), bytes, libc::MADV_DONTNEED);
            }
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn malloc_usable_size(object: *mut c_void) -> usize {
    if is_isolated(object) {
        return isolation::usable_size(object as usize);
    }
    if !ADDRESSES.contains(&(object as usize)) {
        // SAFETY: glibc defines the function with this signature, and the object is null or from there.
        unsafe {
            let original =
                libc::dlvsym(libc::RTLD_NEXT, c"malloc_usable_size".as_ptr(), c"GLIBC_2.2.5".as_ptr());
            return std::mem::transmute::<*mut c_void, extern "C" fn(*mut c_void) -> usize>(original)(object);
        }
    }
    let measure = |heap: &ThreadHeap| heap.usable_size(object as usize);
    let sharing = Sharing { is_shared, is_paged, large_spare_bytes_max: 0 };
    // SAFETY: the addresses were mapped for the heap. This view only reads, so it needs no number of its own.
    let size = with_heap(|heap| measure(&heap.objects))
        .unwrap_or_else(|| measure(&unsafe { ThreadHeap::new(ADDRESSES.clone(), 1, 0, sharing) }));
    size.unwrap_or_else(|| reject(object))
}

/// Exports glibc's statistics with a warning, because they lack the objects of the shared heap.
macro_rules! export_statistics {
    ($($name:ident: $symbol:literal;)*) => {$(
        #[unsafe(no_mangle)]
        extern "C" fn $name() -> libc::$name {
            sys::warn("mallinfo does not count the memory that malloc has allocated");
            // SAFETY: glibc defines the function with this signature, or the program could not call it.
            unsafe {
                let original = libc::dlsym(libc::RTLD_NEXT, $symbol.as_ptr());
                std::mem::transmute::<*mut c_void, extern "C" fn() -> libc::$name>(original)()
            }
        }
    )*};
}

export_statistics! {
    mallinfo: c"mallinfo";
    mallinfo2: c"mallinfo2";
}

extern "C" fn memalign_for(alignment: usize, size: usize, caller: usize) -> *mut c_void {
    if alignment > PAGE_BYTES || slot().get() == BYPASSED || locals().is_apart.get() {
        return __libc_memalign(alignment, size);
    }
    allocate(Request { alignment: alignment.next_power_of_two(), ..Request::new(size, caller) })
}

extern "C" fn posix_memalign_for(
    result: &mut *mut c_void,
    alignment: usize,
    size: usize,
    caller: usize,
) -> c_int {
    if !alignment.is_power_of_two() || alignment < size_of::<usize>() {
        return libc::EINVAL;
    }
    let object = memalign_for(alignment, size, caller);
    if object.is_null() {
        return libc::ENOMEM;
    }
    *result = object;
    0
}

/// Keeps glibc's table of a new thread's variables away from the objects of its creator. The thread reads
/// that table at each access to a thread-local variable of a library.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    thread: usize,
    attributes: usize,
    function: usize,
    argument: usize,
) -> c_int {
    static CREATE: Original = Original::new(c"pthread_create");
    with_heap(|heap| heap.isolator.renew());
    // SAFETY: glibc defines the function with such a signature, and the arguments are the caller's.
    apart(|| unsafe { CREATE.call([thread, attributes, function, argument]) })
}

/// Keeps the objects of a locale together. Most commands load one, and nobody writes them afterwards, so
/// isolating them would only cost over a hundred pages.
#[unsafe(no_mangle)]
unsafe extern "C" fn setlocale(category: c_int, name: usize) -> usize {
    static SET: Original = Original::new(c"setlocale");
    // SAFETY: glibc defines the function with such a signature, and the arguments are the caller's.
    apart(|| unsafe { SET.call([category as usize, name, 0, 0]) })
}
