//! Heap errors. Each maps to an errno and has a message that suggests a fix.

use std::path::PathBuf;

use scifs_client::{Errno, advice};
use thiserror::Error;

use crate::region::{SIZE_MAX, SIZE_MIN, VERSION};
use crate::table::NAME_BYTES_MAX;

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Error {
    #[error(transparent)]
    Client(#[from] scifs_client::Error),
    #[error("cannot create the heap {path}: {errno}; {}", advice(*errno))]
    Create { path: PathBuf, errno: Errno },
    #[error(
        "there is no heap at {path}; check the path; scifs_heap_open creates a heap, but not its directory"
    )]
    Missing { path: PathBuf },
    #[error(
        "{path} is not a SciFS heap; check the path; scifs_heap_open creates heaps only in new or empty files"
    )]
    NotAHeap { path: PathBuf },
    #[error(
        "{path} is a heap of format version {found}, but this library supports up to {VERSION}; use the \
         SciFS release that created it"
    )]
    Version { path: PathBuf, found: u64 },
    #[error(
        "another user may write the heap {path} (owner {owner}, mode {mode:03o}), and thereby run code in \
         every process that uses it; use a heap that only you can write"
    )]
    OtherWriters { path: PathBuf, owner: u32, mode: u32 },
    #[error("{path} has {actual} bytes, but the heap in it has {expected}; it was truncated or damaged")]
    Truncated { path: PathBuf, expected: u64, actual: u64 },
    #[error(
        "the heap {path} is damaged: the failure of a node has left a mixture of older and newer pages; rebuild \
         it in a new file, or salvage its contents after `setfattr -n user.scifs.torn -v 0`"
    )]
    Torn { path: PathBuf },
    #[error(
        "{pages} pages of the heap {path} are unavailable; if a node is paused or disconnected, let it rejoin; \
         if it has crashed, rebuild the heap in a new file, with replicas"
    )]
    Unavailable { path: PathBuf, pages: u64 },
    #[error(
        "the heap in {path} was created at address {created:#x}, but the file's address is {actual:#x}; a \
         copy of a heap cannot be used, because its pointers refer to the original"
    )]
    Moved { path: PathBuf, created: u64, actual: usize },
    #[error(
        "the address of {path} is in use; this process may already have the heap open through another mount"
    )]
    Mapped { path: PathBuf },
    #[error(
        "a heap cannot have {size} bytes; choose a size from {} MiB to {} TiB (a fifth of that if it is lazy)",
        SIZE_MIN >> 20,
        SIZE_MAX >> 40
    )]
    Size { size: u64 },
    #[error("the heap has no room for {size} more bytes; free objects, or create it with a larger size")]
    Exhausted { size: usize },
    #[error(
        "{address:#x} was not allocated from this heap; pass a result of scifs_heap_alloc for the same heap"
    )]
    Foreign { address: usize },
    #[error("double free or invalid pointer: no allocation starts at {address:#x}; free each object once")]
    NotAllocated { address: usize },
    #[error("a name must be 1 to {NAME_BYTES_MAX} bytes long")]
    Name,
    #[error("the name {name:?} is not bound; bind it first with scifs_heap_bind")]
    Unbound { name: String },
    #[error("the name {name:?} is already bound; look it up, or replace it with scifs_heap_bind")]
    Bound { name: String },
    #[error("the name {name:?} refers to manually allocated memory, not to a typed object")]
    Untyped { name: String },
    #[error("the type {name:?} is already defined with another layout; use the same definition everywhere")]
    TypeConflict { name: String },
    #[error("invalid use of a type: {reason}")]
    Layout { reason: &'static str },
    #[error("the heap has reached its limit of {limit} {what}")]
    Limit { what: &'static str, limit: usize },
    #[error("the collector does not survive fork; attach again in the child")]
    Forked,
    #[error("cannot start a collector thread: {0}; raise the limit on processes")]
    Thread(Errno),
    #[error("a process failed to take part in the collection; check the heap with scifs heap check")]
    Collection,
    #[error("the heap is corrupt: {what} at {address:#x}; a process wrote outside its objects")]
    Corrupt { what: &'static str, address: usize },
}

impl Error {
    /// Returns the `errno` value that the C API reports.
    pub fn errno(&self) -> Errno {
        match self {
            Self::Client(error) => error.errno(),
            Self::Create { errno, .. } | Self::Thread(errno) => *errno,
            Self::OtherWriters { .. } => Errno::PERM,
            Self::Version { .. } => Errno::PROTO,
            Self::Torn { .. } => Errno::UCLEAN,
            Self::Unavailable { .. } => Errno::IO,
            Self::Exhausted { .. } | Self::Limit { .. } => Errno::NOMEM,
            Self::Missing { .. } | Self::Unbound { .. } => Errno::NOENT,
            Self::Mapped { .. } | Self::Bound { .. } | Self::TypeConflict { .. } => Errno::EXIST,
            Self::Truncated { .. } | Self::Moved { .. } | Self::Collection | Self::Corrupt { .. } => {
                Errno::UCLEAN
            }
            Self::NotAHeap { .. }
            | Self::Size { .. }
            | Self::Foreign { .. }
            | Self::NotAllocated { .. }
            | Self::Name
            | Self::Untyped { .. }
            | Self::Layout { .. }
            | Self::Forked => Errno::INVAL,
        }
    }
}
