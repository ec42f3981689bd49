//! Client errors. Each maps to an errno and has a message that suggests a fix.

use std::path::PathBuf;

use rustix::io::Errno;
use scifs_abi::messages::{PAYLOAD_BYTES_MAX, PROMISES_MAX, SUBSCRIPTIONS_MAX, SUBSCRIPTIONS_PER_USER_MAX};
use thiserror::Error;

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Error {
    #[error("cannot open {path}: {errno}; {}", advice(*errno))]
    Open { path: PathBuf, errno: Errno },
    #[error("{path} is not on a SciFS mount; list the mounts with findmnt -t fuse.scifs")]
    NotOurs { path: PathBuf },
    #[error("{path} is a directory; pass the path of a file")]
    Folder { path: PathBuf },
    #[error("{path} is empty; set its size first with scifs create or ftruncate")]
    Empty { path: PathBuf },
    #[error("the protection must be PROT_READ or PROT_READ | PROT_WRITE")]
    Protection,
    #[error("{what} must be a multiple of the page size (4096)")]
    Unaligned { what: &'static str },
    #[error("offset {offset} is past the end of the file ({size} bytes); lower it or extend the file")]
    BehindEnd { offset: u64, size: u64 },
    #[error(
        "address {address:#x} for {path} is already mapped, possibly by the same file; unmap it first, or \
         map at another address with scifs_map_at (pointers stored in the file will be invalid)"
    )]
    Taken { path: PathBuf, address: usize },
    #[error("cannot map {path}: {errno}; {}", advice(*errno))]
    Map { path: PathBuf, errno: Errno },
    #[error("cannot read the extended attribute user.scifs.address of {path}: {errno}")]
    Address { path: PathBuf, errno: Errno },
    #[error("{address:#x} is not the start of a mapping; pass the result of scifs_map or scifs_map_at")]
    NotBegin { address: usize },
    #[error(
        "the range at {address:#x} is not within a single mapping created by scifs_map, scifs_map_at \
         or scifs_heap_open"
    )]
    NotMapped { address: usize },
    #[error("the range must be at least one byte long")]
    NoLength,
    #[error("the mode must be SCIFS_READ or SCIFS_WRITE; locks also accept SCIFS_NOWAIT")]
    Mode,
    #[error("a write lock requires a writable mapping; map with PROT_READ | PROT_WRITE")]
    LockReadOnly,
    #[error("the range is locked; retry later, or leave SCIFS_NOWAIT out to block")]
    Locked,
    #[error("no such lock; pass scifs_unlock the same address, length and mode as scifs_lock")]
    NotLocked,
    #[error("cannot lock: {errno}; {}", advice(*errno))]
    Lock { errno: Errno },
    #[error("the lock is held; retry later, or use the blocking form")]
    Busy,
    #[error("this thread already holds the lock; unlock it first")]
    Deadlock,
    #[error("this thread does not hold the lock; unlock it from the thread that locked it")]
    NotOwner,
    #[error(
        "the lock's previous owner died while holding it; this thread now holds it, so repair the data \
         and unlock"
    )]
    OwnerDied,
    #[error("the semaphore has reached its maximum value")]
    Overflow,
    #[error("the word must be aligned and 4 or 8 bytes wide")]
    Word,
    #[error("the futex word does not have the expected value; reload it before waiting")]
    OtherValue,
    #[error("the wait timed out")]
    TimedOut,
    #[error("interrupted by a signal; retry the call")]
    Interrupted,
    #[error("a barrier name must be 1 to 63 bytes long")]
    BarrierName,
    #[error("a barrier needs at least one party, and all callers must pass the same count")]
    Parties,
    #[error(
        "the barrier is broken because one of its parties has died; repair the shared data, then reuse the \
         barrier with a new group"
    )]
    BarrierBroken,
    #[error(
        "the message has {bytes} bytes, but the limit is {PAYLOAD_BYTES_MAX}; store the data in the file, \
         and send its address"
    )]
    MessageTooLong { bytes: usize },
    #[error("sending a message requires write access to the file; map it with PROT_READ | PROT_WRITE")]
    SendReadOnly,
    #[error(
        "too many subscriptions: a node allows {SUBSCRIPTIONS_PER_USER_MAX} for each user and \
         {SUBSCRIPTIONS_MAX} in all; end some, or cover several ranges with one"
    )]
    TooManySubscriptions,
    #[error("the running transactions of a process can send {PROMISES_MAX} messages; combine some of them")]
    TooManyPromises,
    #[error(
        "the subscription has ended, because this node has lost contact with the cluster; subscribe again, \
         and then read the shared data again"
    )]
    SubscriptionEnded,
    #[error("no node holds a page of the range, so any node is as near to it as another")]
    NoHolder,
    #[error(
        "revision {revision} has expired, or belongs to an earlier cluster; start a watch without a \
         revision, and then list the files again"
    )]
    RevisionExpired { revision: u64 },
    #[error("the cluster has not reached revision {revision}; pass the revision of an event")]
    RevisionAhead { revision: u64 },
    #[error(
        "this user or this node has too many watches; close some, or watch a common ancestor recursively"
    )]
    TooManyWatches,
    #[error("the daemon does not support {what}; upgrade it to match this library")]
    NotOffered { what: &'static str },
    #[error("there is no SciFS mount on this machine; mount one first: mount -t fuse scifs /dsm")]
    NoMount,
    #[error("this machine has several SciFS mounts; select one by setting SCIFS_MOUNT or mapping a file")]
    WhichMount,
    #[error("{what} failed: {errno}; {}", advice(*errno))]
    Node { what: &'static str, errno: Errno },
    #[error("unexpected reply from the daemon; install matching versions of scifs and libscifs")]
    Version,
    #[error("this process is not part of a restartable job; start it with scifs run or scifs java --state")]
    NoJob,
    #[error("cannot take a checkpoint, because the job's launcher is gone or is stopping this rank")]
    JobEnded,
    #[error("{what}; see scifs.h")]
    Argument { what: &'static str },
    #[error("internal error in libscifs; please report it with steps to reproduce")]
    Bug,
}

impl Error {
    /// Returns a function for `map_err` that names the request to the daemon that failed.
    pub(crate) fn node(what: &'static str) -> impl Fn(Errno) -> Self {
        move |errno| Self::Node { what, errno }
    }

    /// Works like [`Self::node`] for an ioctl that may block, or that an older daemon may lack.
    pub(crate) fn ioctl(what: &'static str) -> impl Fn(Errno) -> Self {
        move |errno| match errno {
            Errno::NOTTY | Errno::NOSYS => Self::NotOffered { what },
            Errno::INTR => Self::Interrupted,
            Errno::TIMEDOUT => Self::TimedOut,
            errno => Self::Node { what, errno },
        }
    }

    /// Returns the `errno` value that the C API reports.
    pub fn errno(&self) -> Errno {
        match self {
            Self::Open { errno, .. }
            | Self::Map { errno, .. }
            | Self::Address { errno, .. }
            | Self::Lock { errno }
            | Self::Node { errno, .. } => *errno,
            Self::NotOurs { .. } | Self::NoMount | Self::WhichMount => Errno::NODEV,
            Self::Folder { .. } => Errno::ISDIR,
            Self::Taken { .. } => Errno::EXIST,
            Self::BehindEnd { .. } => Errno::NXIO,
            Self::NotMapped { .. } => Errno::FAULT,
            Self::LockReadOnly | Self::SendReadOnly => Errno::ACCESS,
            Self::MessageTooLong { .. } => Errno::MSGSIZE,
            Self::TooManySubscriptions => Errno::NOSPC,
            Self::TooManyPromises => Errno::TOOBIG,
            Self::SubscriptionEnded => Errno::IO,
            Self::NoHolder => Errno::NODATA,
            Self::Locked | Self::OtherValue => Errno::AGAIN,
            Self::NotLocked | Self::NotOwner => Errno::PERM,
            Self::OwnerDied | Self::BarrierBroken => Errno::OWNERDEAD,
            Self::Busy => Errno::BUSY,
            Self::RevisionExpired { .. } => Errno::RANGE,
            Self::RevisionAhead { .. } => Errno::INVAL,
            Self::TooManyWatches => Errno::NOSPC,
            Self::Deadlock => Errno::DEADLK,
            Self::Overflow => Errno::OVERFLOW,
            Self::TimedOut => Errno::TIMEDOUT,
            Self::Interrupted => Errno::INTR,
            Self::NotOffered { .. } | Self::NoJob => Errno::OPNOTSUPP,
            Self::JobEnded => Errno::CANCELED,
            Self::Version => Errno::PROTO,
            Self::Bug => Errno::NOTRECOVERABLE,
            Self::Empty { .. }
            | Self::Protection
            | Self::Unaligned { .. }
            | Self::NotBegin { .. }
            | Self::NoLength
            | Self::Mode
            | Self::Word
            | Self::BarrierName
            | Self::Argument { .. }
            | Self::Parties => Errno::INVAL,
        }
    }
}

/// The reason a mapping uses the FUSE path, which is slower but equally coherent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Why {
    #[error("the daemon does not support the fast path ({0}); it may be an older version")]
    NotOffered(Errno),
    #[error(
        "the fast path requires write permission, even for reading; make the file writable for this user"
    )]
    ReadOnly,
    #[error(
        "this user may not use the fast path; ask the administrator to add you to the group scifs, and log in \
         again; or to mount with fast_path_users=@GROUP and give that group access to /dev/userfaultfd"
    )]
    Untrusted,
    #[error(
        "this user cannot create a userfaultfd; ask the administrator to add you to the group scifs, and log in \
         again; or to run setfacl -m user:USER:rw /dev/userfaultfd; or, if the program passes no mapped memory \
         to system calls, use scifs exec --user-mode-only or set SCIFS_USER_MODE_ONLY=1"
    )]
    NoUserfault,
    #[error(
        "the daemon lacks CAP_SYS_PTRACE, which it needs to track forks; use scifs exec \
         --user-mode-only, which follows fork(3) through /proc instead, or run the daemon as root"
    )]
    Forks,
    #[error(
        "the daemon is in another network namespace and cannot take a socket from this process ({0}); run \
         it as root, or share its network namespace"
    )]
    Namespace(Errno),
    #[error("the mapping was requested with {0}")]
    Asked(&'static str),
    #[error("this process shares its parent's address space (vfork)")]
    Borrowed,
    #[error("a signal handler called mmap during another mmap")]
    Interrupted,
    #[error("the daemon uses a different ABI version; install matching versions of scifs and libscifs")]
    Version,
    #[error("the daemon closed the connection")]
    Lost,
    #[error("cannot {doing}: {errno}")]
    Failed { doing: &'static str, errno: Errno },
}

impl Why {
    /// Returns a function for `map_err` that names the step that failed.
    pub fn failed(doing: &'static str) -> impl Fn(Errno) -> Self {
        move |errno| Self::Failed { doing, errno }
    }
}

/// Suggests a fix for an errno returned by an operation on a SciFS mount.
pub fn advice(errno: Errno) -> &'static str {
    match errno {
        Errno::NOENT => "check the path, or create the file with scifs create",
        Errno::ACCESS | Errno::PERM => {
            "check the file's mode and owner; other users need the allow_other mount option"
        }
        Errno::BADF => {
            "the application closed a descriptor owned by libscifs; keep it open, or map the file again"
        }
        Errno::NOTCONN => "the daemon has exited; unmount and mount again",
        Errno::IO => "the cluster timed out or a page was lost; check scifs status",
        Errno::NOMEM => "out of mappings or address space; unmap unused ranges or raise vm.max_map_count",
        Errno::NOSPC => "memory is low; delete files, or add a node or memory",
        Errno::MFILE | Errno::NFILE => "close unused files or raise ulimit -n",
        Errno::DEADLK => "release a lock that another process is waiting for",
        Errno::NOLCK => "too many locks are held; release some",
        Errno::INVAL => "an argument is out of range; see scifs.h",
        Errno::AGAIN => "recheck the condition and retry",
        Errno::NODEV => "use a file on a SciFS mount, or create a mount: mount -t fuse scifs /dsm",
        Errno::ISDIR => "pass the path of a file, not a directory",
        Errno::EXIST => "the address is already mapped; unmap it first",
        Errno::FAULT => "pass an address inside a mapping created by scifs_map or scifs_map_at",
        Errno::TIMEDOUT => "the timeout expired",
        Errno::INTR => "interrupted by a signal; retry the call",
        Errno::OPNOTSUPP => "the daemon is older than this library; upgrade it",
        Errno::PROTO => "install matching versions of scifs and libscifs",
        Errno::NXIO => "the offset is past the end of the file",
        _ => "check scifs status and the daemon's log",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_suggest_a_fix() {
        let open = Error::Open { path: "/dsm/x".into(), errno: Errno::NOENT };
        assert!(
            open.to_string().starts_with("cannot open /dsm/x: ") && open.to_string().contains("scifs create")
        );
        assert_eq!(open.errno(), Errno::NOENT);
        assert!(Error::WhichMount.to_string().contains("SCIFS_MOUNT"));
    }
}
