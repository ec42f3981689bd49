//! The ABI between client processes and the local daemon: ioctls on files and directories of the mount, and
//! Unix socket packets for requests that pass descriptors. All structures use native byte order and naturally
//! aligned fields, so they are also valid C structs.
//!
//! A process sets up a fast-path mapping as follows:
//!
//! 1. [`ATTACH`] on the open file proves access, and returns a ticket and the socket's name.
//! 2. [`Hello`] passes a new userfaultfd to the daemon, once per process. Only a user that holds a ticket
//!    can connect. A process in another network namespace connects with [`CONNECT`].
//! 3. [`Segment`] exchanges the ticket for the file's memfd, which the process maps at any address.
//! 4. [`Map`] asks the daemon to register that range and serve its faults.
//!
//! The daemon then tracks munmap, mremap, fork, exec and exit without the client's help. If it cannot track
//! forks, a child can obtain its parent's files through [`ForkKey`], [`Fork`] and [`Inherit`].
//!
//! Mutexes and other objects in a mapping use the *control file* ([`CONTROL_NAME`]) and name the mapped file
//! by its [`FileKey`]. The client thus needs no descriptor per mapped file, and never has to close one, which
//! would release the application's POSIX locks on that file. The `KEYED_` ioctls also work on any other
//! file of the mount, for processes that cannot reach the control file.

mod memfd;
pub mod mutex;
mod netns;
pub mod packets;
mod watch;

use nix::{request_code_none, request_code_read, request_code_write};
use thiserror::Error;
use zerocopy::{FromBytes, Immutable, IntoBytes};

pub use memfd::MemfdId;
pub use netns::namespace_suffix;
pub use watch::*;

/// The ABI version, which must match on both sides.
pub const VERSION: u32 = 2;

/// The offset of a file's first page in its memfd. It keeps the kernel from forming huge pages.
pub const MEMFD_START: u64 = 4096;

/// Returns whether the kernel can form huge pages in a mapping that has the file offset `offset` at
/// `address`. Such a mapping is coherent, but revoking the file's pages takes longer.
pub fn permits_huge_pages(address: u64, offset: u64) -> bool {
    const HUGE_PAGE_BYTES: u64 = 2 << 20;
    address.wrapping_sub(offset) % HUGE_PAGE_BYTES == MEMFD_START
}

/// The `type` field of all SciFS ioctl numbers.
const IOC_TYPE: u32 = 0xF5;

/// Returns an [`Attach`]. Regular files only.
pub const ATTACH: u32 = request_code_read!(IOC_TYPE, 1, Attach::BYTES) as u32;
/// Returns an [`Info`].
pub const INFO: u32 = request_code_read!(IOC_TYPE, 2, Info::BYTES) as u32;
/// Takes a [`Wait`]. Returns 0 when woken, or fails with EAGAIN (value mismatch), ETIMEDOUT or EINTR. Regular
/// files only.
pub const WAIT: u32 = request_code_write!(IOC_TYPE, 3, Wait::BYTES) as u32;
/// Takes a [`Notify`] and returns the number of waiters woken. Regular files only.
pub const NOTIFY: u32 = request_code_write!(IOC_TYPE, 4, Notify::BYTES) as u32;
/// Takes a [`Barrier`]. Returns 1 for one party and 0 for the rest, or EINVAL if the party counts differ.
///
/// On the control file, the open file description stands for the calling process. If it is released before
/// [`LEAVE`], the barrier breaks and the other parties fail with EOWNERDEAD. Other arrivals are anonymous.
pub const BARRIER: u32 = request_code_write!(IOC_TYPE, 5, Barrier::BYTES) as u32;
/// Takes a [`Prefetch`] and returns without waiting for the pages. Regular files only.
pub const PREFETCH: u32 = request_code_write!(IOC_TYPE, 6, Prefetch::BYTES) as u32;
/// Returns the [`FileKey`] of a regular file that is open for reading. The ioctl's result is 1 if the file is
/// lazily consistent and 0 otherwise, and stays the same while the file is open or mapped on this node.
pub const KEY: u32 = request_code_read!(IOC_TYPE, 7, FileKey::BYTES) as u32;
/// Takes a [`KeyedWait`] and behaves like [`WAIT`].
pub const KEYED_WAIT: u32 = request_code_write!(IOC_TYPE, 8, KeyedWait::BYTES) as u32;
/// Takes a [`KeyedNotify`] and behaves like [`NOTIFY`].
pub const KEYED_NOTIFY: u32 = request_code_write!(IOC_TYPE, 9, KeyedNotify::BYTES) as u32;
/// Takes a [`Claim`]; see [`claim`] for the results. Control file only.
pub const CLAIM: u32 = request_code_write!(IOC_TYPE, 10, Claim::BYTES) as u32;
/// Leaves all barriers at which no thread is waiting, without breaking them. Control file only.
pub const LEAVE: u32 = request_code_none!(IOC_TYPE, 11) as u32;
/// Takes a [`Connect`]. Fails with EACCES without a ticket, and with EPERM if the daemon may not ptrace the
/// caller.
pub const CONNECT: u32 = request_code_write!(IOC_TYPE, 12, Connect::BYTES) as u32;
/// Blocks until all earlier stores of this node to lazily consistent files are visible on every node.
pub const RELEASE: u32 = request_code_none!(IOC_TYPE, 13) as u32;
/// Takes a [`Pin`]. Regular files that are open for reading only.
pub const PIN: u32 = request_code_write!(IOC_TYPE, 14, Pin::BYTES) as u32;
/// Takes a [`KeyedPin`] and behaves like [`PIN`].
pub const KEYED_PIN: u32 = request_code_write!(IOC_TYPE, 15, KeyedPin::BYTES) as u32;
/// Takes a [`PrefetchVector`]. Regular files only.
pub const PREFETCHV: u32 = request_code_write!(IOC_TYPE, 16, PrefetchVector::BYTES) as u32;

/// Returns the [`FileKey`] that proves write access to a regular file.
pub const WRITE_KEY: u32 = request_code_read!(IOC_TYPE, 17, FileKey::BYTES) as u32;
/// Takes a [`KeyedBarrier`] and behaves like an anonymous [`BARRIER`].
pub const KEYED_BARRIER: u32 = request_code_write!(IOC_TYPE, 18, KeyedBarrier::BYTES) as u32;
/// Takes a [`DiffUnit`]. Regular files that are open for writing only.
pub const DIFF_UNIT: u32 = request_code_write!(IOC_TYPE, 19, DiffUnit::BYTES) as u32;
/// Takes a [`FileKey`] and behaves like [`RELEASE`] on that file.
pub const KEYED_RELEASE: u32 = request_code_write!(IOC_TYPE, 20, FileKey::BYTES) as u32;
/// Takes a [`FileKey`] and behaves like fsync(2) on that file.
pub const KEYED_SYNC: u32 = request_code_write!(IOC_TYPE, 21, FileKey::BYTES) as u32;

pub const ALL: [u32; 24] = [
    WATCH_KEY,
    WATCH,
    WATCH_READ,
    ATTACH,
    INFO,
    WAIT,
    NOTIFY,
    BARRIER,
    PREFETCH,
    KEY,
    KEYED_WAIT,
    KEYED_NOTIFY,
    CLAIM,
    LEAVE,
    CONNECT,
    RELEASE,
    PIN,
    KEYED_PIN,
    PREFETCHV,
    WRITE_KEY,
    KEYED_BARRIER,
    DIFF_UNIT,
    KEYED_RELEASE,
    KEYED_SYNC,
];

/// The bits of an inode number. In the kernel's cached attributes, the higher bits may vary for one open
/// file.
pub const INODE_BITS: u32 = 41;

/// The name of the control file. It exists in every directory of a mount without being listed, is empty, and
/// can be opened for reading and mapped privately by every user. If it is opened with O_SYNC, closing a
/// descriptor performs a [`RELEASE`].
pub const CONTROL_NAME: &str = ".scifs-control";

/// The `timeout_ns` value that disables the timeout.
pub const FOREVER: u64 = u64::MAX;
pub const NAME_BYTES: usize = 64;
pub type Ticket = [u8; 16];
/// A NUL-padded string.
pub type Name = [u8; NAME_BYTES];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("malformed libscifs message, or ABI version mismatch")]
pub struct Malformed;

/// Defines the conversions of structures. `IntoBytes` rejects padding at compile time, so each gap in a
/// structure has a `reserved` field.
macro_rules! byte_conversions {
    ($($name:ident),*) => {$(
        impl $name {
            pub const BYTES: usize = size_of::<Self>();

            pub fn to_bytes(&self) -> [u8; Self::BYTES] {
                zerocopy::transmute!(*self)
            }

            /// Decodes a buffer of exactly `BYTES` bytes.
            pub fn from_bytes(bytes: &[u8]) -> Result<Self, Malformed> {
                Self::read_from_bytes(bytes).map_err(|_| Malformed)
            }
        }
    )*};
}

// The modules follow the macro, which they use.
pub mod gateway;
pub mod messages;

byte_conversions! {
    Watch, WatchEvent,
    Attach, Info, Wait, Notify, Barrier, Prefetch, PrefetchVector, FileKey, KeyedWait, DiffUnit, KeyedBarrier,
    KeyedNotify, Pin, KeyedPin, Claim, Connect, Hello, Welcome, Segment, Map, Done, ForkKey, Fork, Forked,
    Inherit, Inherited, CountArrivals
}

/// The result of [`ATTACH`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Attach {
    pub version: u32,
    /// See [`WRITABLE`] and [`UNTRUSTED`].
    pub flags: u32,
    pub inode: u64,
    /// The file's cluster-wide virtual address.
    pub address: u64,
    pub size: u64,
    /// Single-use, and valid only while the file stays open.
    pub ticket: Ticket,
    /// The abstract name of the daemon's SOCK_SEQPACKET socket, without the leading NUL. It ends with
    /// the socket's [`namespace_suffix`].
    pub socket: Name,
}

/// The ticket is valid. This requires a descriptor opened with O_RDWR.
pub const WRITABLE: u32 = 1;
/// No ticket was issued because the mount's `fast_path_users=` does not include the caller.
pub const UNTRUSTED: u32 = 2;

/// The result of [`INFO`]. Counters cover the whole node since it started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Info {
    pub version: u32,
    /// This node's ID.
    pub node: u32,
    /// Nodes in the cluster.
    pub nodes: u32,
    /// Processes using the fast path on this node.
    pub attached: u32,
    /// Page faults on both the FUSE path and the fast path.
    pub faults: u64,
    /// Page faults that involved another node.
    pub faults_remote: u64,
    pub pages_received: u64,
    pub pages_sent: u64,
    pub pages_revoked: u64,
    pub memory_used: u64,
    pub memory_budget: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Wait {
    /// File offset of the futex word, aligned to its width.
    pub offset: u64,
    /// The caller sleeps only if the word has this value.
    pub expected: u64,
    /// 4 or 8 bytes.
    pub width: u32,
    pub reserved: u32,
    pub timeout_ns: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Notify {
    pub offset: u64,
    /// Maximum number of waiters to wake.
    pub count: u32,
    pub reserved: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Barrier {
    pub name: Name,
    pub parties: u32,
    pub reserved: u32,
    pub timeout_ns: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Prefetch {
    pub offset: u64,
    pub bytes: u64,
    /// 0 for read access, 1 for write access.
    pub mode: u32,
    pub reserved: u32,
}

pub const PREFETCH_RANGES_MAX: usize = 128;
/// Blocks until all pages have arrived, or fails with EINTR. The transfers continue after an interrupt.
pub const PREFETCH_WAIT: u32 = 1;

/// Requests several ranges at once. Each is clipped to the size of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct PrefetchVector {
    /// The number of `ranges` in use.
    pub count: u32,
    /// See [`PREFETCH_WAIT`].
    pub flags: u32,
    pub ranges: [Prefetch; PREFETCH_RANGES_MAX],
}

/// Names a file in requests to the control file, and proves that the caller has opened it. Requests with
/// a forged key fail with EACCES. A key works while the file is open or mapped on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct FileKey {
    pub inode: u64,
    pub secret: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct KeyedWait {
    pub key: FileKey,
    pub wait: Wait,
}

/// Makes this node publish its stores to whole pages of a lazy file in aligned words. It lasts as long as
/// a [`Pin`]. A file can have 16 such ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct DiffUnit {
    pub offset: u64,
    pub bytes: u64,
    /// The size of a word: 1, 2, 4 or 8 bytes.
    pub unit: u32,
    pub reserved: u32,
}

/// An arrival at the barrier that a place in a file stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct KeyedBarrier {
    /// The result of [`WRITE_KEY`].
    pub key: FileKey,
    pub offset: u64,
    pub parties: u32,
    pub reserved: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct KeyedNotify {
    pub key: FileKey,
    pub notify: Notify,
}

/// Makes the pages of a non-empty byte range strictly coherent on this node, until the file is no longer
/// open or mapped on it. Fails with EINVAL if one of the pages is beyond the end of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Pin {
    pub offset: u64,
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct KeyedPin {
    pub key: FileKey,
    pub pin: Pin,
}

/// An operation on a *claim*: a cluster-wide lock on a number, which conflicts with no other lock on the
/// file. A claim lasts until the control file's open file description is released or the node fails.
/// Processes hold claims so that others can tell whether they are alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Claim {
    pub key: FileKey,
    /// Below 2^62.
    pub number: u64,
    /// See [`claim`].
    pub operation: u32,
    pub reserved: u32,
}

/// The operations of a [`Claim`]. None of them waits for a conflicting claim.
pub mod claim {
    /// Returns 1 if another open file description has a claim on the number, and 0 otherwise.
    pub const TEST: u32 = 0;
    /// Acquires a shared claim, or fails with EAGAIN.
    pub const SHARED: u32 = 1;
    /// Acquires an exclusive claim, or fails with EAGAIN.
    pub const EXCLUSIVE: u32 = 2;
}

/// Names one end of a SOCK_SEQPACKET socket pair that the caller created. The daemon duplicates it and
/// serves it like a connection to its own socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Connect {
    pub descriptor: i32,
    pub reserved: u32,
    /// The socket's SO_COOKIE.
    pub cookie: u64,
}

/// Request types, stored in the first field of each client packet.
pub mod kind {
    pub const HELLO: u32 = 1;
    pub const SEGMENT: u32 = 2;
    pub const MAP: u32 = 3;
    pub const FORK_KEY: u32 = 4;
    pub const FORK: u32 = 5;
    pub const INHERIT: u32 = 6;
    pub const COUNT_ARRIVALS: u32 = 7;
}

/// The first request on a connection. Carries a new non-blocking userfaultfd, on which the daemon calls
/// UFFDIO_API with its own capabilities. The reply is [`Welcome`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Hello {
    pub kind: u32,
    pub version: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Welcome {
    /// 0 on success.
    pub errno: i32,
    /// See [`FOLLOWS_FORKS`].
    pub flags: u32,
}

/// The daemon receives fork events. Without this flag, the client must mark its mappings MADV_DONTFORK.
pub const FOLLOWS_FORKS: u32 = 1;

/// Redeems a ticket. The reply is [`Done`] with the file's memfd, in which the file begins at
/// [`MEMFD_START`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Segment {
    pub kind: u32,
    pub reserved: u32,
    pub ticket: Ticket,
}

/// Reports a new, untouched MAP_SHARED mapping of a memfd. The reply is [`Done`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Map {
    pub kind: u32,
    pub reserved: u32,
    pub inode: u64,
    pub address: u64,
    pub bytes: u64,
    /// File offset of `address`.
    pub offset: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Done {
    pub errno: i32,
    pub reserved: u32,
}

/// Registers two random secrets for [`Fork`] requests, once per [`Hello`]. The reply is [`Done`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct ForkKey {
    pub kind: u32,
    pub reserved: u32,
    pub key: Ticket,
    pub proof: Ticket,
}

/// Prepares for a fork of the process that registered `key`. Valid on any connection, even before
/// [`Hello`], because the application may have closed the original one. The reply is [`Forked`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Fork {
    pub kind: u32,
    pub reserved: u32,
    pub key: Ticket,
}

/// Carries a new connection for the child, which keeps the parent's mapped files open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Forked {
    pub errno: i32,
    pub reserved: u32,
    /// Shows that the reply is from the daemon, not from a process that bound its name after it exited.
    pub proof: Ticket,
}

/// Takes the next of the parent's files, like [`Segment`]. The reply is [`Inherited`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Inherit {
    pub kind: u32,
    pub reserved: u32,
}

/// Carries the file's memfd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Inherited {
    /// ENOENT if no file is left.
    pub errno: i32,
    pub reserved: u32,
    pub inode: u64,
}

/// Asks for a counter that rises before the daemon maps pages into the process. While it stays the same, the
/// process can read nothing new from other nodes in a strict file. The reply is [`Done`], and carries a memfd
/// with the `u64`. A process can ask only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct CountArrivals {
    pub kind: u32,
    pub reserved: u32,
}

/// Upper bound on the size of any packet.
pub const PACKET_BYTES_MAX: usize = 128;

/// Encodes a [`Name`]. Returns `None` if `text` is too long or contains a NUL.
pub fn name(text: &str) -> Option<Name> {
    // The last byte is left for the terminator.
    if text.len() >= NAME_BYTES || text.contains('\0') {
        return None;
    }
    let mut name = [0; NAME_BYTES];
    name[..text.len()].copy_from_slice(text.as_bytes());
    Some(name)
}

pub fn text_of(name: &Name) -> Option<&str> {
    let end = name.iter().position(|byte| *byte == 0)?;
    std::str::from_utf8(name.get(..end)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn structures_round_trip_and_wrong_lengths_are_rejected() {
        let wait = Wait { offset: 8, expected: 7, width: 4, reserved: 0, timeout_ns: FOREVER };
        let bytes = wait.to_bytes();
        assert_eq!(bytes.len(), Wait::BYTES);
        assert_eq!(Wait::from_bytes(&bytes), Ok(wait));
        assert_eq!(Wait::from_bytes(&bytes[1..]), Err(Malformed));
        assert_eq!(Wait::from_bytes(&[&bytes[..], &[0]].concat()), Err(Malformed));
    }

    #[test]
    fn ioctl_numbers_match_the_c_macros() {
        assert_eq!(ATTACH, 0x8070_F501);
        assert_eq!(WAIT, 0x4020_F503);
        assert_eq!(NOTIFY, 0x4010_F504);
    }

    #[test]
    fn invalid_names_are_rejected() {
        assert_eq!(name("phase").as_ref().and_then(text_of), Some("phase"));
        assert_eq!(name(&"x".repeat(NAME_BYTES)), None);
        assert_eq!(name("a\0b"), None);
    }
}
