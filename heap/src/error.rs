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
        "the heap {path} is damaged: the failure of a node has left a mixture of older and newer pages; \
         rebuild it in a new file, or salvage its contents after `setfattr -n user.scifs.torn -v 0`"
    )]
    Torn { path: PathBuf },
    #[error(
        "{pages} pages of the heap {path} are unavailable; if a node is paused or disconnected, let it \
         rejoin; if it has crashed, rebuild the heap in a new file, with replicas"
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
    #[error("this attempt of the transaction is over; return the error from the body, which then runs again")]
    Restart,
    #[error(
        "the {length} bytes at {address:#x} are outside the heap of the transaction; access only memory that \
         was allocated from that heap"
    )]
    Outside { address: usize, length: usize },
    #[error("the word at {address:#x} is not aligned to 8 bytes; read or write it as a byte range")]
    Misaligned { address: usize },
    #[error(
        "{address:#x} is on a lazy page, which a transaction cannot access; use manually allocated memory, \
         which is always strict"
    )]
    Lazy { address: usize },
    #[error("{address:#x} is not manually allocated memory, so a transaction cannot write it")]
    NotManual { address: usize },
    #[error("the transaction is too large: it may {verb} at most {limit} bytes, in words of 8; split it up")]
    TooLarge { verb: &'static str, limit: usize },
    #[error(
        "the transaction is too large: the heap has no room for its log of {size} bytes; split it up, or \
         free objects"
    )]
    NoRoomForLog { size: usize },
    #[error("a nested transaction cannot use another heap; keep data that changes together in one heap")]
    OtherHeap,
    #[error(
        "this thread has called fork or exit within a transaction, which therefore cannot commit; do that \
         outside the transaction, or in an action that follows its commit"
    )]
    Abandoned,
    #[error("the transaction would sleep for ever, because it has read nothing before its retry")]
    EndlessRetry,
    #[error(
        "a durable transaction needs a heap with replicas; run setfattr -n user.scifs.replicas -v 2 on its \
         file"
    )]
    NoReplicas,
    #[error(
        "the transaction has committed, but may not be on the replicas: {0}; check scifs status, then close \
         the heap and open it again"
    )]
    NotDurable(Errno),
    #[error(
        "the heap is unavailable, because it was rolled back, a node has failed or the cluster is out of \
         memory; close it, open it again, and check whether the last transaction has committed"
    )]
    Faulted,
    #[error(
        "the heap {path} has failed, but other threads of this process still have it open; close it in all of \
         them, and then open it again"
    )]
    StillOpen { path: PathBuf },
    #[error("the heap {path} is in use; stop the programs that have it open, on all nodes")]
    InUse { path: PathBuf },
    #[error(
        "the heap has {count} manually allocated objects and {names} names for such memory; the pointers in \
         them are unknown, so only a heap of typed objects can be compacted"
    )]
    ManualObjects { count: usize, names: usize },
    #[error("{path} has several hard links, which would keep the old heap; remove the others first")]
    HardLinks { path: PathBuf },
    #[error("{path} was renamed or replaced during the compaction, which has changed nothing; run it again")]
    Renamed { path: PathBuf },
    #[error("the heap is damaged: it has {problem}; see scifs heap check")]
    Damaged { problem: String },
    #[error(
        "cannot replace {path}, which is unchanged: {errno}; this needs the heap's owner, write access to \
         its directory, and memory for the copy"
    )]
    Replace { path: PathBuf, errno: Errno },
}

impl Error {
    /// Returns the `errno` value that the C API reports.
    pub fn errno(&self) -> Errno {
        match self {
            Self::Client(error) => error.errno(),
            Self::Create { errno, .. } | Self::Thread(errno) => *errno,
            Self::OtherWriters { .. } => Errno::PERM,
            Self::InUse { .. } | Self::StillOpen { .. } => Errno::BUSY,
            Self::Renamed { .. } => Errno::STALE,
            Self::Abandoned => Errno::CANCELED,
            Self::HardLinks { .. } => Errno::MLINK,
            Self::Damaged { .. } => Errno::UCLEAN,
            Self::Replace { errno, .. } => *errno,
            Self::Restart => Errno::AGAIN,
            Self::Outside { .. } => Errno::FAULT,
            Self::TooLarge { .. } | Self::NoRoomForLog { .. } => Errno::TOOBIG,
            Self::OtherHeap => Errno::XDEV,
            Self::EndlessRetry => Errno::DEADLK,
            Self::NoReplicas => Errno::OPNOTSUPP,
            Self::NotDurable(_) | Self::Faulted => Errno::IO,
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
            | Self::ManualObjects { .. }
            | Self::Misaligned { .. }
            | Self::Lazy { .. }
            | Self::NotManual { .. }
            | Self::Name
            | Self::Untyped { .. }
            | Self::Layout { .. }
            | Self::Forked => Errno::INVAL,
        }
    }
}
