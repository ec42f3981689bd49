//! Reads a file through the fast path without the risk of SIGBUS.

#![allow(unsafe_code)]

use std::sync::Once;

use scifs_client::{Access, Segment};

/// The first kernel with UFFDIO_POISON. Before it, the daemon fails a fault by signalling the whole process.
const POISON_KERNEL: [u32; 2] = [6, 6];

pub(crate) struct Mapping {
    segment: Segment,
    pid: libc::pid_t,
}

impl Mapping {
    /// Maps a whole file. If the fast path is unavailable, logs the reason once and returns `None`.
    pub(crate) fn new(path: &str) -> Option<Self> {
        static LOGGED: Once = Once::new();
        let log = |reason: &String| {
            LOGGED.call_once(|| eprintln!("scifs: reads use the slower FUSE path: {reason}"))
        };
        let segment = map(path).inspect_err(log).ok()?;
        Some(Self { segment, pid: std::process::id().cast_signed() })
    }

    /// Fills `buffer`, or returns false if a page is out of range or unavailable.
    ///
    /// The kernel makes the copy, so a failed fault ends it with EFAULT instead of a signal. The mapping is
    /// the *local* side of the call, which is accessed through the page tables like an ordinary load. The
    /// remote side is pinned, which would bypass revocation.
    pub(crate) fn read(&self, buffer: &mut [u8], offset: u64) -> bool {
        let iov_len = buffer.len();
        if offset.saturating_add(iov_len as u64) > self.segment.length() as u64 {
            return false;
        }
        let from =
            libc::iovec { iov_base: self.segment.as_ptr().wrapping_add(offset as usize).cast(), iov_len };
        let to = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len };
        // SAFETY: the call writes only to `buffer`, which is borrowed exclusively.
        let copied = unsafe { libc::process_vm_writev(self.pid, &from, 1, &to, 1, 0) };
        usize::try_from(copied) == Ok(iov_len)
    }
}

fn map(path: &str) -> Result<Segment, String> {
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    if release.split(['.', '-']).map_while(|part| part.parse::<u32>().ok()).lt(POISON_KERNEL) {
        return Err("the fast path needs Linux 6.6 to fail a single request".into());
    }
    let segment = Segment::map_anywhere(path, Access::Read).map_err(|error| error.to_string())?;
    segment.by_kernel().map_or(Ok(segment), |why| Err(why.to_string()))
}
