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

use std::os::fd::BorrowedFd;

use nix::{request_code_none, request_code_read, request_code_write};
use rustix::io::Errno;
use thiserror::Error;

/// The ABI version, which must match on both sides.
pub const VERSION: u32 = 1;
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

pub const ALL: [u32; 21] = [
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

/// A fixed-size field in native byte order.
trait Field: Sized {
    const BYTES: usize;
    fn put(&self, to: &mut &mut [u8]);
    fn take(from: &mut &[u8]) -> Option<Self>;
}

macro_rules! number {
    ($($type:ty),*) => {$(
        impl Field for $type {
            const BYTES: usize = size_of::<$type>();
            fn put(&self, to: &mut &mut [u8]) {
                self.to_ne_bytes().put(to);
            }
            fn take(from: &mut &[u8]) -> Option<Self> {
                from.split_off(..Self::BYTES).and_then(|bytes| bytes.try_into().ok()).map(Self::from_ne_bytes)
            }
        }
    )*};
}
number!(u32, i32, u64);

impl<const N: usize> Field for [u8; N] {
    const BYTES: usize = N;
    fn put(&self, to: &mut &mut [u8]) {
        if let Some(place) = to.split_off_mut(..N) {
            place.copy_from_slice(self);
        }
    }
    fn take(from: &mut &[u8]) -> Option<Self> {
        from.split_off(..N).and_then(|bytes| bytes.try_into().ok())
    }
}

impl<T: Field + Copy, const N: usize> Field for [T; N] {
    const BYTES: usize = N * T::BYTES;
    fn put(&self, to: &mut &mut [u8]) {
        self.iter().for_each(|item| item.put(to));
    }
    fn take(from: &mut &[u8]) -> Option<Self> {
        (0..N).map(|_| T::take(from)).collect::<Option<Vec<_>>>()?.try_into().ok()
    }
}

macro_rules! layout {
    ($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct $name { $($(#[$field_doc])* pub $field: $type,)* }

        impl $name {
            pub const BYTES: usize = 0 $(+ <$type as Field>::BYTES)*;

            pub fn to_bytes(&self) -> [u8; Self::BYTES] {
                let mut bytes = [0; Self::BYTES];
                self.put(&mut bytes.as_mut_slice());
                bytes
            }

            /// Decodes a buffer of exactly `BYTES` bytes.
            pub fn from_bytes(mut bytes: &[u8]) -> Result<Self, Malformed> {
                let all = Self::take(&mut bytes).ok_or(Malformed)?;
                if bytes.is_empty() { Ok(all) } else { Err(Malformed) }
            }
        }

        impl Field for $name {
            const BYTES: usize = $name::BYTES;
            fn put(&self, to: &mut &mut [u8]) {
                $(self.$field.put(to);)*
            }
            fn take(from: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: Field::take(from)?,)* })
            }
        }
    };
}

layout! {
    /// The result of [`ATTACH`].
    Attach {
        version: u32,
        /// See [`WRITABLE`] and [`UNTRUSTED`].
        flags: u32,
        inode: u64,
        /// The file's cluster-wide virtual address.
        address: u64,
        size: u64,
        /// Single-use, and valid only while the file stays open.
        ticket: Ticket,
        /// The abstract name of the daemon's SOCK_SEQPACKET socket, without the leading NUL. It ends with
        /// the socket's [`namespace_suffix`].
        socket: Name,
    }
}

/// The ticket is valid. This requires a descriptor opened with O_RDWR.
pub const WRITABLE: u32 = 1;
/// No ticket was issued because the mount's `fast_path_users=` does not include the caller.
pub const UNTRUSTED: u32 = 2;

layout! {
    /// The result of [`INFO`]. Counters cover the whole node since it started.
    Info {
        version: u32,
        /// This node's ID.
        node: u32,
        /// Nodes in the cluster.
        nodes: u32,
        /// Processes using the fast path on this node.
        attached: u32,
        /// Page faults on both the FUSE path and the fast path.
        faults: u64,
        /// Page faults that involved another node.
        faults_remote: u64,
        pages_received: u64,
        pages_sent: u64,
        pages_revoked: u64,
        memory_used: u64,
        memory_budget: u64,
    }
}

layout! {
    Wait {
        /// File offset of the futex word, aligned to its width.
        offset: u64,
        /// The caller sleeps only if the word has this value.
        expected: u64,
        /// 4 or 8 bytes.
        width: u32,
        reserved: u32,
        timeout_ns: u64,
    }
}

layout! {
    Notify {
        offset: u64,
        /// Maximum number of waiters to wake.
        count: u32,
        reserved: u32,
    }
}

layout! {
    Barrier {
        name: Name,
        parties: u32,
        reserved: u32,
        timeout_ns: u64,
    }
}

layout! {
    Prefetch {
        offset: u64,
        bytes: u64,
        /// 0 for read access, 1 for write access.
        mode: u32,
        reserved: u32,
    }
}

pub const PREFETCH_RANGES_MAX: usize = 128;
/// Blocks until all pages have arrived, or fails with EINTR. The transfers continue after an interrupt.
pub const PREFETCH_WAIT: u32 = 1;

layout! {
    /// Requests several ranges at once. Each is clipped to the size of the file.
    PrefetchVector {
        /// The number of `ranges` in use.
        count: u32,
        /// See [`PREFETCH_WAIT`].
        flags: u32,
        ranges: [Prefetch; PREFETCH_RANGES_MAX],
    }
}

layout! {
    /// Names a file in requests to the control file, and proves that the caller has opened it. Requests with
    /// a forged key fail with EACCES. A key works while the file is open or mapped on this node.
    FileKey {
        inode: u64,
        secret: u64,
    }
}

layout! {
    KeyedWait {
        key: FileKey,
        wait: Wait,
    }
}

layout! {
    /// Makes this node publish its stores to whole pages of a lazy file in aligned words. It lasts as long as
    /// a [`Pin`]. A file can have 16 such ranges.
    DiffUnit {
        offset: u64,
        bytes: u64,
        /// The size of a word: 1, 2, 4 or 8 bytes.
        unit: u32,
        reserved: u32,
    }
}

layout! {
    /// An arrival at the barrier that a place in a file stands for.
    KeyedBarrier {
        /// The result of [`WRITE_KEY`].
        key: FileKey,
        offset: u64,
        parties: u32,
        reserved: u32,
    }
}

layout! {
    KeyedNotify {
        key: FileKey,
        notify: Notify,
    }
}

layout! {
    /// Makes the pages of a non-empty byte range strictly coherent on this node, until the file is no longer
    /// open or mapped on it. Fails with EINVAL if one of the pages is beyond the end of the file.
    Pin {
        offset: u64,
        bytes: u64,
    }
}

layout! {
    KeyedPin {
        key: FileKey,
        pin: Pin,
    }
}

layout! {
    /// An operation on a *claim*: a cluster-wide lock on a number, which conflicts with no other lock on the
    /// file. A claim lasts until the control file's open file description is released or the node fails.
    /// Processes hold claims so that others can tell whether they are alive.
    Claim {
        key: FileKey,
        /// Below 2^62.
        number: u64,
        /// See [`claim`].
        operation: u32,
        reserved: u32,
    }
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

layout! {
    /// Names one end of a SOCK_SEQPACKET socket pair that the caller created. The daemon duplicates it and
    /// serves it like a connection to its own socket.
    Connect {
        descriptor: i32,
        reserved: u32,
        /// The socket's SO_COOKIE.
        cookie: u64,
    }
}

/// Identifies a socket's network namespace. A client must not connect to a name with another suffix than that
/// of its own socket, because any process in its namespace could have bound that name.
pub fn namespace_suffix(socket: BorrowedFd<'_>) -> Result<String, Errno> {
    crate::sys::netns_cookie(socket).map(|cookie| format!("@{cookie:x}"))
}

/// Request types, stored in the first field of each client packet.
pub mod kind {
    pub const HELLO: u32 = 1;
    pub const SEGMENT: u32 = 2;
    pub const MAP: u32 = 3;
    pub const FORK_KEY: u32 = 4;
    pub const FORK: u32 = 5;
    pub const INHERIT: u32 = 6;
}

layout! {
    /// The first request on a connection. Carries a new non-blocking userfaultfd, on which the daemon calls
    /// UFFDIO_API with its own capabilities. The reply is [`Welcome`].
    Hello {
        kind: u32,
        version: u32,
    }
}

layout! {
    Welcome {
        /// 0 on success.
        errno: i32,
        /// See [`FOLLOWS_FORKS`].
        flags: u32,
    }
}

/// The daemon receives fork events. Without this flag, the client must mark its mappings MADV_DONTFORK.
pub const FOLLOWS_FORKS: u32 = 1;

layout! {
    /// Redeems a ticket. The reply is [`Done`] with the file's memfd, whose offsets equal file offsets.
    Segment {
        kind: u32,
        reserved: u32,
        ticket: Ticket,
    }
}

layout! {
    /// Reports a new, untouched MAP_SHARED mapping of a memfd. The reply is [`Done`].
    Map {
        kind: u32,
        reserved: u32,
        inode: u64,
        address: u64,
        bytes: u64,
        /// File offset of `address`.
        offset: u64,
    }
}

layout! {
    Done {
        errno: i32,
        reserved: u32,
    }
}

layout! {
    /// Registers two random secrets for [`Fork`] requests, once per [`Hello`]. The reply is [`Done`].
    ForkKey {
        kind: u32,
        reserved: u32,
        key: Ticket,
        proof: Ticket,
    }
}

layout! {
    /// Prepares for a fork of the process that registered `key`. Valid on any connection, even before
    /// [`Hello`], because the application may have closed the original one. The reply is [`Forked`].
    Fork {
        kind: u32,
        reserved: u32,
        key: Ticket,
    }
}

layout! {
    /// Carries a new connection for the child, which keeps the parent's mapped files open.
    Forked {
        errno: i32,
        reserved: u32,
        /// Shows that the reply is from the daemon, not from a process that bound its name after it exited.
        proof: Ticket,
    }
}

layout! {
    /// Takes the next of the parent's files, like [`Segment`]. The reply is [`Inherited`].
    Inherit {
        kind: u32,
        reserved: u32,
    }
}

layout! {
    /// Carries the file's memfd.
    Inherited {
        /// ENOENT if no file is left.
        errno: i32,
        reserved: u32,
        inode: u64,
    }
}

/// Upper bound on the size of any packet.
pub const PACKET_BYTES_MAX: usize = 128;

/// Encodes a [`Name`]. Returns `None` if `text` is too long or contains a NUL.
pub fn name(text: &str) -> Option<Name> {
    let mut name = [0; NAME_BYTES];
    let place = name.get_mut(..text.len()).filter(|_| text.len() < NAME_BYTES && !text.contains('\0'))?;
    place.copy_from_slice(text.as_bytes());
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
