//! Tells the code of the JDK and of this library from the application's.
//!
//! A native method that ends with a jump to a JNI function returns into the JVM's generated code, which
//! belongs to no library. That counts as the application's, because a needless barrier does no harm.

use std::ffi::{CStr, OsStr, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::PAGE_BYTES;
use crate::failure::fail;

/// The beginnings of the names of Java2D's libraries. They call each other, so a critical region that one
/// has entered can seem to be left by another.
const JAVA2D_LIBRARIES: [&str; 3] = ["libawt", "libfontmanager", "liblcms"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Caller {
    Application,
    /// Java2D reaches the pixels of an image through fields, where no guard sees them.
    Java2d,
    /// The rest of the JDK, and this library.
    Exempt,
}

/// The callers in the order of their discriminants.
const CALLERS: [Caller; 3] = [Caller::Application, Caller::Java2d, Caller::Exempt];

/// The pages of recent callers. Each entry is the address of a page, plus the discriminant of its caller.
static PAGES: [AtomicUsize; 1024] = [const { AtomicUsize::new(0) }; 1024];

static JDK_DIRECTORY: OnceLock<PathBuf> = OnceLock::new();

/// Takes an address in `lib/server/libjvm.so`. The JDK's other libraries are in `lib`.
pub(super) fn locate_jdk(address: usize) {
    let jvm = library_at(address);
    let directory = jvm.as_deref().and_then(Path::parent).and_then(Path::parent);
    let directory = directory.unwrap_or_else(|| fail("cannot find the directory of the JDK's libraries"));
    JDK_DIRECTORY.get_or_init(|| directory.to_owned());
}

pub(super) fn at(address: usize) -> Caller {
    let page = address & !(PAGE_BYTES - 1);
    let entry = &PAGES[page / PAGE_BYTES % PAGES.len()];
    let known = entry.load(Ordering::Relaxed);
    if known & !(PAGE_BYTES - 1) == page {
        return CALLERS[known % PAGE_BYTES];
    }
    let caller = classify(address);
    entry.store(page | caller as usize, Ordering::Relaxed);
    caller
}

#[cold]
fn classify(address: usize) -> Caller {
    let Some(library) = library_at(address) else {
        return Caller::Application;
    };
    if JDK_DIRECTORY.get().is_some_and(|directory| library.starts_with(directory)) {
        let name = library.file_name().unwrap_or_default().as_bytes();
        let is_java2d = JAVA2D_LIBRARIES.iter().any(|prefix| name.starts_with(prefix.as_bytes()));
        if is_java2d { Caller::Java2d } else { Caller::Exempt }
    } else if Some(library) == library_at(library_at as *const () as usize) {
        Caller::Exempt
    } else {
        Caller::Application
    }
}

/// Unlike `dladdr`, this does not wait while another thread runs the constructors of a library.
fn library_at(address: usize) -> Option<PathBuf> {
    struct Search {
        address: u64,
        found: Option<PathBuf>,
    }

    unsafe extern "C" fn visit(info: *mut libc::dl_phdr_info, _: usize, search: *mut c_void) -> c_int {
        // SAFETY: the loader describes a library with its name and its segments, and passes the search on.
        let (base, name, segments, search) = unsafe {
            let info = &*info;
            let segments = std::slice::from_raw_parts(info.dlpi_phdr, info.dlpi_phnum.into());
            (info.dlpi_addr, CStr::from_ptr(info.dlpi_name), segments, &mut *search.cast::<Search>())
        };
        let offset = search.address.wrapping_sub(base);
        let contains = segments.iter().any(|segment| {
            segment.p_type == libc::PT_LOAD && offset.wrapping_sub(segment.p_vaddr) < segment.p_memsz
        });
        if contains {
            search.found = Some(OsStr::from_bytes(name.to_bytes()).into());
        }
        contains.into()
    }

    let mut search = Search { address: address as u64, found: None };
    // SAFETY: the callback gets the type that it expects, which outlives the call.
    unsafe { libc::dl_iterate_phdr(Some(visit), (&raw mut search).cast()) };
    search.found
}
