//! Creates fast-path mappings, or reports why a mapping must fall back to the FUSE path.

use std::os::fd::{AsFd, BorrowedFd};

use rustix::fs::OFlags;
use rustix::io::Errno;
use thiserror::Error;

use crate::abi::{self, Attach};
use crate::registry::sessions;
use crate::session::Session;
use crate::sys::{self, Range, Request};

/// The reason a mapping uses the FUSE path, which is slower but equally coherent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Why {
    #[error("the daemon does not support the fast path ({0}); it may be an older version")]
    NotOffered(Errno),
    #[error("the fast path requires write permission and a descriptor opened with O_RDWR")]
    ReadOnly,
    #[error(
        "this user may not use the fast path; mount with fast_path_users=USER and, as root, run \
         chmod 666 /dev/userfaultfd"
    )]
    Untrusted,
    #[error(
        "this user cannot create a userfaultfd; as root, run setfacl -m user:USER:rw /dev/userfaultfd, or \
         chmod 666 /dev/userfaultfd if you trust all users; or, if the program passes no mapped memory to \
         system calls, use scifs exec --user-mode-only or set SCIFS_USER_MODE_ONLY=1"
    )]
    NoUserfault,
    #[error(
        "the daemon lacks CAP_SYS_PTRACE, which it needs to track forks; run it as root, or use \
         scifs exec --user-mode-only with /proc mounted"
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

/// Whether the mapping depends on the daemon tracking forks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forks {
    /// Children must inherit the mapping, or, if the user has opted in, get it back from the daemon.
    Needed,
    /// If the daemon cannot track forks, children recreate the mapping themselves.
    NotNeeded,
}

/// A fast-path mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FastMapping {
    pub address: usize,
    /// Forked children inherit the mapping.
    pub is_inherited: bool,
}

/// Obtains a ticket with the ATTACH ioctl.
fn request_ticket(file: BorrowedFd<'_>) -> Result<Attach, Why> {
    let (_, reply) = sys::ioctl::attach(file).map_err(Why::NotOffered)?;
    let attach = Attach::from_bytes(&reply).map_err(|_| Why::Version)?;
    if attach.version != abi::VERSION {
        return Err(Why::Version);
    }
    if attach.flags & abi::UNTRUSTED != 0 {
        return Err(Why::Untrusted);
    }
    if attach.flags & abi::WRITABLE == 0 {
        return Err(Why::ReadOnly);
    }
    Ok(attach)
}

/// Returns the reason, if any, why the mmap arguments or open flags rule out the fast path.
fn unsupported_reason(request: &Request, file: BorrowedFd<'_>) -> Option<Why> {
    let unsupported_flags = [
        (request.flags & libc::MAP_LOCKED, "MAP_LOCKED"),
        (request.flags & libc::MAP_HUGETLB, "MAP_HUGETLB"),
        (request.flags & libc::MAP_GROWSDOWN, "MAP_GROWSDOWN"),
        (request.flags & libc::MAP_SYNC, "MAP_SYNC"),
        (request.protection & libc::PROT_EXEC, "PROT_EXEC"),
    ];
    if let Some((_, what)) = unsupported_flags.iter().find(|(bits, _)| *bits != 0) {
        return Some(Why::Asked(what));
    }
    let Ok(flags) = rustix::fs::fcntl_getfl(file) else { return Some(Why::Asked("an invalid descriptor")) };
    if flags.contains(OFlags::DIRECT) {
        return Some(Why::Asked("O_DIRECT"));
    }
    // Fall back for invalid requests, so that the kernel reports the usual error.
    let access = flags & OFlags::RWMODE;
    let denied =
        access == OFlags::WRONLY || (request.protection & libc::PROT_WRITE != 0 && access != OFlags::RDWR);
    let invalid = request.length == 0 || !request.offset.is_multiple_of(page_bytes() as u64);
    (denied || invalid).then_some(Why::Asked("invalid arguments"))
}

pub(crate) fn page_bytes() -> usize {
    rustix::param::page_size()
}

/// Creates a fast-path mapping with the semantics of mmap(2) and MAP_SHARED. On failure nothing new is
/// mapped, but a mapping that MAP_FIXED would have replaced may be gone.
///
/// # Safety
/// With `MAP_FIXED`, the target range must not be in use.
#[allow(unsafe_code)]
pub unsafe fn map(file: BorrowedFd<'_>, request: &Request, forks: Forks) -> Result<FastMapping, Why> {
    if let Some(why) = unsupported_reason(request, file) {
        return Err(why);
    }
    crate::registry::init();
    if sys::is_vfork_child() {
        return Err(Why::Borrowed);
    }
    let Some(_guard) = crate::registry::enter() else { return Err(Why::Interrupted) };
    // SAFETY: guaranteed by the caller.
    match unsafe { try_map(file, request, forks) } {
        // The cached connection was stale. Retry with a new ticket and connection.
        // SAFETY: guaranteed by the caller.
        Err(Why::Lost) => unsafe { try_map(file, request, forks) },
        other => other,
    }
}

/// # Safety
/// Same as [`map`].
#[allow(unsafe_code)]
unsafe fn try_map(file: BorrowedFd<'_>, request: &Request, forks: Forks) -> Result<FastMapping, Why> {
    let attach = request_ticket(file)?;
    let mut sessions = sessions();
    let index = match sessions.iter().position(|session| session.is_connected_to(&attach.socket)) {
        Some(index) => index,
        None => {
            sessions.push(Session::open(&attach.socket, file)?);
            sessions.len() - 1
        }
    };
    let Some(session) = sessions.get_mut(index) else { return Err(Why::Lost) };
    // SAFETY: guaranteed by the caller.
    let result = unsafe { map_in_session(session, &attach, request, forks) };
    if !session.has_fork_key()
        && matches!(
            result,
            Err(Why::Lost | Why::Version | Why::Failed { doing: "communicate with the daemon", .. })
        )
    {
        sessions.remove(index);
    }
    result
}

/// # Safety
/// Same as [`map`].
#[allow(unsafe_code)]
unsafe fn map_in_session(
    session: &mut Session,
    attach: &Attach,
    request: &Request,
    forks: Forks,
) -> Result<FastMapping, Why> {
    if !session.follows_forks && forks == Forks::Needed {
        crate::inherit::enable(session)?;
    }
    let failed = |doing| move |errno| Why::Failed { doing, errno };
    let length =
        request.length.checked_next_multiple_of(page_bytes()).ok_or(Why::Asked("an overflowing length"))?;
    let request = Request { length, ..*request };
    // Reserve addresses first: once a ticket is redeemed, the daemon keeps the file open even if mmap fails.
    let replaces = request.flags & (libc::MAP_FIXED | libc::MAP_FIXED_NOREPLACE) == libc::MAP_FIXED;
    let reserved = if replaces { None } else { Some(Range::reserve(&request)) };
    let reserved = reserved.transpose().map_err(failed("reserve address space"))?;
    let memory = session.segment(attach.ticket)?;
    // Keep the range PROT_NONE until it is registered. An earlier access would allocate a zero page that the
    // daemon would mistake for file data.
    let flags = request.flags & !(libc::MAP_POPULATE | libc::MAP_NONBLOCK | libc::MAP_FIXED_NOREPLACE);
    let inaccessible = Request {
        address: reserved.as_ref().map_or(request.address, Range::address),
        protection: libc::PROT_NONE,
        flags: flags | libc::MAP_FIXED,
        ..request
    };
    // SAFETY: the range is either our reservation or one that the caller asked to replace.
    let address = unsafe { sys::map(&inaccessible, memory.as_fd()) }.map_err(failed("map the memfd"))?;
    // SAFETY: the range was just mapped and its address has not been published.
    let range = reserved.unwrap_or_else(|| unsafe { Range::from_raw(address, length) });
    // SAFETY: as above.
    unsafe { activate(session, attach.inode, &Request { address, ..request }) }?;
    range.leak();
    Ok(FastMapping { address, is_inherited: session.follows_forks })
}

/// Registers a PROT_NONE mapping of a file's memfd with the daemon, and gives it the requested protection.
///
/// # Safety
/// The caller must own the range, and there must be no references into it.
#[allow(unsafe_code)]
pub(crate) unsafe fn activate(session: &mut Session, inode: u64, request: &Request) -> Result<(), Why> {
    let failed = |doing| move |errno| Why::Failed { doing, errno };
    let Request { address, length, protection, offset, .. } = *request;
    session.map(inode, address, length as u64, offset)?;
    if !session.follows_forks {
        sys::dont_fork(address, length).map_err(failed("set MADV_DONTFORK"))?;
    }
    // SAFETY: guaranteed by the caller.
    unsafe { sys::protect(address, length, protection) }.map_err(failed("set the mapping's protection"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_requests_fall_back_to_the_fuse_path() {
        let file = rustix::fs::memfd_create("test", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        let plain = Request {
            address: 0,
            length: 4096,
            protection: libc::PROT_READ | libc::PROT_WRITE,
            flags: libc::MAP_SHARED,
            offset: 0,
        };
        assert_eq!(unsupported_reason(&plain, file.as_fd()), None);
        for invalid in [
            Request { length: 0, ..plain },
            Request { offset: 7, ..plain },
            Request { protection: libc::PROT_EXEC, ..plain },
            Request { flags: libc::MAP_SHARED | libc::MAP_LOCKED, ..plain },
        ] {
            assert!(matches!(unsupported_reason(&invalid, file.as_fd()), Some(Why::Asked(_))), "{invalid:?}");
        }
        let reading = std::fs::File::open("/proc/self/status").unwrap();
        assert!(unsupported_reason(&plain, reading.as_fd()).is_some());
        assert_eq!(
            unsupported_reason(&Request { protection: libc::PROT_READ, ..plain }, reading.as_fd()),
            None
        );
    }

    #[test]
    fn files_outside_scifs_get_no_ticket() {
        let file = rustix::fs::memfd_create("test", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        assert!(matches!(request_ticket(file.as_fd()), Err(Why::NotOffered(_))));
    }
}
