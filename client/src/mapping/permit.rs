//! Obtains the daemon's permission to map a file on the fast path.
//!
//! The daemon issues tickets only for descriptors that are open for writing. For a read-only descriptor, the
//! process therefore opens the file again. Its mapping could then be made writable, because userfaultfd
//! registers no other kind, so `scifs exec` checks the calls of mprotect(2) itself.

use std::ffi::CString;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use scifs_abi::{self as abi, Attach};

use crate::error::Why;
use crate::sys::{self, Range, Request, page_bytes};

/// Where the page of a reopened file goes. Among other mappings, it could occupy the gap that the new mapping is
/// to fill with MAP_FIXED.
const PREFERRED_START: usize = 0x1e80_0000_0000;

/// A ticket for one mapping.
#[derive(Debug)]
pub(crate) struct Permit {
    pub(crate) attach: Attach,
    /// Keeps the reopened file open, because closing it would revoke the ticket.
    _reopened: Option<Range>,
}

impl Permit {
    /// Obtains a ticket with the credentials of the calling thread.
    pub(crate) fn request(file: BorrowedFd<'_>, request: &Request) -> Result<Self, Why> {
        if let Some(why) = unsupported_reason(request, file) {
            return Err(why);
        }
        match request_ticket(file) {
            Err(Why::ReadOnly) => Self::reopen(file),
            result => result.map(|attach| Self { attach, _reopened: None }),
        }
    }

    fn reopen(file: BorrowedFd<'_>) -> Result<Self, Why> {
        // Breaking the lease would send the process SIGIO, which kills it by default.
        if sys::has_lease(file) {
            return Err(Why::Asked("a descriptor that has a lease; open the file with O_RDWR"));
        }
        let thread = rustix::fs::readlink(c"/proc/thread-self", Vec::new())
            .map_err(Why::failed("reopen the file through /proc"))?;
        let path = format!("/proc/{}/fd/{}", thread.to_string_lossy(), file.as_raw_fd());
        let path = CString::new(path).map_err(|_| Why::ReadOnly)?;
        let hint = PREFERRED_START + rustix::thread::gettid().as_raw_pid() as usize * page_bytes();
        // Closing a descriptor releases all POSIX locks that were taken through its table on that file.
        let permit = sys::with_own_descriptors(|| {
            // Without O_NONBLOCK, the call would wait for the holder of a lease.
            let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let writable = match rustix::fs::open(&*path, flags, Mode::empty()) {
                Err(Errno::ACCESS | Errno::PERM | Errno::ROFS) => return Err(Why::ReadOnly),
                result => result.map_err(Why::failed("reopen the file for writing"))?,
            };
            let attach = request_ticket(writable.as_fd())?;
            let page =
                Range::inaccessible_page(writable.as_fd(), hint).map_err(Why::failed("map the file"))?;
            Ok(Self { attach, _reopened: Some(page) })
        });
        let permit = permit.map_err(Why::failed("start a thread"))??;
        // If a rollback has fenced the original meanwhile, the mapping must not escape through the new one.
        sys::ioctl::key(file).map_err(Why::NotOffered)?;
        Ok(permit)
    }
}

/// Obtains a ticket with the ATTACH ioctl.
fn request_ticket(file: BorrowedFd<'_>) -> Result<Attach, Why> {
    let attach = sys::ioctl::attach(file).map_err(Why::NotOffered)?.data;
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
